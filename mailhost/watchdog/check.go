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

// A restart of a program looks like a fault for some seconds, and a broken disk can block a check for ever. This file runs
// each check in its own goroutine, lets a finding count only when it is seen again, and turns a hanging check into a finding.

const (
	checkTimeout     = 50 * time.Second
	slowCheckTimeout = 10 * time.Minute
	// startPatience is long enough to see a fault twice, and so short that the members do not take a restart for silence.
	startPatience = 40 * time.Second
)

// check is one thing that the service tries again and again.
type check struct {
	kind     api.FindingKind // of the finding if the check hangs
	run      func(context.Context, turn) []api.Finding
	timeout  time.Duration
	isUrgent bool // it runs as often as the reports are sent, and its findings count at once
	forced   chan struct{}

	isSlow     bool          // the first report does not wait for it
	hasVerdict chan struct{} // closed when a run has found nothing, or a finding that counts

	firstSeen map[api.FindingKind]time.Time // has the findings of the last run
	confirmed []api.Finding                 // guarded by Watchdog.mu
}

// turn tells a check why it runs.
type turn struct {
	number      int  // of earlier runs
	isForced    bool // the administrator has reloaded the service
	isSuspect   bool // the last run has found something
	isConfirmed bool // the reports have a finding of this check
}

// isThorough reports whether a check must try all its ports, instead of taking turns.
func (t turn) isThorough() bool { return t.number == 0 || t.isForced || t.isSuspect }

func newCheck(kind api.FindingKind, run func(context.Context, turn) []api.Finding) *check {
	return &check{kind: kind, run: run, timeout: checkTimeout, forced: make(chan struct{}, 1), hasVerdict: make(chan struct{})}
}

func newSlowCheck(kind api.FindingKind, run func(context.Context, turn) []api.Finding) *check {
	c := newCheck(kind, run)
	c.timeout, c.isSlow = slowCheckTimeout, true
	return c
}

// force lets the check run as soon as it can.
func (c *check) force() {
	select {
	case c.forced <- struct{}{}:
	default:
	}
}

// repeat runs a check until the context ends.
func (w *Watchdog) repeat(ctx context.Context, c *check) {
	announceVerdict := sync.OnceFunc(func() { close(c.hasVerdict) })
	for t := (turn{}); ; t.number++ {
		began := time.Now()
		found := w.runOnce(ctx, c, t)
		if ctx.Err() != nil {
			return
		}
		confirmed := w.confirm(c, found, began)
		t.isSuspect, t.isConfirmed = len(found) > 0, len(confirmed) > 0
		if !t.isSuspect || t.isConfirmed {
			announceVerdict()
		}

		// A certificate can be about to expire for two weeks, and quick probes would fill the logs meanwhile.
		isOnlyExpiry := len(found) == 1 && found[0].Kind == api.FindingCertificateExpiring
		isOnlyWarning := isOnlyExpiry && t.isConfirmed
		pause := w.Every - time.Since(began)
		switch {
		case c.isUrgent:
			pause = min(w.Every, reportEvery)
		case t.isSuspect && !isOnlyWarning:
			pause = w.retryPause()
		}

		select {
		case <-ctx.Done():
			return
		case <-c.forced:
			t.isForced = true
		case <-time.After(pause):
			t.isForced = false
		}
	}
}

// awaitVerdicts waits for the first results of the checks. An earlier report would tell the members that all faults have
// ended, and a service that crashes again and again would send no other.
func (w *Watchdog) awaitVerdicts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startPatience)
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

// retryPause returns the time after which a failed check is repeated. A restart of a program must fit into it.
func (w *Watchdog) retryPause() time.Duration { return max(w.Every/3, min(w.Every, 10*time.Second)) }

func (w *Watchdog) runOnce(ctx context.Context, c *check, t turn) []api.Finding {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	found, err := await(ctx, &w.guard, string(c.kind), func() ([]api.Finding, error) { return c.run(ctx, t), nil })
	if err != nil {
		return newFinding(c.kind, "check timed out after %s", c.timeout)
	}
	return mergeKinds(found)
}

// confirm records the findings of a run, and returns those that count.
func (w *Watchdog) confirm(c *check, found []api.Finding, began time.Time) (confirmed []api.Finding) {
	firstSeen := map[api.FindingKind]time.Time{}
	for _, f := range found {
		first, wasSeen := c.firstSeen[f.Kind]
		if !wasSeen {
			first = time.Now()
		}
		firstSeen[f.Kind] = first

		// A finding counts once it has lasted longer than a restart of a program would.
		if c.isUrgent || began.Sub(first) >= w.retryPause() {
			confirmed = append(confirmed, f)
		}
	}
	c.firstSeen = firstSeen

	w.mu.Lock()
	defer w.mu.Unlock()

	// A fault that only changes its kind must not look repaired meanwhile.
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

// newFinding returns a list with one finding.
func newFinding(kind api.FindingKind, format string, args ...any) []api.Finding {
	return []api.Finding{{Kind: kind, Detail: fmt.Sprintf(format, args...)}}
}

var errNoAnswer = errors.New("no response in time")

// guard has the keys of the calls that await has started, and that have not returned yet.
type guard struct{ running sync.Map }

// await returns the result of a call, or errNoAnswer when the context ends. No signal interrupts a system call on a broken
// disk. So it starts no further call with the same key until that one has returned, because the threads would pile up.
func await[T any](ctx context.Context, g *guard, key string, call func() (T, error)) (T, error) {
	var none T
	if _, isRunning := g.running.LoadOrStore(key, true); isRunning {
		return none, errNoAnswer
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
		return none, errNoAnswer
	}
}
