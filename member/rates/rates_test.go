package rates

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// testMember is a member with a running Recorder.
type testMember struct {
	stop func()

	mu     sync.Mutex
	counts Totals // guarded by mu
}

// change updates the counters to simulate traffic.
func (m *testMember) change(f func(*Totals)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(&m.counts)
}

func (m *testMember) count() (c Totals) {
	m.change(func(now *Totals) { c = *now })
	return c
}

// testBoundary is a state machine shared by all test members.
type testBoundary struct {
	t       *testing.T
	members map[mail.MemberID]*testMember // running members

	mu          sync.Mutex
	state       *admintest.Boundary // guarded by mu
	noQuorum    bool                // guarded by mu
	loseAnswers bool                // guarded by mu
}

func newTestBoundary(t *testing.T, ids ...mail.MemberID) *testBoundary {
	time.Sleep(time.Until(admintest.Start.Std().Truncate(time.Hour).Add(time.Hour)))
	b := &testBoundary{t: t, state: admintest.New(t), members: map[mail.MemberID]*testMember{}}
	for _, id := range ids {
		b.start(id)
	}
	return b
}

func now() mail.Time { return mail.At(time.Now()) }

func (b *testBoundary) member(id mail.MemberID) *testMember { return b.members[id] }

// change calls f with mu held, so that it can inject or clear faults.
func (b *testBoundary) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// propose blocks for ten seconds if there's no quorum, like a real member.
func (b *testBoundary) propose(ctx context.Context, kind command.Kind, body any) (command.Result, error) {
	b.mu.Lock()
	if b.noQuorum {
		b.mu.Unlock()
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		<-ctx.Done()
		return command.Result{}, ctx.Err()
	}
	defer b.mu.Unlock()
	b.state.Now = now()
	answer, err := b.state.Propose(ctx, kind, body)
	if b.loseAnswers {
		return command.Result{}, errors.New("result unknown")
	}
	return answer, err
}

func (b *testBoundary) sum(minutes int) api.Rates {
	v := b.state.View()
	defer v.Close()
	return Sum(v.Tables, now(), minutes)
}

func (b *testBoundary) start(id mail.MemberID) *testMember {
	m := &testMember{}
	queue := func() (int, bool) {
		c := m.count()
		return int(c.Accepted - c.Delivered), true
	}
	recorder := NewRecorder(Config{Now: now, Totals: m.count, Queue: queue, Propose: b.propose, Logger: hclog.NewNullLogger()})
	b.members[id] = m
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() { recorder.Run(ctx) })
	m.stop = func() {
		cancel()
		running.Wait()
		recorder.Flush(b.t.Context())
		delete(b.members, id)
	}
	synctest.Wait()
	return m
}

func (b *testBoundary) stop() {
	for _, m := range b.members {
		m.stop()
	}
}

// perMinute converts rates to messages per minute, using -1 for unknown minutes.
func perMinute(rates []float64) (list []int) {
	for _, x := range rates {
		list = append(list, int(max(x*60+0.5, -1)))
	}
	return list
}

func TestRatesAreSummedAcrossMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1, 2)
		b.member(1).change(func(c *Totals) { *c = Totals{Accepted: 60, Rejected: 6, Delivered: 20, Deferred: 30} })
		b.member(2).change(func(c *Totals) { *c = Totals{Accepted: 120, Delivered: 100, Deferred: 3} })
		time.Sleep(time.Minute + settleTime)
		b.member(2).change(func(c *Totals) { c.Accepted += 12 })
		b.member(2).stop()
		b.member(1).change(func(c *Totals) { c.Accepted++ })
		time.Sleep(time.Minute)
		defer b.stop()
		r := b.sum(4)
		if got := perMinute(r.Accepted); !slices.Equal(got, []int{-1, -1, 180, 13}) {
			t.Errorf("accepted %v", got)
		}
		if got := perMinute(r.Delivered)[2]; got != 120 {
			t.Errorf("delivered %v", got)
		}
		if got := perMinute(r.Deferred)[2]; got != 33 {
			t.Errorf("deferred %v", got)
		}
		if got := perMinute(r.Rejected)[2]; got != 6 {
			t.Errorf("rejected %v", got)
		}
		if !slices.Equal(r.Queue, []int{-1, -1, 40, 41}) {
			t.Errorf("queue %v", r.Queue)
		}
		if want := time.Now().Truncate(time.Minute).Add(-4 * time.Minute); !r.Start.Std().Equal(want) || r.Step.Std() != time.Minute {
			t.Errorf("the rates begin at %s with step %s, want %s", r.Start, r.Step.Std(), want)
		}
	})
}

func TestRestartLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		b.member(1).change(func(c *Totals) { c.Accepted = 5 })
		time.Sleep(80 * time.Second)
		b.member(1).change(func(c *Totals) { c.Accepted = 7 })
		b.member(1).stop()
		b.start(1).change(func(c *Totals) { c.Accepted = 40 })
		time.Sleep(time.Minute)
		defer b.stop()
		if got := perMinute(b.sum(2).Accepted); !slices.Equal(got, []int{5, 42}) {
			t.Errorf("accepted %v, want 5 and 2+40", got)
		}
	})
}

func TestIdleMinuteDiffersFromOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		time.Sleep(time.Minute + settleTime)
		b.stop()
		time.Sleep(time.Minute)
		if r := b.sum(2); !slices.Equal(r.Accepted, []float64{0, api.RatesUnknown}) || !slices.Equal(r.Queue, []int{0, api.RatesUnknown}) {
			t.Errorf("accepted %v and queue %v, want 0 and unknown", r.Accepted, r.Queue)
		}
	})
}

func TestMinutesWithoutQuorumAreProposedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		defer b.stop()
		b.change(func() { b.noQuorum = true })
		time.Sleep(time.Minute / 2)
		const minutes = command.MaxMailCounts + 20
		for range minutes {
			b.member(1).change(func(c *Totals) { c.Accepted, c.Rejected = c.Accepted+60, c.Rejected+6 })
			time.Sleep(time.Minute)
		}
		b.change(func() { b.noQuorum = false })
		time.Sleep(time.Minute)
		want := append(slices.Repeat([]int{6}, minutes), 0)
		if got := perMinute(b.sum(minutes + 1).Rejected); !slices.Equal(got, want) {
			t.Errorf("rejected %v, want %v", got, want)
		}
	})
}

func TestRepeatedProposalCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		defer b.stop()
		b.change(func() { b.loseAnswers = true })
		b.member(1).change(func(c *Totals) { c.Accepted = 5 })
		time.Sleep(3*time.Minute + settleTime)
		if got := perMinute(b.sum(3).Accepted); !slices.Equal(got, []int{5, 0, 0}) {
			t.Errorf("accepted %v, want 5 only once", got)
		}
	})
}

func TestStopWithoutQuorumIsQuick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		b.change(func() { b.noQuorum = true })
		time.Sleep(time.Minute + time.Second) // the member now waits for its proposal
		began := time.Now()
		b.stop()
		if took := time.Since(began); took > flushTimeout {
			t.Errorf("stopping took %s", took)
		}
	})
}

func TestLongPeriodsUseLargerSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		defer b.stop()
		time.Sleep(time.Minute / 2)
		for range 2 * 60 {
			b.member(1).change(func(c *Totals) { c.Accepted += 120 })
			time.Sleep(time.Minute)
		}
		for _, c := range []struct {
			minutes, values int
			step            time.Duration
		}{
			{1, 1, time.Minute}, {60, 60, time.Minute}, {360, 360, time.Minute}, {24 * 60, 288, 5 * time.Minute}, {api.MaxRatesMinutes, 336, 30 * time.Minute},
		} {
			r := b.sum(c.minutes)
			if len(r.Accepted) != c.values || r.Step.Std() != c.step || len(r.Queue) != len(r.Accepted) {
				t.Errorf("%d minutes: %d values with step %s, want %d with %s", c.minutes, len(r.Accepted), r.Step.Std(), c.values, c.step)
			}
			if last := r.Accepted[len(r.Accepted)-1]; last != 2 {
				t.Errorf("%d minutes: last value is %v messages per second, want 2", c.minutes, last)
			}
		}
	})
}

func TestLowTrafficIsCountedByHourOrDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		defer b.stop()
		b.member(1).change(func(c *Totals) { c.Accepted = 7 })
		time.Sleep(3 * time.Minute)
		for minutes, step := range map[int]time.Duration{60: time.Minute, 24 * 60: time.Hour, api.MaxRatesMinutes: 24 * time.Hour} {
			r := b.sum(minutes)
			if r.Step.Std() != step {
				t.Errorf("%d minutes: step %s, want %s", minutes, r.Step.Std(), step)
			}
			if count := math.Round(slices.Max(r.Accepted) * step.Seconds()); count != 7 {
				t.Errorf("%d minutes: %v messages in a step that has just begun, want 7", minutes, count)
			}
		}
	})
}

func TestRetentionMatchesAPIRange(t *testing.T) {
	if tables.MailCountRetention != api.MaxRatesMinutes*time.Minute {
		t.Errorf("state retains %s, but the API offers %d minutes", tables.MailCountRetention, api.MaxRatesMinutes)
	}
}

func TestRatesAreIncompleteAfterAMemberStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1, 2)
		defer b.stop()
		time.Sleep(3 * time.Minute)
		if b.sum(10).Incomplete {
			t.Error("the rates are incomplete although both members are running")
		}

		b.member(2).stop()
		time.Sleep(3 * time.Minute)
		if !b.sum(10).Incomplete {
			t.Error("the rates claim to be complete")
		}
	})
}
