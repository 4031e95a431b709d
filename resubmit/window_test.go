package resubmit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestSlowBatchesShrinkTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		r.rate, r.deliver = 1_000_000, false
		r.add(1, 10_000_000)
		r.drive(t)
		// inFlight returns the recipients in flight when the mailbox server has been
		// delivering for 40 seconds and then stops.
		inFlight := func() (n int) {
			for range 2000 {
				r.set(func() { r.requests[1].Pending = 0 })
				sleep(20 * time.Millisecond)
			}
			sleep(time.Second)
			r.set(func() { n = r.requests[1].Pending })
			return n
		}
		if n := inFlight(); n < 10*minWindow {
			t.Errorf("idle cluster: got %d recipients in flight, want at least 10*minWindow", n)
		}
		r.set(func() { r.commitTime = 50 * time.Millisecond })
		if n := inFlight(); n > 2*minWindow || n == 0 {
			t.Errorf("busy cluster: got %d recipients in flight, want 1 to 2*minWindow", n)
		}
		r.set(func() { r.commitTime = 5 * time.Millisecond })
		if n := inFlight(); n < 10*minWindow {
			t.Errorf("idle again: got %d recipients in flight, want at least 10*minWindow", n)
		}
	})
}

func TestWindowAdaptsToASlowerDisk(t *testing.T) {
	w, now := window{size: minWindow}, time.Now()
	for range 10_000 {
		w.adjustForLatency(5*time.Millisecond, now)
		now = now.Add(10 * time.Millisecond)
	}
	if w.size != maxWindow {
		t.Errorf("window = %d on a fast disk, want maxWindow", w.size)
	}
	for range 10_000 {
		w.adjustForLatency(100*time.Millisecond, now)
		now = now.Add(100 * time.Millisecond)
	}
	if w.size != maxWindow {
		t.Errorf("window = %d long after the disk slowed down, want maxWindow", w.size)
	}
}

func TestEverySlowBatchShrinksTheWindowWhileLatencyRises(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRequests()
		q := r.add(1, 1000)
		d := NewDriver(r, nil, hclog.NewNullLogger())
		d.window.size = 1024 - windowStep
		d.pacers[q.ID] = &pacer{}

		for _, ms := range []time.Duration{5, 20, 50, 120, 300} {
			r.commitTime = ms * time.Millisecond
			d.pacers[q.ID].lastBatchEmpty = true // bypasses the rate limit
			if err := d.advance(t.Context(), &q.Request, time.Now()); err != nil {
				t.Fatal(err)
			}
		}
		if d.window.size != 324 {
			t.Errorf("window = %d, want 324: 1024 reduced by a quarter four times", d.window.size)
		}
	})
}
