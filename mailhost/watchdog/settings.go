package watchdog

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

// Installers rewrite the files of Dovecot, and administrators change one server and forget the other. This file notices such
// changes. Its checks are expensive, so they run only after a change, or rarely.

const (
	settingsFile = "settings.json"

	// These are multiples of Watchdog.Every.
	rehearsalIntervals  = 24 * 60
	comparisonIntervals = 60
	oldFilesIntervals   = 10
	retryIntervals      = 5
)

// settingsCheck finds out whether Dovecot still has our settings. Other checks ask it too.
type settingsCheck struct {
	*Watchdog

	checking sync.Mutex
	digest   string // of the configuration that has the result loss
	loss     error
	checked  time.Time // when loss was found

	finding  sync.Mutex
	instance dovecot.Instance
}

func (c *settingsCheck) run(ctx context.Context, t turn) []api.Finding {
	// A failure may have had a passing cause, such as an upgrade of Dovecot or a full disk. findLoss keeps its result as long as the
	// configuration has the same digest, so clearing the digest makes it check again.
	c.checking.Lock()
	if c.loss != nil && c.isDue(t, c.checked, retryIntervals, c.loss) {
		c.digest = ""
	}
	c.checking.Unlock()

	if err := c.findLoss(ctx); err != nil {
		return newFinding(api.FindingDovecotSettings, "%s", firstLine(err))
	}
	return nil
}

// findLoss returns an error if Dovecot lacks our settings. A configuration that has passed once stays good, also for a
// version of mailraft that would write other files, which findOutdated reports.
func (c *settingsCheck) findLoss(ctx context.Context) error {
	c.checking.Lock()
	defer c.checking.Unlock()

	digest, err := dovecot.DigestConfig(ctx, c.Dovecot)
	if err != nil {
		return err
	}
	if digest == c.digest {
		return c.loss
	}

	var passed string
	if c.load(settingsFile, &passed); digest == passed {
		c.digest, c.loss = digest, nil
		return nil
	}

	c.digest, c.loss = digest, dovecot.CheckSetup(ctx, c.Dovecot)
	c.checked = time.Now()
	if ctx.Err() != nil {
		c.digest = ""
	}
	if c.loss == nil {
		c.save(ctx, settingsFile, digest)
	}
	return c.loss
}

// findInstance returns where Dovecot has its files. It keeps the answer, because doveconf gives none after a wrong edit.
func (c *settingsCheck) findInstance(ctx context.Context) dovecot.Instance {
	c.finding.Lock()
	defer c.finding.Unlock()

	if c.instance == (dovecot.Instance{}) {
		c.instance, _ = dovecot.FindInstance(ctx, c.Dovecot) // findLoss reports the failure
	}
	return c.instance
}

func (c *settingsCheck) listPorts(ctx context.Context) []dovecot.UserPort {
	return c.findInstance(ctx).ListMovedPorts()
}

func (c *settingsCheck) isRunning(ctx context.Context) bool { return c.findInstance(ctx).IsRunning() }

// findOutdated reports what an update has not reached. An update of mailraft restarts this service, so the files need few checks.
func (w *Watchdog) findOutdated(ctx context.Context, t turn) []api.Finding {
	old := w.ListOldPrograms(ctx)
	if t.isThorough() || t.number%oldFilesIntervals == 0 {
		files, err := w.ListOldFiles(ctx)
		if err != nil {
			return newFinding(api.FindingOutdated, "%s", firstLine(err))
		}
		old = append(old, files...)
	}

	if len(old) == 0 {
		return nil
	}
	return newFinding(api.FindingOutdated, "%s", strings.Join(old, ", "))
}

// rehearsalCheck repeats the rehearsal of the setup after each start, after a change, and daily.
type rehearsalCheck struct {
	*Watchdog
	settings *settingsCheck

	digest   string // of the Dovecot configuration that was last tested
	testedAt time.Time
	failure  error
}

func (c *rehearsalCheck) run(ctx context.Context, t turn) []api.Finding {
	if !c.servesUsers() || c.settings.findLoss(ctx) != nil {
		return nil // the rehearsal would fail for a cause that is reported already
	}
	digest, _ := dovecot.DigestConfig(ctx, c.Dovecot) // it has just worked

	intervals := rehearsalIntervals
	if c.failure != nil {
		intervals = retryIntervals
	}

	if digest != c.digest || c.isDue(t, c.testedAt, intervals, c.failure) {
		c.failure = c.Rehearse(ctx)
		c.digest, c.testedAt = digest, time.Now()
		c.measure(func(r *api.ServerReport) { r.HasPassedSelfTest = c.failure == nil })
	}

	if errors.Is(c.failure, dovecot.ErrIMAPBroken) {
		return newFinding(api.FindingIMAPBroken, "%s", firstLine(c.failure))
	}
	if c.failure != nil {
		return newFinding(api.FindingRehearsal, "%s", firstLine(c.failure))
	}
	return nil
}

// comparisonCheck compares the two servers.
type comparisonCheck struct {
	*Watchdog

	compared time.Time
	isEqual  bool
	failure  error
}

func (c *comparisonCheck) run(ctx context.Context, t turn) []api.Finding {
	if t.number == 0 || !c.servesUsers() {
		return nil // the programs may still be starting, or the list of users is missing for a cause that is reported already
	}

	intervals := comparisonIntervals
	switch {
	case c.failure != nil: // the other server may be booting, and its return must leave no finding
		intervals = 1
	case !c.isEqual:
		intervals = retryIntervals
	}

	if c.isDue(t, c.compared, intervals, c.failure) {
		var comparison api.Comparison
		comparison, c.isEqual, c.failure = c.Compare(ctx)
		c.compared = time.Now()
		c.measure(func(r *api.ServerReport) { r.MatchesPeer = c.isEqual })
		if c.failure == nil {
			c.measure(func(r *api.ServerReport) { r.Comparison = &comparison })
		}
	}

	if c.failure != nil {
		return newFinding(api.FindingUncompared, "%s", firstLine(c.failure))
	}
	return nil
}

// isDue reports whether an expensive check must run again, given the time and the error of its last run. It must after a reload of
// the service, after some intervals, and after a failure that does not count yet because it was seen only once.
func (w *Watchdog) isDue(t turn, last time.Time, intervals int, failure error) bool {
	needsConfirmation := failure != nil && !t.isConfirmed
	return t.isForced || needsConfirmation || time.Since(last) >= time.Duration(intervals)*w.Every
}
