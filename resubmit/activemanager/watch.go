package activemanager

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"

	"github.com/hashicorp/go-hclog"
)

// This file is each member's side of failure detection. Each finding includes
// how long the copy has been in its current state, because a copy is only dead
// after failing continuously for the failover-after setting.
//
// A probe only checks the connection, so it can't detect a server that responds
// but can't store mail. To cover that case, a finding also carries the outcome
// of this member's recent deliveries, and the result of any test message (see
// storetest.go).

const (
	minProbeInterval = time.Second
	maxProbeInterval = pressure.MaxReportInterval
	// maxFailingInterval caps the probe interval of a failing copy, so that
	// OnRecover can resume delivery within 5 seconds of a recovery.
	maxFailingInterval  = 4 * time.Second
	maxConcurrentProbes = 256
	maxTextLen          = 200  // bytes per error message
	maxTextsPerReport   = 1000 // Finding.Text and Finding.Signs values per report, so that it fits in one request
)

// ProbeInterval returns the time between probes of a copy, which is also the
// time between reports to the leader. It's one sixth of failoverAfter, clamped
// to between 1 and 5 seconds.
func ProbeInterval(failoverAfter time.Duration) time.Duration {
	return min(max(failoverAfter/6, minProbeInterval), maxProbeInterval)
}

// ProbeTimeout returns the timeout for a single probe.
func ProbeTimeout(failoverAfter time.Duration) time.Duration { return 2 * ProbeInterval(failoverAfter) }

// Target is a database copy to probe.
type Target struct {
	Database, Copy string
	Addr           directory.Addr
	// Active is set for the copy that currently receives the database's mail.
	Active      bool
	TestMailbox string // recipient of test messages; if empty, none are sent
	// NeedsTest is set if the copy was declared dead for not storing mail. It
	// stays unhealthy until it stores a test message, unless the test mailbox
	// is unusable on both this copy and the active one.
	NeedsTest bool
	Signs     []mail.StorageSign // whether this member's recent deliveries to the copy were stored
}

// Finding is one member's assessment of one copy's health.
type Finding struct {
	Database string         `json:"database"`
	Copy     string         `json:"copy"`
	Addr     directory.Addr `json:"address"`
	Healthy  bool           `json:"healthy"`
	For      mail.Duration  `json:"for"`            // how long Healthy has had its current value
	Text     string         `json:"text,omitempty"` // error from the last probe or test message

	Unwritable bool `json:"unwritable,omitempty"` // reachable, but unhealthy because it hasn't stored a test message
	// Test says whether a test message was stored, rejected or inconclusive.
	// It's empty if there's no result to report.
	Test TestResult `json:"test,omitempty"`
	// TestTimedOut is set if Test is TestRejected for lack of a reply.
	TestTimedOut bool `json:"test_timed_out,omitempty"`
	// TestMailboxError is the copy's reply to an inconclusive test, until one is stored.
	TestMailboxError string `json:"test_mailbox_error,omitempty"`
	// Signs is Target.Signs. It's omitted if the probe failed. Like Text, it's
	// also omitted once the report exceeds maxTextsPerReport.
	Signs []mail.StorageSign `json:"signs,omitempty"`
}

// Watch probes every database copy from this member and reports its findings to
// the leader. Set the exported fields before calling Run. Its methods are safe
// for concurrent use.
type Watch struct {
	// Targets returns the copies to probe and the current failover-after setting.
	Targets func() ([]Target, time.Duration)
	// Probe checks that the server at addr is available for delivery. It must
	// return when ctx is done.
	Probe func(ctx context.Context, addr directory.Addr) error
	// Test sends a test message to a copy, and returns the result and the
	// server's reply. It must return when ctx is done.
	Test func(ctx context.Context, t Target) (TestResult, string)
	// Send reports findings to the leader, and returns the databases whose
	// active copy the leader wants tested.
	Send func(ctx context.Context, findings []Finding) (suspects []string, err error)
	// OnRecover, if not nil, is called when a probe of addr succeeds after the
	// previous one failed.
	OnRecover func(addr directory.Addr)
	Logger    hclog.Logger

	mu            sync.Mutex
	targets       []Target
	failoverAfter time.Duration
	probers       map[directory.Addr]*prober // by address; copies that share an address share a prober
	tests         map[testKey]*storeTest
	suspects      []string      // from the last successful Send
	slots         chan struct{} // semaphore that limits concurrent probes
	sendNow       chan struct{}
	goroutines    sync.WaitGroup
}

// prober holds the probe state for one address. Its fields are guarded by Watch.mu.
type prober struct {
	addr      directory.Addr
	stop      context.CancelFunc
	hasResult bool // false until the first probe finishes, and after a result is discarded
	healthy   bool
	since     time.Time // start of the current run of successes or failures
	lastProbe time.Time // when the last probe finished
	errorText string
}

// Run probes the targets and reports to the leader until ctx is canceled. It
// waits for all probes and tests to stop before returning.
func (w *Watch) Run(ctx context.Context) {
	w.mu.Lock()
	w.probers = map[directory.Addr]*prober{}
	w.slots = make(chan struct{}, maxConcurrentProbes)
	w.sendNow = make(chan struct{}, 1)
	w.tests = map[testKey]*storeTest{}
	w.mu.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	defer w.goroutines.Wait()
	defer cancel()

	for ctx.Err() == nil {
		interval := w.updateProbers(ctx)
		start := time.Now()
		w.sendFindings(ctx, interval)
		select {
		// Pause briefly even if sending took the whole interval.
		case <-time.After(max(interval-time.Since(start), minProbeInterval/10)):
		case <-w.sendNow:
		case <-ctx.Done():
		}
	}
}

// updateProbers reloads the targets, and starts or stops probers and tests to
// match. It returns the interval between reports.
func (w *Watch) updateProbers(ctx context.Context) time.Duration {
	targets, failoverAfter := w.Targets()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.targets, w.failoverAfter = targets, failoverAfter

	wanted := map[directory.Addr]bool{}
	for _, t := range targets {
		wanted[t.Addr] = true
		if w.probers[t.Addr] == nil {
			probeCtx, stop := context.WithCancel(ctx)
			p := &prober{addr: t.Addr, stop: stop}
			w.probers[t.Addr] = p
			w.goroutines.Go(func() { w.probeLoop(probeCtx, p) })
		}
	}

	for addr, p := range w.probers {
		if !wanted[addr] {
			p.stop()
			delete(w.probers, addr)
		}
	}

	w.updateTests(ctx)
	return ProbeInterval(failoverAfter)
}

// sendFindings reports to the leader, and records which databases the leader
// wants tested in response.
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

func (w *Watch) probeLoop(ctx context.Context, p *prober) {
	failed := false // the previous probe failed
	for ctx.Err() == nil {
		w.mu.Lock()
		failoverAfter := w.failoverAfter
		w.mu.Unlock()

		select {
		case w.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}

		start := time.Now()
		timeout := ProbeTimeout(failoverAfter)
		probeCtx, cancel := context.WithTimeout(ctx, timeout)
		err := w.Probe(probeCtx, p.addr)
		cancel()
		<-w.slots
		if ctx.Err() != nil {
			return
		}

		took := time.Since(start)
		if took > 2*timeout {
			// Overrunning the timeout by this much means that our own process
			// was paused, so the result says nothing about the copy.
			w.discardResult(p)
			continue
		}

		w.recordResult(p, start, err, failoverAfter)
		if failed && err == nil && w.OnRecover != nil {
			w.OnRecover(p.addr)
		}
		failed = err != nil

		interval := ProbeInterval(failoverAfter)
		if failed {
			interval = min(interval, maxFailingInterval)
		}
		// Leave at least a quarter of an interval between probes, even after a
		// slow one.
		await.Sleep(ctx, max(interval-took, ProbeInterval(failoverAfter)/4))
	}
}

// discardResult leaves p's address out of the findings until its next probe finishes.
func (w *Watch) discardResult(p *prober) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.hasResult = false
}

// recordResult records the outcome of a probe. A failure is backdated to the
// start of the probe, since the server hasn't responded since then.
func (w *Watch) recordResult(p *prober, start time.Time, err error, failoverAfter time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	// Restart the timer after a long gap, such as when this process was paused,
	// because we don't know how the copy behaved during it.
	interrupted := now.Sub(p.lastProbe) > 2*(ProbeInterval(failoverAfter)+ProbeTimeout(failoverAfter))
	if !p.hasResult || interrupted || p.healthy != (err == nil) {
		p.since = now
		if err != nil {
			p.since = start
		}
		if p.hasResult && err != nil && p.healthy {
			w.Logger.Warn("copy is not responding", "address", p.addr.String(), "error", err)
		} else if p.hasResult && err == nil && !p.healthy {
			w.Logger.Info("copy is responding again", "address", p.addr.String())
		}
		await.Signal(w.sendNow)
	}

	p.hasResult = true
	p.healthy = err == nil
	p.lastProbe = now
	p.errorText = ""
	if err != nil {
		p.errorText = mail.CleanText(err.Error(), maxTextLen)
	}
}

// SendNow triggers a report without waiting for the next interval. It never
// blocks, and has no effect unless Run is in progress.
func (w *Watch) SendNow() {
	w.mu.Lock()
	defer w.mu.Unlock()
	await.Signal(w.sendNow)
}

// Findings returns this member's current findings, sorted by database and copy.
// It omits copies that don't have a probe result yet.
func (w *Watch) Findings() []Finding {
	w.mu.Lock()
	defer w.mu.Unlock()

	active := w.activeTests()
	texts := 0
	findings := []Finding{}
	for _, t := range w.targets {
		p := w.probers[t.Addr]
		if p == nil || !p.hasResult {
			continue
		}

		f := Finding{
			Database: t.Database,
			Copy:     t.Copy,
			Addr:     t.Addr,
			Healthy:  p.healthy,
			For:      mail.DurationOf(time.Since(p.since)),
			Text:     p.errorText,
		}
		if p.healthy {
			f.Signs = t.Signs
			w.addTestResult(&f, t, active[t.Database])
		}

		if f.Text != "" || f.TestMailboxError != "" {
			texts++
		}
		texts += len(f.Signs)
		if texts > maxTextsPerReport {
			f.Text, f.TestMailboxError, f.Signs = "", "", nil
		}
		findings = append(findings, f)
	}

	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Copy, b.Copy))
	})
	return findings
}
