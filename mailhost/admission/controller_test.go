package admission

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

const pollInterval = 200 * time.Millisecond // "agent-inter" in haproxy.cfg

// A fixture polls a Controller like HAProxy does.
type fixture struct {
	*Controller
	t        *testing.T
	proxy    proxyState
	load     Load
	measured int
}

// runActivated runs test on a two-core server that has just been activated, with
// a crowd in HAProxy's queue.
func runActivated(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{Controller: &Controller{Logger: hclog.NewNullLogger()}, t: t, load: Load{Cores: 2}}
		f.Measure = func(context.Context) (Load, error) { f.measured++; return f.load, nil }
		f.expect("passive", windowPerCore)

		f.proxy = proxyState{isUp: true, connections: 100, queued: 1000}
		test(f)
	})
}

func (f *fixture) poll() int {
	time.Sleep(pollInterval)
	return f.decideLimit(f.t.Context(), f.proxy)
}

func (f *fixture) expect(situation string, want int) {
	f.t.Helper()
	if got := f.poll(); got != want {
		f.t.Errorf("%s: got a limit of %d, want %d", situation, got, want)
	}
}

// expectLiftedAfter calls step before each poll until the limit is lifted.
func (f *fixture) expectLiftedAfter(want time.Duration, step func()) {
	f.t.Helper()
	began := time.Now()
	for step(); f.poll() != unlimited && time.Since(began) < 2*want; {
		step()
	}
	if got := time.Since(began); (got - want).Abs() > pollInterval {
		f.t.Errorf("the limit lasted for %v, want %v", got, want)
	}
}

// finishLogin makes the number of waiting logins alternate between 20 and 21.
func (f *fixture) finishLogin() { f.load.Waiting = 20 + (f.load.Waiting+1)%2 }

func TestNoLimitWithoutAnActivation(t *testing.T) {
	c := &Controller{} // panics if it measures or logs
	if got := c.decideLimit(t.Context(), proxyState{isUp: true, connections: 5000}); got != unlimited || c.IsInControl() {
		t.Errorf("got a limit of %d, in control: %t", got, c.IsInControl())
	}
}

func TestLimitFillsTheWindow(t *testing.T) {
	runActivated(t, func(f *fixture) {
		for _, c := range []struct {
			name                              string
			cores, waiting, connections, want int
		}{
			{name: "no queue", cores: 2, connections: 16, want: 48},
			{name: "idle connections", cores: 2, waiting: 10, connections: 5000, want: 5022},
			{name: "full window", cores: 2, waiting: 32, connections: 100, want: 100},
			{name: "overshoot", cores: 1, waiting: 26, connections: 100, want: 90},
			{name: "filled by the other proxy", cores: 2, waiting: 32, want: 1},
			{name: "large server", cores: 64, want: maxWindow},
		} {
			f.load, f.proxy.connections = Load{Waiting: c.waiting, Cores: c.cores}, c.connections
			f.expect(c.name, c.want)
		}
	})
}

func TestAdmissionEndsOnceTheQueueStaysEmpty(t *testing.T) {
	runActivated(t, func(f *fixture) {
		// The crowd is entering through the other proxy.
		f.proxy.queued = 0
		for range 5 * quietPeriod / pollInterval {
			if f.finishLogin(); f.poll() == unlimited {
				t.Fatal("admission ended while Dovecot had a queue")
			}
		}
		f.expectLiftedAfter(quietPeriod, func() { f.load.Waiting = 1 })

		f.load.Waiting, f.proxy.queued, f.measured = 500, 500, 0
		if f.expect("a later queue", unlimited); f.measured > 0 {
			t.Error("logins are still being counted")
		}

		f.proxy.isUp = false
		f.poll()
		f.proxy.isUp, f.load.Waiting = true, 2
		f.expect("the next activation", 130)
	})
}

func TestAdmissionAlwaysEnds(t *testing.T) {
	runActivated(t, func(f *fixture) {
		f.expectLiftedAfter(30*time.Minute, f.finishLogin)
		f.load.Waiting = 0
		f.expect("afterwards", unlimited)
	})
}

func TestLimitIsLiftedWhileNoLoginFinishes(t *testing.T) {
	for _, waiting := range []int{0, 31, 32, 100} {
		runActivated(t, func(f *fixture) {
			f.expectLiftedAfter(15*time.Second, func() { f.load.Waiting = waiting })

			f.proxy.queued, f.load.Waiting = 0, 200
			time.Sleep(maxStall)
			if f.expect("HAProxy's queue has been released", unlimited); f.IsInControl() {
				t.Error("a stall is hidden from the watchdog")
			}

			f.proxy.connections, f.load.Waiting = 1100, 132
			f.expect("logins finish again", 1000)
		})
	}
}

func TestLateCrowdIsLimited(t *testing.T) {
	runActivated(t, func(f *fixture) {
		f.proxy.queued = 0
		for range 2 * maxStall / pollInterval {
			f.expect("no clients yet", 132)
		}
		f.proxy.queued = 1000
		f.expect("the crowd arrives", 132)
	})
}

func TestFailedSourceEndsAdmission(t *testing.T) {
	for _, source := range []Source{
		func(context.Context) (Load, error) { return Load{}, errors.New("connection refused") },
		func(ctx context.Context) (Load, error) { <-ctx.Done(); return Load{}, ctx.Err() },
	} {
		runActivated(t, func(f *fixture) {
			f.expect("at first", 132)
			f.Measure = source
			f.expect("after the failure", unlimited)
			f.Measure = nil // mustn't delay any more replies
			f.expect("afterwards", unlimited)
		})
	}
}

func TestOnlyAShortQueueIsUnderControl(t *testing.T) {
	runActivated(t, func(f *fixture) {
		f.proxy.queued, f.load.Waiting = 0, 20
		if f.poll(); f.IsInControl() {
			t.Error("in control although no login has finished")
		}
		f.load.Waiting--
		if f.poll(); !f.IsInControl() {
			t.Error("not in control after a login")
		}
		if time.Sleep(maxStall); f.IsInControl() {
			t.Error("in control although HAProxy has stopped polling")
		}

		f.proxy.queued = 1000
		for _, f.load.Waiting = range []int{1000, 999} {
			if f.poll(); f.IsInControl() {
				t.Errorf("in control with %d logins waiting", f.load.Waiting)
			}
		}
	})
}
