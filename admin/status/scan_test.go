package status

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

func TestScanIsBounded(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	v := b.View()
	defer v.Close()
	if q := scanQueue(v, 2); q.total.Messages != 2 || !q.total.Truncated {
		t.Errorf("queue: %+v", q.total)
	}
}

func TestScansUseLittleCPUTime(t *testing.T) {
	for _, c := range []struct {
		takes time.Duration
		reuse cachePolicy
		scans int // expected in an hour, at one request per second
	}{
		{time.Millisecond, monitorCachePolicy, 360},
		{time.Second, monitorCachePolicy, 60},
		{20 * time.Second, monitorCachePolicy, 45},
		{time.Second, watchCachePolicy, 328},
		{time.Millisecond, cachePolicy{}, 3597},
	} {
		synctest.Test(t, func(t *testing.T) {
			var s scanCache
			scans := 0
			for end := time.Now().Add(time.Hour); time.Now().Before(end); time.Sleep(time.Second) {
				s.get(c.reuse, func() *queueScan {
					time.Sleep(c.takes)
					scans++
					return new(queueScan)
				})
			}
			if scans != c.scans {
				t.Errorf("with scans taking %s: got %d scans, want %d", c.takes, scans, c.scans)
			}
		})
	}
}

func TestScanIsReusedOnlyForLongQueue(t *testing.T) {
	b := admintest.New(t)
	for _, long := range []bool{false, true} {
		var s scanCache
		v := b.View()
		before := s.currentQueue(v)
		v.Close()
		b.AcceptSamples()
		if long {
			before.total.Messages = longQueueThreshold
		}
		before.took = time.Hour // pretend that the scan was slow
		v = b.View()
		after := s.currentQueue(v)
		v.Close()
		if reused := after == before; reused != long {
			t.Errorf("long queue %t: reused the last scan: %t", long, reused)
		}
	}
}

// The previous scan may be hours old, and uninstalling relies on the totals to
// tell whether the queue is empty.
func TestUncachedScanWaitsForConcurrentScan(t *testing.T) {
	var s scanCache
	old := s.get(cachePolicy{}, func() *queueScan { return new(queueScan) })

	result := make(chan *queueScan, 1)
	s.get(cachePolicy{}, func() *queueScan {
		go func() { result <- s.get(cachePolicy{}, func() *queueScan { return new(queueScan) }) }()
		for range 10_000 { // let it reach the mutex, which synctest.Wait can't detect
			runtime.Gosched()
		}
		return new(queueScan)
	})
	if <-result == old {
		t.Error("got the previous scan even though caching is disabled")
	}
}

func TestHeldFloodDoesNotHideNewerMail(t *testing.T) {
	b := admintest.New(t)
	var ids []mail.ID
	for n := range byte(69) {
		ids = append(ids, b.AcceptOn(n, mail.MemberID(1+n%3), mail.MemberID(1+(n+1)%3)))
	}
	b.Must(command.KindMessage, command.MessageChange{Op: ops.Suspend, IDs: ids[:60]})
	b.Pass(2 * time.Hour)

	v := b.View()
	defer v.Close()
	if total := scanQueue(v, 50).total; total.Messages != 50 || total.Overdue != 9 || !total.Truncated {
		t.Errorf("counted %d messages, with %d overdue; want 50, truncated, with 9", total.Messages, total.Overdue)
	}
}
