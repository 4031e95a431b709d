package resubmit

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// To notice a dead copy of a database, every member probes all copies and reports its findings to the leader, which
// decides about a failover by majority. This file is the member's part. It also says for how long each result has
// lasted, because a copy counts as dead only after it has failed without interruption for the time failover-after.
//
// A probe only connects, so it misses a server that answers but stores no mail. For that case, a finding
// also has signs, which tell whether the copy has stored or refused this member's latest deliveries, and the
// result of a test message, if the leader has asked for one (storetest.go).

const (
	intervalMin     = time.Second
	intervalMax     = 5 * time.Second
	intervalFailing = 4 * time.Second // so that mail flows within five seconds after a copy has returned
	probesMax       = 256             // at once
	textMax         = 200             // bytes of an error
	textsMax        = 1000            // errors in one report
)

// Interval returns the time between two probes of a copy, and between two reports to
// the leader. It is a sixth of failover-after, but at least 1 s and at most 5 s.
func Interval(failoverAfter time.Duration) time.Duration {
	return min(max(failoverAfter/6, intervalMin), intervalMax)
}

// Timeout returns the timeout of one probe.
func Timeout(failoverAfter time.Duration) time.Duration { return 2 * Interval(failoverAfter) }

// Target is a copy to probe.
type Target struct {
	Database, Copy string
	Addr           string
	Active         bool
	TestMailbox    string             // of the database; empty: no test messages are sent
	NeedsTest      bool               // it is unhealthy until it stores a test message
	Signs          []mail.StorageSign // of this member's deliveries to it
}

// Finding is what one member finds about one copy.
type Finding struct {
	Database string        `json:"database"`
	Copy     string        `json:"copy"`
	Addr     string        `json:"address"`
	Healthy  bool          `json:"healthy"`
	For      mail.Duration `json:"for"`            // how long this has been so without interruption
	Text     string        `json:"text,omitempty"` // error of the last probe

	StoresNothing bool               `json:"stores_nothing,omitempty"` // it answers, but is unhealthy because of a test message
	Test          TestResult         `json:"test,omitempty"`
	Signs         []mail.StorageSign `json:"signs,omitempty"`
}

// Watch probes the copies of all databases from this member and reports its findings.
// The exported fields must be set before Run.
type Watch struct {
	// Targets returns the copies to probe, and failover-after.
	Targets func() ([]Target, time.Duration)
	// Probe returns an error if no mail can be delivered to the address. It must end
	// when ctx ends.
	Probe func(ctx context.Context, addr string) error
	// Test sends a test message to a copy, and returns the result and the reply. It must end when ctx ends.
	Test func(ctx context.Context, t Target) (TestResult, string)
	// Send sends the findings to the leader, and returns the databases whose active copy the leader wants to have tested.
	Send func(ctx context.Context, found []Finding) (suspects []string, err error)
	// Returned is called when an address answers a probe after it has failed one. It may be nil.
	Returned func(addr string)
	Logger   hclog.Logger

	mu            sync.Mutex
	targets       []Target
	failoverAfter time.Duration
	probers       map[string]*prober // by address, which several copies may share
	tests         map[testKey]*storeTest
	suspects      []string      // databases whose active copy the leader wants to have tested
	slots         chan struct{} // one element per running probe
	sendNow       chan struct{}
	work          sync.WaitGroup
}

// prober has the results for one address. Watch.mu guards it.
type prober struct {
	addr     string
	stop     context.CancelFunc
	known    bool // there is a result
	healthy  bool
	since    time.Time // healthy has had its value since this time
	lastTime time.Time // the last probe has ended at this time
	text     string
}

// Run probes and reports until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	w.mu.Lock()
	w.probers = map[string]*prober{}
	w.slots = make(chan struct{}, probesMax)
	w.sendNow = make(chan struct{}, 1)
	w.tests = map[testKey]*storeTest{}
	w.mu.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	defer w.work.Wait()
	defer cancel()

	for ctx.Err() == nil {
		interval := w.updateProbers(ctx)
		begun := time.Now()
		w.sendFindings(ctx, interval)
		select {
		case <-time.After(max(interval-time.Since(begun), intervalMin/10)):
		case <-w.sendNow: // a finding has changed
		case <-ctx.Done():
		}
	}
}

// updateProbers starts to probe new addresses and stops to probe removed ones. It
// returns the interval between reports.
func (w *Watch) updateProbers(ctx context.Context) time.Duration {
	targets, failoverAfter := w.Targets()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.targets, w.failoverAfter = targets, failoverAfter

	wanted := map[string]bool{}
	for _, t := range targets {
		wanted[t.Addr] = true
		if w.probers[t.Addr] == nil {
			probeCtx, stop := context.WithCancel(ctx)
			p := &prober{addr: t.Addr, stop: stop}
			w.probers[t.Addr] = p
			w.work.Go(func() { w.probeRepeatedly(probeCtx, p) })
		}
	}

	for addr, p := range w.probers {
		if !wanted[addr] {
			p.stop()
			delete(w.probers, addr)
		}
	}

	w.updateTests(ctx)
	return Interval(failoverAfter)
}

func (w *Watch) sendFindings(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	suspects, err := w.Send(ctx, w.Findings())
	if err == nil {
		w.setSuspects(suspects)
	} else if !errors.Is(ctx.Err(), context.Canceled) {
		w.Logger.Debug("cannot report copy health to the leader, will retry", "error", err)
	}
}

// probeRepeatedly probes one address until ctx ends.
func (w *Watch) probeRepeatedly(ctx context.Context, p *prober) {
	failed := false // whether the last probe has failed
	for ctx.Err() == nil {
		w.mu.Lock()
		failoverAfter := w.failoverAfter
		w.mu.Unlock()

		select {
		case w.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}

		begun := time.Now()
		timeout := Timeout(failoverAfter)
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := w.Probe(limited, p.addr)
		cancel()
		<-w.slots
		if ctx.Err() != nil {
			return
		}

		took := time.Since(begun)
		if took > 2*timeout {
			// This process was stopped during the probe, so the result means nothing.
			w.forgetResult(p)
			continue
		}

		w.recordResult(p, begun, err, failoverAfter)
		if failed && err == nil && w.Returned != nil {
			w.Returned(p.addr)
		}
		failed = err != nil

		interval := Interval(failoverAfter)
		if failed {
			interval = min(interval, intervalFailing)
		}
		await.Sleep(ctx, max(interval-took, Interval(failoverAfter)/4))
	}
}

func (w *Watch) forgetResult(p *prober) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.known = false
}

// recordResult records the result of a probe. A failure counts from the beginning of the
// probe, because the address has not answered since then.
func (w *Watch) recordResult(p *prober, begun time.Time, err error, failoverAfter time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	// After a long gap, as when this process was stopped, we do not know what the copy did meanwhile.
	interrupted := now.Sub(p.lastTime) > 2*(Interval(failoverAfter)+Timeout(failoverAfter))
	if !p.known || interrupted || p.healthy != (err == nil) {
		p.since = now
		if err != nil {
			p.since = begun
		}
		if p.known && err != nil && p.healthy {
			w.Logger.Warn("copy is not responding", "address", p.addr, "error", err)
		} else if p.known && err == nil && !p.healthy {
			w.Logger.Info("copy is responding again", "address", p.addr)
		}
		await.Signal(w.sendNow)
	}

	p.known = true
	p.healthy = err == nil
	p.lastTime = now
	p.text = ""
	if err != nil {
		p.text = mail.CleanText(err.Error(), textMax)
	}
}

// SendNow sends the next report immediately. It does nothing unless Run is running.
func (w *Watch) SendNow() {
	w.mu.Lock()
	defer w.mu.Unlock()
	await.Signal(w.sendNow)
}

// Findings returns the current findings of this member, sorted by database and copy.
// Copies that were not probed yet are missing.
func (w *Watch) Findings() []Finding {
	w.mu.Lock()
	defer w.mu.Unlock()

	refusing := w.refusingTests()
	texts := 0
	found := []Finding{}
	for _, t := range w.targets {
		p := w.probers[t.Addr]
		if p == nil || !p.known {
			continue
		}

		f := Finding{
			Database: t.Database,
			Copy:     t.Copy,
			Addr:     t.Addr,
			Healthy:  p.healthy,
			For:      mail.DurationOf(time.Since(p.since)),
			Text:     p.text,
		}
		if p.healthy {
			f.Signs = t.Signs
			w.addTestResult(&f, t, refusing[t.Database])
		}

		if f.Text != "" {
			texts++
		}
		texts += len(f.Signs)
		if texts > textsMax { // the report must fit into one request
			f.Text, f.Signs = "", nil
		}
		found = append(found, f)
	}

	slices.SortFunc(found, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Copy, b.Copy))
	})
	return found
}
