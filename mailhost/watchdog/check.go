package watchdog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
)

// This file schedules the checks and debounces their findings. A program that's
// restarting looks broken for a few seconds, so a finding is only reported once
// a later run confirms it. A failed disk can block a check forever, so each
// check has its own goroutine, and a hang becomes a finding in itself.

const (
	checkTimeout     = 50 * time.Second
	slowCheckTimeout = 10 * time.Minute
	// startupTimeout limits how long the first report waits for the checks.
	// It's long enough to confirm a finding, but short enough that the members
	// don't consider a restarting watchdog silent.
	startupTimeout = 40 * time.Second
)

// check is a periodic health check, along with the state of its findings.
type check struct {
	kind        api.FindingKind // unique to this check, and reported if it hangs; run may return other kinds too
	run         func(context.Context, runInfo) []api.Finding
	timeout     time.Duration
	isImmediate bool // runs every reportInterval, and its findings need no confirmation
	reloaded    chan struct{}

	isSlow     bool          // the first report doesn't wait for this check
	hasVerdict chan struct{} // closed once a run has passed or produced a confirmed finding

	firstSeen map[api.FindingKind]time.Time // when each of the last run's findings first appeared
	confirmed []api.Finding                 // findings to report; guarded by Watchdog.mu
}

// runInfo tells a check why it's being run and how its previous run went.
type runInfo struct {
	previousRuns        int  // runs since the watchdog started; zero on the first
	isAfterReload       bool // triggered by an admin reloading the service
	hadFindings         bool // the previous run had findings, confirmed or not
	hasConfirmedFinding bool // this check has a confirmed finding
}

// isThorough reports whether this run should check everything. Routine runs
// skip some work, for example by probing only half of the ports.
func (r runInfo) isThorough() bool { return r.previousRuns == 0 || r.isAfterReload || r.hadFindings }

// newCheck returns a check that calls run, and reports a finding of the given
// kind if it hangs.
func newCheck(kind api.FindingKind, run func(context.Context, runInfo) []api.Finding) *check {
	return &check{kind: kind, run: run, timeout: checkTimeout, reloaded: make(chan struct{}, 1), hasVerdict: make(chan struct{})}
}

// newSlowCheck is like newCheck, but the check has a longer timeout and doesn't
// delay the first report.
func newSlowCheck(kind api.FindingKind, run func(context.Context, runInfo) []api.Finding) *check {
	c := newCheck(kind, run)
	c.timeout, c.isSlow = slowCheckTimeout, true
	return c
}

// rerunAfterReload schedules c to run as soon as possible, because an admin has
// reloaded the service. It doesn't block.
func (c *check) rerunAfterReload() {
	select {
	case c.reloaded <- struct{}{}:
	default:
	}
}

// runCheckLoop runs c until ctx is done: normally every w.Interval, but more
// often if c.isImmediate is set or c is finding problems.
func (w *Watchdog) runCheckLoop(ctx context.Context, c *check) {
	announceVerdict := sync.OnceFunc(func() { close(c.hasVerdict) })
	for info := (runInfo{}); ; info.previousRuns++ {
		began := time.Now()
		found := w.runOnce(ctx, c, info)
		if ctx.Err() != nil {
			return
		}
		confirmed := w.confirm(c, found, began)
		info.hadFindings, info.hasConfirmedFinding = len(found) > 0, len(confirmed) > 0
		if !info.hadFindings || info.hasConfirmedFinding {
			announceVerdict()
		}

		// We normally recheck sooner after a finding, but not for an expiring
		// certificate. That warning can last two weeks, and the extra probes
		// would fill the logs.
		isOnlyExpiry := len(found) == 1 && found[0].Kind == api.FindingCertificateExpiring
		isConfirmedExpiry := isOnlyExpiry && info.hasConfirmedFinding
		delay := w.Interval - time.Since(began)
		switch {
		case c.isImmediate:
			delay = min(w.Interval, reportInterval)
		case info.hadFindings && !isConfirmedExpiry:
			delay = w.retryDelay()
		}

		select {
		case <-ctx.Done():
			return
		case <-c.reloaded:
			info.isAfterReload = true
		case <-time.After(delay):
			info.isAfterReload = false
		}
	}
}

// awaitVerdicts waits up to startupTimeout for every check, except the slow
// ones, to pass or confirm a finding. Each report replaces the previous one, so
// reporting any earlier would tell the members that all problems were resolved.
// A watchdog in a crash loop would never live long enough to correct that.
func (w *Watchdog) awaitVerdicts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startupTimeout)
	defer cancel()

	for _, c := range w.checks {
		if c.isSlow {
			continue
		}
		select {
		case <-c.hasVerdict:
		case <-ctx.Done():
		}
	}
}

// retryDelay returns how long to wait before rerunning a failed check, which is
// also how long a finding must last to be confirmed. It must be long enough for
// a program to restart. With the default Interval of one minute, it's 20
// seconds.
func (w *Watchdog) retryDelay() time.Duration {
	return max(w.Interval/3, min(w.Interval, 10*time.Second))
}

// runOnce runs c and returns at most one finding of each kind. A timeout is
// returned as a finding.
func (w *Watchdog) runOnce(ctx context.Context, c *check, info runInfo) []api.Finding {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	found, err := await(ctx, &w.guard, string(c.kind), func() ([]api.Finding, error) { return c.run(ctx, info), nil })
	if err != nil {
		return newFinding(c.kind, "check timed out after %s", c.timeout)
	}
	return mergeKinds(found)
}

// confirm records the findings from a run that started at began, and returns
// the ones that should be reported. It logs problems as they're confirmed and
// resolved.
func (w *Watchdog) confirm(c *check, found []api.Finding, began time.Time) (confirmed []api.Finding) {
	firstSeen := map[api.FindingKind]time.Time{}
	for _, f := range found {
		first, wasSeen := c.firstSeen[f.Kind]
		if !wasSeen {
			first = time.Now()
		}
		firstSeen[f.Kind] = first

		// Confirm a finding once it has lasted too long to be a restart.
		if c.isImmediate || began.Sub(first) >= w.retryDelay() {
			confirmed = append(confirmed, f)
		}
	}
	c.firstSeen = firstSeen

	w.mu.Lock()
	defer w.mu.Unlock()

	// If a problem has merely changed kind, keep reporting the old finding
	// until the new one is confirmed. Otherwise it would briefly look resolved.
	if len(found) > 0 && len(confirmed) == 0 {
		return c.confirmed
	}

	for _, f := range confirmed {
		if !hasKind(c.confirmed, f.Kind) {
			w.Logger.Warn("problem detected", "kind", f.Kind, "detail", f.Detail)
		}
	}
	for _, f := range c.confirmed {
		if !hasKind(confirmed, f.Kind) {
			w.Logger.Info("problem resolved", "kind", f.Kind)
		}
	}
	c.confirmed = confirmed
	return confirmed
}

func hasKind(findings []api.Finding, kind api.FindingKind) bool {
	return slices.ContainsFunc(findings, func(f api.Finding) bool { return f.Kind == kind })
}

// newFinding returns a slice containing a single finding, with its detail
// formatted as by fmt.Sprintf.
func newFinding(kind api.FindingKind, format string, args ...any) []api.Finding {
	return []api.Finding{{Kind: kind, Detail: fmt.Sprintf(format, args...)}}
}

var errNoResponse = errors.New("no response in time")

// guard keeps await from starting a call while an earlier one with the same key
// is still running. The zero value is ready to use.
type guard struct{ running sync.Map }

// await runs call in a new goroutine and returns its result, or errNoResponse
// if ctx is done first.
//
// A system call on a failed disk can't be interrupted, so call may never
// return. To keep blocked threads from piling up, await fails immediately with
// errNoResponse while an earlier call with the same key is still running.
func await[T any](ctx context.Context, g *guard, key string, call func() (T, error)) (T, error) {
	var none T
	if _, isRunning := g.running.LoadOrStore(key, true); isRunning {
		return none, errNoResponse
	}

	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = call()
		g.running.Delete(key)
		done <- err
	}()

	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, errNoResponse
	}
}
