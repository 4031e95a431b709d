package resubmit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/pressure"

	"github.com/hashicorp/go-hclog"
)

// testRequests is an in-memory implementation of Requests.
type testRequests struct {
	mu         sync.Mutex
	start      time.Time
	rate       int
	requests   map[uint64]*testRequest
	commitTime time.Duration // per batch
	advanceErr error
	running    int // concurrent calls to Advance
	members    []pressure.Member
	suspends   []string // calls to Suspend
	batches    int
	deliver    bool          // deliver new messages immediately
	changed    chan struct{} // closed and replaced by add
	opens      int           // calls to ListOpen
}

type testRequest struct {
	Request
	left       int // deliveries still to be scanned
	skip       int // how many of the next deliveries produce no message
	queued     int // how many of the next deliveries are retries of queued mail
	messages   int // messages created so far
	sentBefore int // recipients resubmitted under an earlier leader
	rejected   bool
	ended      time.Time
}

func newTestRequests() *testRequests {
	return &testRequests{
		start: time.Now(), rate: 2000, requests: map[uint64]*testRequest{}, commitTime: 5 * time.Millisecond, deliver: true,
		changed: make(chan struct{}),
	}
}

func (r *testRequests) add(id uint64, left int, change ...func(*testRequest)) *testRequest {
	r.mu.Lock()
	defer r.mu.Unlock()
	q := &testRequest{ID: id, Ready: true, left: left}
	for _, c := range change {
		c(q)
	}
	r.requests[id] = q
	close(r.changed)
	r.changed = make(chan struct{})
	return q
}

// drive runs a Driver until endTerm is called or the test ends.
func (r *testRequests) drive(t *testing.T) (endTerm func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	d := NewDriver(r, r.pressures, hclog.NewNullLogger())
	wg.Go(func() { d.Run(ctx) })
	endTerm = func() { cancel(); wg.Wait() }
	t.Cleanup(endTerm)
	return endTerm
}

func (r *testRequests) pressures() []pressure.Member {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.members
}

// Readings for a member whose space-min is 1000.
var (
	diskMedium = pressure.Resource{Name: pressure.Disk, Value: 1500, Medium: 2000, High: 1000, Level: pressure.Medium}
	diskHigh   = pressure.Resource{Name: pressure.Disk, Value: 500, Medium: 2000, High: 1000, Level: pressure.High}
	diskFull   = pressure.Resource{Name: pressure.Disk, Value: 499, Medium: 2000, High: 1000, Level: pressure.High}
)

// setPressure sets the readings of member 1, which is the only one to report.
func (r *testRequests) setPressure(readings ...pressure.Resource) {
	r.set(func() {
		r.members = []pressure.Member{{ID: 1, Name: "m1", Pressure: pressure.Of(readings...), IsNeeded: true}}
	})
}

func (r *testRequests) ListOpen() (list []Request, rate int, changed <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.opens++
	for _, q := range r.requests {
		if q.left > 0 {
			q.Sent = q.messages + q.sentBefore
			list = append(list, q.Request)
		}
	}
	return list, r.rate, r.changed
}

func (r *testRequests) Advance(ctx context.Context, id uint64, rows int) (Batch, error) {
	r.mu.Lock()
	r.running++
	if r.running > 1 {
		panic("concurrent calls to Advance")
	}
	r.batches++
	r.mu.Unlock()
	time.Sleep(r.commitTime)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running--
	q := r.requests[id]
	switch {
	case ctx.Err() != nil:
		return Batch{}, ctx.Err()
	case r.advanceErr != nil:
		return Batch{}, r.advanceErr
	case q == nil || q.rejected || q.Suspended:
		return Batch{}, mail.Replyf(550, "5.1.0", "there is no open request %d", id)
	case rows < 1 || rows > maxBatchRows:
		panic(rows)
	}
	seen := min(rows, q.left)
	if q.RetriesQueued {
		seen = min(seen, q.queued)
	}
	skipped := min(seen, q.skip)
	q.skip -= skipped
	q.left -= seen
	q.messages += seen - skipped
	if q.queued -= skipped; q.queued <= 0 {
		q.RetriesQueued = false
	}
	if !r.deliver {
		q.Pending += seen - skipped
	}
	if q.left == 0 {
		q.ended = time.Now()
	}
	return Batch{Messages: seen - skipped, More: q.left > 0}, nil
}

func (r *testRequests) Suspend(_ context.Context, id uint64, on bool, reason string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.requests[id]
	call := fmt.Sprintf("%s %d %t", time.Since(r.start).Truncate(time.Second), id, on)
	if parts := strings.Split(reason, ": "); len(parts) > 1 {
		call += " " + parts[1] // the resource
	}
	r.suspends = append(r.suspends, call)
	q.Suspended, q.SuspendedByPressure = on, on
	return nil
}

func (r *testRequests) set(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
}

// messages returns the number of messages created for a request.
func (r *testRequests) messages(id uint64) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.requests[id].messages
}

func (r *testRequests) checkSuspends(t *testing.T, want ...string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.suspends, want) {
		t.Errorf("Suspend calls = %q, want %q", r.suspends, want)
	}
}

// sleep advances virtual time by d and waits for all other goroutines to block.
func sleep(d time.Duration) {
	synctest.Sleep(d)
}

// checkNear fails the test unless n is within 5% of want, plus an allowance of burst.
func checkNear(t *testing.T, name string, n, want, burst int) {
	t.Helper()
	if n < want-want/20-burst || n > want+want/20+burst {
		t.Errorf("%s: got %d messages, want about %d", name, n, want)
	}
}

func TestRates(t *testing.T) {
	for _, c := range []struct {
		total, own   int // messages per second
		seconds      int
		want         int
		minPieceSize int // mean
	}{
		{2000, 0, 10, 20_000, 20}, {2000, 100, 10, 1000, 4}, {100, 2000, 10, 1000, 4}, {1, 0, 60, 60, 0}, {2000, 3, 20, 60, 0}, {1_000_000, 0, 2, 12_800, 30},
	} {
		t.Run(fmt.Sprintf("total %d per second, own %d", c.total, c.own), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestRequests()
				r.rate = c.total
				q := r.add(1, 1_000_000, func(q *testRequest) { q.Rate = c.own })
				endTerm := r.drive(t)
				sleep(time.Duration(c.seconds) * time.Second)
				endTerm()
				checkNear(t, "created", q.messages, c.want, max(c.total, 1)/5+maxBatchRows)
				if q.messages/r.batches < c.minPieceSize {
					t.Errorf("batches are too small: got %d batches for %d messages", r.batches, q.messages)
				}
			})
		})
	}
}

func TestSkippedDeliveriesAreNotRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		q := r.add(1, 10_010, func(q *testRequest) { q.Rate, q.skip = 1, 10_000 })
		endTerm := r.drive(t)
		sleep(3 * time.Second)
		endTerm()
		if q.skip != 0 {
			t.Errorf("%d deliveries left to skip after three seconds, want 0", q.skip)
		}
	})
}

// So many mailboxes are full that their deferred recipients would fill a new
// leader's window.
func TestDeferredRecipientsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.add(1, 5000, func(q *testRequest) { q.sentBefore, q.Pending, q.Deferred = 3*minWindow, 3*minWindow, 3*minWindow })
		endTerm := r.drive(t)
		sleep(time.Minute)
		endTerm()
		if n := r.messages(1); n != 5000 {
			t.Errorf("created %d messages, want 5000", n)
		}
	})
}

// A failover's request starts with the backlog of a broken mailbox, and must
// get past it. If the queue is already long, it must not fill it instead.
func TestAutomaticRequestGetsPastDeferringMailbox(t *testing.T) {
	for level, want := range map[pressure.Level]int{pressure.Normal: 100, pressure.Medium: 0} {
		synctest.Test(t, func(t *testing.T) {
			const backlog = 2 * maxWindow
			r := newTestRequests()
			r.setPressure(diskHigh, pressure.Resource{Name: pressure.Queue, Level: level})
			r.add(1, 100, func(q *testRequest) {
				q.IsAutomatic = true
				q.sentBefore, q.Pending, q.Deferred = backlog, backlog, backlog
			})
			r.drive(t)
			sleep(2 * maxStall)
			if n := r.messages(1); n != want {
				t.Errorf("%s queue pressure: created %d messages, want %d", level, n, want)
			}
		})
	}
}

func TestFewMessagesForAServerThatAcceptsNone(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, deferAll := range map[string]bool{"no answers": false, "all recipients deferred": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestRequests()
				r.deliver = false
				q := r.add(1, 100_000)
				endTerm := r.drive(t)
				for range 2 * 60 {
					sleep(time.Minute)
					r.set(func() {
						if deferAll {
							q.Deferred = q.Pending
						}
					})
				}
				endTerm()
				if n := r.messages(1); n < 20*minWindow || n > 2*maxWindow+maxBatchRows {
					t.Errorf("created %d messages in two hours, want between 20 minimum and 2 maximum windows", n)
				}
			})
		})
	}
}

func TestRequestPriority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate = 1000
		ids := []uint64{7, 3, 1, 5, 9}
		for _, id := range ids {
			r.add(id, 1000, func(q *testRequest) { q.IsAutomatic, q.ForHelpdesk = id >= 7, id == 1 })
		}
		notReady := r.add(11, 1000, func(q *testRequest) { q.Ready = false })
		suspended := r.add(13, 1000, func(q *testRequest) { q.Suspended = true })
		endTerm := r.drive(t)
		sleep(10 * time.Second)
		endTerm()
		for _, id := range ids {
			if left := r.requests[id].left; left != 0 {
				t.Errorf("request %d has %d deliveries left, want 0", id, left)
			}
		}
		slices.SortFunc(ids, func(a, b uint64) int { return r.requests[a].ended.Compare(r.requests[b].ended) })
		if !slices.Equal(ids, []uint64{7, 9, 3, 5, 1}) {
			t.Errorf("requests finished in order %v, want [7 9 3 5 1]", ids)
		}
		if notReady.messages != 0 {
			t.Error("a request that is not ready was advanced")
		}
		if suspended.messages != 0 {
			t.Error("a suspended request was advanced")
		}
	})
}

func TestRequestWithAFullWindowDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.deliver = false
		r.add(1, 5000)
		r.add(3, 5000)
		r.drive(t)
		sleep(10 * time.Second)
		for _, id := range []uint64{1, 3} {
			if n := r.messages(id); n < minWindow || n > maxWindow {
				t.Errorf("request %d created %d messages, want between minWindow and maxWindow", id, n)
			}
		}
		before := r.messages(1)
		r.set(func() { r.requests[1].Pending = 0 })
		sleep(10 * time.Second)
		if n := r.messages(1) - before; n < minWindow {
			t.Errorf("created %d more messages after the first were delivered, want at least minWindow", n)
		}
	})
}

func TestBackPressureSuspendsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate = 100
		r.add(1, 100_000)
		r.add(2, 1000, func(q *testRequest) { q.Suspended = true }) // by an administrator
		r.drive(t)
		sleep(20*time.Second + 100*time.Millisecond)
		before := r.messages(1)
		checkNear(t, "before", before, 2000, 100)

		r.setPressure(diskMedium)
		sleep(time.Minute)
		checkNear(t, "under pressure", r.messages(1), before, 10)

		r.setPressure(diskHigh)
		sleep(time.Minute)
		r.setPressure()
		sleep(10 * time.Second)
		checkNear(t, "afterwards", r.messages(1), before+1000, 100)
		r.checkSuspends(t, "20s 1 true disk", "2m20s 1 false")
	})
}

func TestAutomaticRequestOnlyStopsToKeepTheQuorum(t *testing.T) {
	for _, c := range []struct {
		name    string
		reading pressure.Resource
		isSpare bool
		want    int
	}{
		{name: "disk below space-min", reading: diskHigh, want: 1000},
		{name: "long queue", reading: pressure.Resource{Name: pressure.Queue, Level: pressure.High}, want: 1000},
		{name: "medium memory use", reading: pressure.Resource{Name: pressure.Memory, Level: pressure.Medium}, want: 1000},
		{name: "full disk on a member that the quorum can do without", reading: diskFull, isSpare: true, want: 1000},
		{name: "full disk", reading: diskFull},
		{name: "high memory use", reading: pressure.Resource{Name: pressure.Memory, Level: pressure.High}},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newTestRequests()
			r.setPressure(c.reading)
			r.members[0].IsNeeded = !c.isSpare
			r.add(1, 1000, func(q *testRequest) { q.IsAutomatic = true })
			r.drive(t)
			sleep(time.Minute)
			if n := r.messages(1); n != c.want {
				t.Errorf("%s: created %d messages, want %d", c.name, n, c.want)
			}

			r.setPressure(diskHigh)
			sleep(time.Minute)
			if n := r.messages(1); n != 1000 {
				t.Errorf("%s: created %d messages once the pressure had eased, want 1000", c.name, n)
			}
		})
	}
}

func TestResumedRequestIsSuspendedBeforeTheDiskFills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate = 100
		r.setPressure(diskMedium)
		q := r.add(1, 100_000)
		r.drive(t)
		sleep(10 * time.Second)
		r.set(func() { q.Suspended, q.SuspendedByPressure = false, false })
		sleep(10 * time.Second)

		r.setPressure(diskFull)
		sleep(time.Second)
		r.checkSuspends(t, "0s 1 true disk", "20s 1 true disk")
	})
}

func TestAdministratorOverrulesBackPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate = 100
		r.setPressure(diskMedium)
		q := r.add(1, 100_000)
		r.drive(t)
		sleep(10 * time.Second)
		r.set(func() { q.Suspended, q.SuspendedByPressure = false, false })
		sleep(10 * time.Second)
		checkNear(t, "after resuming", r.messages(1), 1000, 100)

		r.setPressure()
		sleep(10 * time.Second)
		r.setPressure(diskMedium)
		sleep(time.Second)
		r.checkSuspends(t, "0s 1 true disk", "30s 1 true disk")
	})
}

// A new leader must not resume suspended requests until it knows every member's
// back pressure.
func TestNewLeaderContinuesTheRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate = 100
		r.add(1, 5000)
		r.add(2, 5000, func(q *testRequest) { q.Suspended, q.SuspendedByPressure = true, true })
		endTerm := r.drive(t)
		sleep(9 * time.Second)
		endTerm()
		sleep(10 * time.Second)
		first := r.messages(1)
		checkNear(t, "first leader", first, 900, 100)
		r.drive(t)
		sleep(9 * time.Second)
		checkNear(t, "second leader", r.messages(1)-first, 900, 100)
		r.checkSuspends(t)
		sleep(5 * time.Second)
		r.checkSuspends(t, "29s 2 false")
	})
}

func TestDriverRetriesAfterErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.advanceErr = errors.New("no quorum")
		r.add(1, 1000)
		r.drive(t)
		sleep(time.Minute)
		r.set(func() {
			if r.batches < 10 || r.batches > 25 {
				t.Errorf("got %d attempts in a minute, want 10 to 25", r.batches)
			}
			r.advanceErr = nil
		})
		sleep(6 * time.Second)
		if n := r.messages(1); n != 1000 {
			t.Errorf("created %d messages after the error cleared, want 1000", n)
		}
	})
}

func TestRejectedRequestDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.add(2, 1000, func(q *testRequest) { q.rejected = true })
		r.add(3, 1000)
		r.drive(t)
		sleep(10 * time.Second)
		if n := r.messages(3); n != 1000 {
			t.Errorf("created %d messages, want 1000", n)
		}
	})
}

func TestDriverIdlesUntilARequestIsAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		endTerm := r.drive(t)
		time.Sleep(time.Hour)
		r.mu.Lock()
		opens := r.opens
		r.mu.Unlock()
		if opens != 1 {
			t.Errorf("ListOpen called %d times, want 1", opens)
		}
		q := r.add(1, 1)
		time.Sleep(2 * idleInterval)
		endTerm()
		if q.left != 0 {
			t.Error("new request was not advanced")
		}
	})
}
