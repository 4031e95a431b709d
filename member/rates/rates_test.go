package rates

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// testMember is a member with a History. It knows all others that are running.
type testMember struct {
	*History
	stop func()

	mu     sync.Mutex
	counts Counts // guarded by mu
}

// change changes the counts as clients and mailbox servers do.
func (m *testMember) change(f func(*Counts)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(&m.counts)
}

// count returns the counts.
func (m *testMember) count() (c Counts) {
	m.change(func(now *Counts) { c = *now })
	return c
}

type testBoundary struct {
	t       *testing.T
	dir     string
	mu      sync.Mutex
	members map[mail.MemberID]*testMember // guarded by mu
}

// member returns a running member, or nil.
func (b *testBoundary) member(id mail.MemberID) *testMember {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.members[id]
}

// running returns the running members.
func (b *testBoundary) running() map[mail.MemberID]*testMember {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.members)
}

func newTestBoundary(t *testing.T, ids ...mail.MemberID) *testBoundary {
	b := &testBoundary{t: t, dir: t.TempDir(), members: map[mail.MemberID]*testMember{}}
	for _, id := range ids {
		b.start(id)
	}
	return b
}

func (b *testBoundary) start(id mail.MemberID) *testMember {
	m := &testMember{}
	m.History = Open(Config{Self: id, Dir: filepath.Join(b.dir, id.String()), Now: func() mail.Time { return mail.At(time.Now()) },
		Count: m.count, Queue: func() int { c := m.count(); return int(c.Accepted - c.Delivered) }, Logger: hclog.NewNullLogger(),
		Peers: func() map[mail.MemberID]string {
			peers := map[mail.MemberID]string{}
			for other := range b.running() {
				if other != id {
					peers[other] = other.String()
				}
			}
			return peers
		},
		Ask: func(_ context.Context, addr string, request []byte) ([]byte, error) {
			other, err := mail.ParseMemberID(addr)
			m := b.member(other)
			if err != nil || m == nil {
				return nil, errors.New("not running")
			}
			return m.HandleCopy(request)
		}})
	b.mu.Lock()
	b.members[id] = m
	b.mu.Unlock()
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() { m.Run(ctx) })
	m.stop = func() {
		cancel()
		running.Wait()
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.members, id)
	}
	synctest.Wait()
	return m
}

func (b *testBoundary) stop() {
	for _, m := range b.running() {
		m.stop()
	}
}

// perMinute returns the sums of a column in messages per minute, and -1 for an unknown minute.
func perMinute(rates []float64) (list []int) {
	for _, x := range rates {
		list = append(list, int(max(x*60+0.5, -1)))
	}
	return list
}

func TestMembersKnowTheMailOfAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1, 2)
		b.member(1).change(func(c *Counts) { *c = Counts{Accepted: 60, Rejected: 6, Delivered: 20, Deferred: 30} })
		b.member(2).change(func(c *Counts) { *c = Counts{Accepted: 120, Delivered: 100, Deferred: 3} })
		time.Sleep(time.Minute + settleTime)
		b.member(2).change(func(c *Counts) { c.Accepted += 12 })
		b.member(2).stop()
		b.member(1).change(func(c *Counts) { c.Accepted++ })
		time.Sleep(time.Minute)
		third := b.start(3) // has never seen the second member
		defer b.stop()
		for name, m := range map[string]*testMember{"first": b.member(1), "new": third} {
			r := m.Sum(4)
			if got := perMinute(r.Accepted); !slices.Equal(got, []int{-1, -1, 180, 1}) {
				t.Errorf("%s member: accepted %v", name, got)
			}
			if got := perMinute(r.Delivered)[2]; got != 120 {
				t.Errorf("%s member: delivered %v", name, got)
			}
			if got := perMinute(r.Deferred)[2]; got != 33 {
				t.Errorf("%s member: deferred %v", name, got)
			}
			if got := perMinute(r.Rejected)[2]; got != 6 {
				t.Errorf("%s member: rejected %v", name, got)
			}
			if !slices.Equal(r.Queue, []int{-1, -1, 40, 41}) {
				t.Errorf("%s member: queue %v", name, r.Queue)
			}
			if want := time.Now().Truncate(time.Minute).Add(-4 * time.Minute); !r.Start.Std().Equal(want) || r.Step.Std() != time.Minute {
				t.Errorf("%s member: the rates begin at %s with step %s, want %s", name, r.Start, r.Step.Std(), want)
			}
		}
	})
}

func TestRestartLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		b.member(1).change(func(c *Counts) { c.Accepted = 5 })
		time.Sleep(80 * time.Second)
		b.member(1).change(func(c *Counts) { c.Accepted = 7 })
		b.member(1).stop()
		b.start(1).change(func(c *Counts) { c.Accepted = 40 })
		time.Sleep(time.Minute)
		defer b.stop()
		if got := perMinute(b.member(1).Sum(2).Accepted); !slices.Equal(got, []int{5, 42}) {
			t.Errorf("accepted %v, want 5 and 2+40", got)
		}
	})
}

func TestDamagedFilesAreReplaced(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"missing":   os.Remove,
		"too short": func(path string) error { return os.Truncate(path, 1000) },
		"changed": func(path string) error {
			b, err := os.ReadFile(path)
			for i := range b {
				b[i] ^= 0x10
			}
			return errors.Join(err, os.WriteFile(path, b, 0o600))
		},
		"a directory": func(path string) error {
			return errors.Join(os.Remove(path), os.MkdirAll(filepath.Join(path, "x"), 0o700))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBoundary(t, 1, 2)
				b.member(1).change(func(c *Counts) { c.Accepted = 5 })
				time.Sleep(time.Minute + settleTime)
				path := b.member(1).rings[1].file.Name()
				b.member(1).stop()
				if err := damage(path); err != nil {
					t.Fatal(err)
				}
				b.start(1)
				time.Sleep(settleTime)
				if got := perMinute(b.member(1).Sum(1).Accepted); !slices.Equal(got, []int{5}) {
					t.Errorf("after a restart: accepted %v, want the 5 that the other member knows", got)
				}
				b.stop()
				if got := perMinute(b.start(1).Sum(1).Accepted); !slices.Equal(got, []int{5}) {
					t.Errorf("after another restart: accepted %v, want the 5 from the new file", got)
				}
				b.stop()
			})
		})
	}
}

func TestLongTimesHaveLargerSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1)
		defer b.stop()
		time.Sleep(time.Minute / 2)
		for range 2 * 60 {
			b.member(1).change(func(c *Counts) { c.Accepted += 6 })
			time.Sleep(time.Minute)
		}
		for _, c := range []struct {
			minutes, values int
			step            time.Duration
		}{
			{1, 1, time.Minute}, {60, 60, time.Minute}, {360, 360, time.Minute}, {24 * 60, 288, 5 * time.Minute}, {api.RatesMinutesMax, 336, 30 * time.Minute},
		} {
			r := b.member(1).Sum(c.minutes)
			if len(r.Accepted) != c.values || r.Step.Std() != c.step || len(r.Queue) != len(r.Accepted) {
				t.Errorf("%d minutes: %d values with step %s, want %d with %s", c.minutes, len(r.Accepted), r.Step.Std(), c.values, c.step)
			}
			if last := r.Accepted[len(r.Accepted)-1]; last != 0.1 {
				t.Errorf("%d minutes: %v messages per second at last, want 0.1", c.minutes, last)
			}
		}
	})
}

func TestMembersOfThePastAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, 1, 2)
		time.Sleep(time.Minute + settleTime)
		b.member(2).stop()
		time.Sleep(minutesKept * time.Minute)
		if files, err := os.ReadDir(b.member(1).Dir); err != nil || len(files) != 1 {
			t.Errorf("a week later there are %d files, want one (%v)", len(files), err)
		}
		b.stop()
	})
}
