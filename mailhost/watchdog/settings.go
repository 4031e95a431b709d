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

// This file detects configuration drift, such as an installer rewriting
// Dovecot's files, or an admin changing one server but not the other. These
// checks are expensive, so they only run after a change or at long intervals.

const (
	settingsFile = "settings.json"

	// How often the checks run, as multiples of Watchdog.Interval.
	selfTestIntervals   = 24 * 60
	comparisonIntervals = 60
	oldFilesIntervals   = 10
	retryIntervals      = 5
)

// settingsCheck verifies that Dovecot's configuration still includes our
// settings. Other checks also call its methods, which are safe for concurrent
// use.
type settingsCheck struct {
	*Watchdog

	// checkMu guards the cached result of verify.
	checkMu sync.Mutex
	digest  string // digest of the configuration that failure applies to
	failure error
	checked time.Time // when the configuration was last fully checked

	instanceMu sync.Mutex
	instance   dovecot.Instance
}

func (c *settingsCheck) run(ctx context.Context, t runInfo) []api.Finding {
	// The failure may have been temporary, caused by a Dovecot upgrade or a
	// full disk, for example. Clear the digest to make verify check again
	// instead of returning its cached result.
	c.checkMu.Lock()
	if c.failure != nil && c.isDue(t, c.checked, retryIntervals, c.failure) {
		c.digest = ""
	}
	c.checkMu.Unlock()

	if err := c.verify(ctx); err != nil {
		return newFinding(api.FindingDovecotSettings, "%s", firstLine(err))
	}
	return nil
}

// verify returns an error if Dovecot's configuration is missing our settings.
// The result is cached until the configuration changes.
//
// A configuration that has passed once remains valid, even if a newer version
// of mailraft would write different files. checkOutdated reports that case.
func (c *settingsCheck) verify(ctx context.Context) error {
	c.checkMu.Lock()
	defer c.checkMu.Unlock()

	digest, err := dovecot.DigestConfig(ctx, c.Dovecot)
	if err != nil {
		return err
	}
	if digest == c.digest {
		return c.failure
	}

	var passed string
	if c.load(settingsFile, &passed); digest == passed {
		c.digest, c.failure = digest, nil
		return nil
	}

	c.digest, c.failure = digest, dovecot.CheckSetup(ctx, c.Dovecot)
	c.checked = time.Now()
	if ctx.Err() != nil {
		c.digest = ""
	}
	if c.failure == nil {
		c.save(ctx, settingsFile, digest)
	}
	return c.failure
}

// loadInstance returns the locations of Dovecot's files. The first successful
// result is cached, because doveconf stops working after a bad edit.
func (c *settingsCheck) loadInstance(ctx context.Context) dovecot.Instance {
	c.instanceMu.Lock()
	defer c.instanceMu.Unlock()

	if c.instance == (dovecot.Instance{}) {
		c.instance, _ = dovecot.DetectInstance(ctx, c.Dovecot) // verify reports errors
	}
	return c.instance
}

func (c *settingsCheck) listPorts(ctx context.Context) []dovecot.UserPort {
	return c.loadInstance(ctx).MovedPorts()
}

func (c *settingsCheck) isRunning(ctx context.Context) bool { return c.loadInstance(ctx).IsRunning() }

// checkOutdated reports programs and files that haven't picked up an upgrade.
// Upgrading mailraft restarts the watchdog, so the files only need to be
// checked occasionally.
func (w *Watchdog) checkOutdated(ctx context.Context, t runInfo) []api.Finding {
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

// selfTestCheck runs the self-test at startup, whenever Dovecot's configuration
// changes, and daily.
type selfTestCheck struct {
	*Watchdog
	settings *settingsCheck

	digest   string // digest of the Dovecot configuration that was last tested
	testedAt time.Time
	failure  error
}

func (c *selfTestCheck) run(ctx context.Context, t runInfo) []api.Finding {
	if !c.servesUsers() || c.settings.verify(ctx) != nil {
		return nil // the self-test would fail for a reason that's already reported
	}
	digest, _ := dovecot.DigestConfig(ctx, c.Dovecot) // verify has just done this successfully

	intervals := selfTestIntervals
	if c.failure != nil {
		intervals = retryIntervals
	}

	if digest != c.digest || c.isDue(t, c.testedAt, intervals, c.failure) {
		c.failure = c.SelfTest(ctx)
		c.digest, c.testedAt = digest, time.Now()
		c.updateReport(func(r *api.ServerReport) { r.HasPassedSelfTest = c.failure == nil })
	}

	if errors.Is(c.failure, dovecot.ErrIMAPBroken) {
		return newFinding(api.FindingIMAPBroken, "%s", firstLine(c.failure))
	}
	if c.failure != nil {
		return newFinding(api.FindingSelfTest, "%s", firstLine(c.failure))
	}
	return nil
}

// comparisonCheck compares this server's configuration with the other server's.
// Differences go into the report's MatchesPeer and Comparison fields. It only
// produces a finding if the comparison itself fails.
type comparisonCheck struct {
	*Watchdog

	compared time.Time
	isEqual  bool
	failure  error
}

func (c *comparisonCheck) run(ctx context.Context, t runInfo) []api.Finding {
	if t.number == 0 || !c.servesUsers() {
		return nil // programs may still be starting, or users can't be listed for a reason that's already reported
	}

	intervals := comparisonIntervals
	switch {
	case c.failure != nil: // the other server may be booting; clear the finding as soon as it's back
		intervals = 1
	case !c.isEqual:
		intervals = retryIntervals
	}

	if c.isDue(t, c.compared, intervals, c.failure) {
		var comparison api.Comparison
		comparison, c.isEqual, c.failure = c.Compare(ctx)
		c.compared = time.Now()
		c.updateReport(func(r *api.ServerReport) { r.MatchesPeer = c.isEqual })
		if c.failure == nil {
			c.updateReport(func(r *api.ServerReport) { r.Comparison = &comparison })
		}
	}

	if c.failure != nil {
		return newFinding(api.FindingUncompared, "%s", firstLine(c.failure))
	}
	return nil
}

// isDue reports whether an expensive check should run again, given the time and
// error of its last run. It's due after the given number of intervals, after a
// reload, or when a failure still needs to be confirmed.
func (w *Watchdog) isDue(t runInfo, last time.Time, intervals int, failure error) bool {
	needsConfirmation := failure != nil && !t.isConfirmed
	return t.isForced || needsConfirmation || time.Since(last) >= time.Duration(intervals)*w.Interval
}
