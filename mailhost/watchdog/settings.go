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
// Dovecot's files, or an admin changing one server but not the other. It has
// six checks:
//
//   - settingsCheck: does Dovecot still have the settings that "mailraft host
//     connect" added?
//   - checkHook: would the hook let users in?
//   - checkNamespaces: can replication still see all the namespaces?
//   - checkOutdated: has every program and file picked up the latest upgrade?
//   - selfTestCheck: does delivery to a temporary mailbox still work?
//   - comparisonCheck: are the two servers configured alike?
//
// They're called about once per Watchdog.Interval, but only do their expensive
// work after a change or at longer intervals. In between, they reuse the last
// result, because a run that returns no findings clears the earlier ones.

const (
	// settingsFile holds the digest of the last Dovecot configuration that
	// passed verify.
	settingsFile = "settings.json"

	// How often the expensive work is repeated, as multiples of
	// Watchdog.Interval. recheckIntervals applies after a failed settings check
	// or self-test, and while the servers differ. It's also the normal period
	// for comparing the servers' files (files.go).
	selfTestIntervals      = 24 * 60
	comparisonIntervals    = 60
	outdatedFilesIntervals = 10
	namespaceIntervals     = 10
	recheckIntervals       = 5
)

// settingsCheck verifies that Dovecot's configuration still includes our
// settings. Other checks also call its methods, which are safe for concurrent
// use.
type settingsCheck struct {
	*Watchdog

	// checkMu guards the cached result of verify.
	checkMu   sync.Mutex
	digest    string // digest of the configuration that failure applies to; "" if nothing is cached
	failure   error
	checkedAt time.Time // when verify last ran dovecot.CheckSetup; only used to retry a failure

	// instanceMu guards the cached result of loadInstance.
	instanceMu sync.Mutex
	instance   dovecot.Instance
}

func (c *settingsCheck) run(ctx context.Context, info runInfo) []api.Finding {
	// A cached failure may have been temporary, caused by a Dovecot upgrade or
	// a full disk, for example. When a retry is due, clear the digest to make
	// verify check again even though the configuration hasn't changed.
	c.checkMu.Lock()
	if c.failure != nil && c.isDue(info, c.checkedAt, recheckIntervals, c.failure) {
		c.digest = ""
	}
	c.checkMu.Unlock()

	err := c.verify(ctx)
	c.updateReport(func(r *api.ServerReport) { r.HasOnlyDrifted = isDrift(err) })
	if err != nil {
		return newFinding(api.FindingDovecotSettings, "%s", firstLine(err))
	}
	return nil
}

func isDrift(err error) bool { return errors.As(err, new(dovecot.DriftError)) }

// checkHook reports a hook that would disconnect every login. The port probes
// can't tell, because they never log in.
func (c *settingsCheck) checkHook(ctx context.Context, _ runInfo) []api.Finding {
	if err := c.loadInstance(ctx).CheckHook(ctx); err != nil {
		return newFinding(api.FindingHookBroken, "%s", firstLine(err))
	}
	return nil
}

// verify returns an error if Dovecot's configuration is missing our settings.
// The result is cached until the configuration changes.
//
// A configuration that has passed once remains valid, even if a newer version
// of mailraft would apply different settings and so fail dovecot.CheckSetup.
// checkOutdated reports that case.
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

	// If the file is missing or corrupt, passedDigest stays empty and we just
	// check again.
	var passedDigest string
	if c.loadState(settingsFile, &passedDigest); digest == passedDigest {
		c.digest, c.failure = digest, nil
		return nil
	}

	c.digest, c.failure = digest, dovecot.CheckSetup(ctx, c.Dovecot)
	c.checkedAt = time.Now()
	// Don't cache the result of an interrupted check.
	if ctx.Err() != nil {
		c.digest = ""
	}
	if c.failure == nil {
		c.saveState(ctx, settingsFile, digest)
	}
	return c.failure
}

// loadInstance returns the locations of Dovecot's files, or the zero value if
// they can't be determined yet. The first successful result is cached, because
// doveconf stops working after a bad edit.
func (c *settingsCheck) loadInstance(ctx context.Context) dovecot.Instance {
	c.instanceMu.Lock()
	defer c.instanceMu.Unlock()

	if c.instance == (dovecot.Instance{}) {
		c.instance, _ = dovecot.DetectInstance(ctx, c.Dovecot) // verify reports errors
	}
	return c.instance
}

// listClientPorts returns the IMAP, POP3 and ManageSieve ports that HAProxy has
// taken over from Dovecot.
func (c *settingsCheck) listClientPorts(ctx context.Context) []dovecot.UserPort {
	return c.loadInstance(ctx).MovedPorts()
}

func (c *settingsCheck) isDovecotRunning(ctx context.Context) bool {
	return c.loadInstance(ctx).IsRunning()
}

func (c *settingsCheck) countWaitingLogins(ctx context.Context) int {
	return c.loadInstance(ctx).CountWaitingLogins()
}

// checkNamespaces reports a namespace that was added after setup, and that setup
// would have rejected. Any run after a finding is thorough, so skipping a run
// never clears one.
func (w *Watchdog) checkNamespaces(ctx context.Context, info runInfo) []api.Finding {
	if !info.isThorough() && info.previousRuns%namespaceIntervals != 0 {
		return nil
	}

	if err := dovecot.CheckNestedNamespaces(ctx, w.Dovecot); err != nil {
		return newFinding(api.FindingNestedNamespace, "%s", firstLine(err))
	}
	return nil
}

// checkOutdated reports programs and files that haven't picked up an upgrade.
// Upgrading mailraft restarts the watchdog, so the files only need to be
// checked occasionally. They're also checked on every thorough run, which
// includes any run after a finding, so skipping them never clears one.
func (w *Watchdog) checkOutdated(ctx context.Context, info runInfo) []api.Finding {
	old := w.ListOldPrograms(ctx)
	if info.isThorough() || info.previousRuns%outdatedFilesIntervals == 0 {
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

// selfTestCheck runs Watchdog.SelfTest at startup, whenever Dovecot's
// configuration changes, and daily. Only run uses its fields, so they need no
// lock.
type selfTestCheck struct {
	*Watchdog
	settings *settingsCheck

	digest   string // digest of the Dovecot configuration that was last tested
	testedAt time.Time
	failure  error
}

func (c *selfTestCheck) run(ctx context.Context, info runInfo) []api.Finding {
	if info.previousRuns == 0 {
		c.awaitUserLookups(ctx)
	}

	// Broken user lookups and settings have their own reports, so skip the
	// test. That clears this check's finding for now, but the last result stays
	// cached. Drift is no reason to skip it, since IMAP may be broken as well.
	if !c.userLookupsPassed() {
		return nil
	}
	if err := c.settings.verify(ctx); err != nil && !isDrift(err) {
		return nil
	}
	digest, _ := dovecot.DigestConfig(ctx, c.Dovecot) // verify has just done this successfully

	intervals := selfTestIntervals
	if c.failure != nil {
		intervals = recheckIntervals
	}

	if digest != c.digest || c.isDue(info, c.testedAt, intervals, c.failure) {
		// A skipped test proves nothing, so keep the last result and try again
		// in the next run. Other checks report the causes, such as a stopped
		// Dovecot.
		if err := c.SelfTest(ctx); errors.Is(err, dovecot.ErrSelfTestSkipped) {
			c.digest = ""
		} else {
			c.failure, c.digest, c.testedAt = err, digest, time.Now()
			hasPassed := err == nil || errors.Is(err, dovecot.ErrDeletionNotKept) // that mustn't hold up a failover or failback
			c.updateReport(func(r *api.ServerReport) { r.HasPassedSelfTest = hasPassed })
		}
	}

	if errors.Is(c.failure, dovecot.ErrDeletionNotKept) {
		return newFinding(api.FindingDeletionsNotKept, "%s", firstLine(c.failure))
	}
	if errors.Is(c.failure, dovecot.ErrIMAPBroken) {
		return newFinding(api.FindingIMAPBroken, "%s", firstLine(c.failure))
	}
	if c.failure != nil {
		return newFinding(api.FindingSelfTestFailed, "%s", firstLine(c.failure))
	}
	return nil
}

// awaitUserLookups waits up to an interval for user lookups to pass. At startup
// they haven't been tried yet, and Dovecot or its database may still be starting.
func (w *Watchdog) awaitUserLookups(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, min(w.Interval, slowCheckTimeout/2))
	defer cancel()

	for !w.userLookupsPassed() && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// comparisonCheck compares this server's configuration with the other server's,
// ignoring differences that the admin has accepted. It only produces a finding
// if the comparison itself fails. The result goes into two fields of the
// report:
//
//   - MatchesPeer is false as soon as there's a difference, or if the
//     comparison fails. A failback waits until it's true.
//   - Comparison covers only the differences that either server has seen twice,
//     since the admin may be partway through updating both servers. It keeps
//     its last value if the comparison fails.
type comparisonCheck struct {
	*Watchdog

	comparedAt time.Time
	isEqual    bool
	failure    error
}

func (c *comparisonCheck) run(ctx context.Context, info runInfo) []api.Finding {
	// Skip the first run, when programs may still be starting. Also skip while
	// user lookups are failing. That's already reported, and the comparison
	// couldn't list the users.
	if info.previousRuns == 0 || !c.userLookupsPassed() {
		return nil
	}

	intervals := comparisonIntervals
	switch {
	case c.failure != nil: // the other server may be booting; clear the finding as soon as it's back
		intervals = 1
	case !c.isEqual:
		intervals = recheckIntervals
	}

	if c.isDue(info, c.comparedAt, intervals, c.failure) {
		var comparison api.Comparison
		comparison, c.isEqual, c.failure = c.Compare(ctx)
		c.comparedAt = time.Now()
		c.updateReport(func(r *api.ServerReport) { r.MatchesPeer = c.isEqual })
		if c.failure == nil {
			c.updateReport(func(r *api.ServerReport) { r.Comparison = &comparison })
		}
	}

	if c.failure != nil {
		return newFinding(api.FindingCompareFailed, "%s", firstLine(c.failure))
	}
	return nil
}

// isDue reports whether an expensive check should run again, given the time and
// error of its last run. It's due after the given multiple of w.Interval, or
// when an admin reloads the service. It's also due while a failure is
// unconfirmed, since a finding must be seen twice before it's reported, and a
// cached result shouldn't count as the second time.
func (w *Watchdog) isDue(info runInfo, last time.Time, intervals int, failure error) bool {
	needsConfirmation := failure != nil && !info.hasConfirmedFinding
	return info.isAfterReload || needsConfirmation || time.Since(last) >= time.Duration(intervals)*w.Interval
}
