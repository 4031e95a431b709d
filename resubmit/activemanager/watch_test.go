package activemanager

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
)

const failoverAfter = 30 * time.Second

// testNetwork fakes the addresses that a Watch probes and the leader it reports to.
type testNetwork struct {
	mu            sync.Mutex
	targets       []Target
	failoverAfter time.Duration
	failing       map[string]error         // probe errors, by address
	delay         map[string]time.Duration // probe durations, by address
	probed        map[string]int
	reports       int
	returned      []string // addresses passed to Watch.OnRecover
	lastReport    []Finding
	sendErr       error
	stopTime      time.Duration // if set, probes take this long and ignore their context
}

func startWatch(t *testing.T, targets ...Target) (*Watch, *testNetwork) {
	n := &testNetwork{targets: targets, failoverAfter: failoverAfter, failing: map[string]error{}, delay: map[string]time.Duration{}, probed: map[string]int{}}
	send := func(ctx context.Context, found []Finding) ([]string, error) { return nil, n.send(ctx, found) }
	w := &Watch{Targets: n.listTargets, Probe: n.probe, Send: send, Logger: hclog.NewNullLogger()}
	w.OnRecover = func(addr directory.Addr) { n.set(func() { n.returned = append(n.returned, string(addr)) }) }
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { w.Run(ctx); close(ended) }()
	t.Cleanup(func() { cancel(); <-ended })
	synctest.Wait()
	return w, n
}

func (n *testNetwork) listTargets() ([]Target, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.targets, n.failoverAfter
}

func (n *testNetwork) probe(ctx context.Context, addr directory.Addr) error {
	n.mu.Lock()
	n.probed[string(addr)]++
	err, delay, stopTime := n.failing[string(addr)], n.delay[string(addr)], n.stopTime
	n.mu.Unlock()
	if stopTime > 0 {
		time.Sleep(stopTime)
		return errors.New("timed out")
	}
	select {
	case <-time.After(delay):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *testNetwork) send(_ context.Context, found []Finding) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.sendErr != nil {
		return n.sendErr
	}
	n.reports++
	n.lastReport = found
	return nil
}

func (n *testNetwork) set(change func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change()
}

func (n *testNetwork) probes(addr directory.Addr) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.probed[string(addr)]
}

func (n *testNetwork) reportCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.reports
}

// report formats the last report, one finding per line.
func (n *testNetwork) report() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	var b strings.Builder
	for _, f := range n.lastReport {
		state := "healthy"
		if !f.Healthy {
			state = "fails"
		}
		fmt.Fprintf(&b, "%s/%s %s %v %s\n", f.Database, f.Copy, state, f.For.Std().Round(time.Second), f.Text)
	}
	return b.String()
}

// sleep advances virtual time by d and waits for all other goroutines to block.
func sleep(d time.Duration) {
	synctest.Sleep(d)
}

func TestWatchReportsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB2", Copy: "b", Addr: "lmtp://b"}, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"},
			Target{Database: "DB1", Copy: "b", Addr: "lmtp://b"})
		for _, step := range []struct {
			name   string
			change func()
			wait   time.Duration
			want   string
		}{
			{"first report", func() {}, 0, "DB1/a healthy 0s \nDB1/b healthy 0s \nDB2/b healthy 0s \n"},
			{"after a minute", func() {}, time.Minute, "DB1/a healthy 1m0s \nDB1/b healthy 1m0s \nDB2/b healthy 1m0s \n"},
			{"a copy fails", func() { n.failing["lmtp://a"] = errors.New("connection\r\nrefused") }, 5 * time.Second,
				"DB1/a fails 0s connection refused\nDB1/b healthy 1m5s \nDB2/b healthy 1m5s \n"},
			{"it still fails", func() {}, 20 * time.Second,
				"DB1/a fails 20s connection refused\nDB1/b healthy 1m25s \nDB2/b healthy 1m25s \n"},
			{"it answers again", func() { delete(n.failing, "lmtp://a") }, 5 * time.Second,
				"DB1/a healthy 0s \nDB1/b healthy 1m29s \nDB2/b healthy 1m29s \n"},
		} {
			n.set(step.change)
			sleep(step.wait)
			if got := n.report(); got != step.want {
				t.Errorf("%s: got report\n%swant\n%s", step.name, got, step.want)
			}
		}
	})
}

func TestOnRecoverIsCalledOnceWithinFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"}, Target{Database: "DB1", Copy: "b", Addr: "lmtp://b"})
		n.set(func() { n.failing["lmtp://a"] = errors.New("connection refused") })
		sleep(maxProbeInterval) // until just after the probe that fails
		n.set(func() { delete(n.failing, "lmtp://a") })
		for _, wait := range []time.Duration{4500 * time.Millisecond, time.Minute} {
			sleep(wait)
			n.set(func() {
				if got := fmt.Sprint(n.returned); got != "[lmtp://a]" {
					t.Errorf("after %v, OnRecover was called for %s, want [lmtp://a]", wait, got)
				}
			})
		}
	})
}

func TestWatchProbesEachAddressOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"},
			Target{Database: "DB1", Copy: "b", Addr: "lmtp://b"}, Target{Database: "DB2", Copy: "b", Addr: "lmtp://b"})
		sleep(time.Minute)
		if got := n.probes("lmtp://a"); got != 13 {
			t.Errorf("unshared address was probed %d times, want 13", got)
		}
		if got := n.probes("lmtp://b"); got != 13 {
			t.Errorf("shared address was probed %d times, want 13", got)
		}
	})
}

func TestWatchFollowsTheTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"})
		n.set(func() { n.targets = []Target{{Database: "DB1", Copy: "c", Addr: "lmtp://c"}} })
		sleep(6 * time.Second)
		probes := n.probes("lmtp://a")
		sleep(time.Minute)
		if got := n.probes("lmtp://a"); got != probes {
			t.Errorf("removed copy was probed %d times, want 0", got-probes)
		}
		if got := n.report(); !strings.HasPrefix(got, "DB1/c healthy") {
			t.Errorf("unexpected report: %s", got)
		}
		if found := w.Findings(); len(found) != 1 || found[0].Copy != "c" {
			t.Errorf("findings = %+v, want only copy c", found)
		}
	})
}

// The copy accepts connections but never responds.
func TestTimeoutIsBackdatedToProbeStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"}, Target{Database: "DB1", Copy: "b", Addr: "lmtp://b"})
		n.set(func() { n.delay["lmtp://a"] = time.Hour })
		sleep(failoverAfter + 3*ProbeInterval(failoverAfter))
		if got := n.report(); !strings.HasPrefix(got, "DB1/a fails 40s context deadline exceeded\nDB1/b healthy 45s") {
			t.Errorf("unexpected report: %s", got)
		}
		if got := n.probes("lmtp://a"); got > 5 {
			t.Errorf("hanging copy was probed %d times, want at most 5", got)
		}
		if got := n.probes("lmtp://b"); got != 10 {
			t.Errorf("healthy copy was probed %d times, want 10", got)
		}
	})
}

func TestWatchReportsAtTheInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"})
		n.set(func() { n.failoverAfter = time.Second }) // makes the interval one second
		sleep(10 * time.Second)
		before := n.reportCount()
		sleep(10 * time.Second)
		if got := n.reportCount() - before; got != 10 {
			t.Errorf("got %d reports in ten seconds, want 10", got)
		}
	})
}

func TestSendNowSendsAReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"})
		sleep(time.Second)
		before := n.reportCount()
		w.SendNow()
		synctest.Wait()
		if got := n.reportCount() - before; got != 1 {
			t.Errorf("got %d reports, want 1", got)
		}
	})
}

func TestWatchKeepsCountingWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"})
		n.set(func() { n.failoverAfter = time.Second })
		sleep(10 * time.Second)
		n.set(func() { n.sendErr = errors.New("no leader"); n.failing["lmtp://a"] = errors.New("gone") })
		sleep(30 * time.Second)
		n.set(func() { n.sendErr = nil })
		sleep(time.Second)
		if got := n.report(); got != "DB1/a fails 30s gone\n" {
			t.Errorf("report to the new leader = %s, want 30s of failure", got)
		}
	})
}

func TestProbeDuringProcessPauseIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, n := startWatch(t, Target{Database: "DB1", Copy: "a", Addr: "lmtp://a"})
		sleep(time.Minute)
		n.set(func() { n.stopTime = time.Minute })
		sleep(70 * time.Second)
		if got := n.report(); strings.Contains(got, "fails") {
			t.Errorf("copy reported as failing after a pause: %s", got)
		}
	})
}

func TestIntervalAndTimeout(t *testing.T) {
	for _, c := range []struct{ failoverAfter, interval, timeout time.Duration }{
		{time.Second, time.Second, 2 * time.Second}, {12 * time.Second, 2 * time.Second, 4 * time.Second},
		{30 * time.Second, 5 * time.Second, 10 * time.Second}, {24 * time.Hour, 5 * time.Second, 10 * time.Second},
	} {
		if got := ProbeInterval(c.failoverAfter); got != c.interval {
			t.Errorf("failover-after %v: interval = %v, want %v", c.failoverAfter, got, c.interval)
		}
		if got := ProbeTimeout(c.failoverAfter); got != c.timeout {
			t.Errorf("failover-after %v: timeout = %v, want %v", c.failoverAfter, got, c.timeout)
		}
	}
}
