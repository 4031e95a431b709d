// Package watchdog runs synthetic health checks on the programs that a mail
// server's users depend on: Postfix, HAProxy, Dovecot and MariaDB, as well as
// the firewall and disks. It reports problems, called findings, to the local
// cluster member. The members decide what to do about them, including whether
// to fail over. Start with [Watchdog.Run]. DESIGN.md lists all the checks and
// their limitations.
//
// A site has two servers, and each runs its own watchdog. The active server's
// Dovecot serves all users, and the passive one stands by to take over. The
// watchdog never logs in, opens a user's mailbox or sends mail. Apart from its
// own state and self-test files, the only thing it changes is mailraft's
// firewall table.
//
// Reports and checks have separate schedules:
//
//   - A report is sent every 10 seconds, and replaces the previous one. The
//     user lookups (users.go) and the search for missing mail disks (mounts.go)
//     run before each report.
//   - Each check in listChecks normally runs once per Watchdog.Interval, a
//     minute by default. Constants named like backlogIntervals are multiples of
//     that.
//   - A finding is normally only reported once it's confirmed, meaning that
//     it's still there on a later run, 20 seconds on by default. A check has a
//     verdict once it has passed or confirmed a finding.
//   - Routine runs may skip expensive work or reuse a result. A run is thorough
//     if it's the first, or follows a finding or a reload. A reload of the
//     mailraft-host service is how an admin asks for every check to run now.
//
// A system call on a failed disk can block forever, so calls that might hang go
// through await.
package watchdog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/postfix"

	"github.com/hashicorp/go-hclog"
)

const (
	// reportInterval is independent of Watchdog.Interval, because the members
	// rely on regular reports to decide when to fail over.
	reportInterval = 10 * time.Second
	memberTimeout  = 5 * time.Second
)

// Watchdog monitors one server. Set its exported fields, then call Run once.
type Watchdog struct {
	Interval time.Duration // base time between runs of a check; slower checks use multiples of it
	// PostfixOriginals holds the original values of the main.cf parameters that
	// we redirected to the members. If it's empty, the Postfix checks are
	// disabled.
	PostfixOriginals postfix.Settings
	Dovecot          doveadm.Server
	Logger           hclog.Logger

	StateDir string // directory for state that survives a restart, such as known users
	// FirewallFile is the nftables file to load if mailraft's firewall table
	// goes missing.
	FirewallFile string
	ProxySocket  string // path of our HAProxy's stats socket

	// Locate queries the local member for this server's role in the cluster.
	Locate func(context.Context) (Site, error)
	// Send submits a report to the local member.
	Send func(ctx context.Context, database string, req api.ServerRequest) error
	// IsAdmitting reports whether admission control is deliberately keeping a
	// short queue of logins in this server's Dovecot. It may be nil.
	IsAdmitting func() bool
	// SelfTest tests delivery to a temporary mailbox. If it's nil, that check
	// is disabled.
	SelfTest func(context.Context) error
	// Compare compares this server's configuration with the other server's. If
	// it's nil, that check is disabled.
	Compare func(context.Context) (c api.Comparison, isEqual bool, err error)
	// CompareFiles returns the paths of configuration files that differ between
	// the servers, except for differences that the admin has accepted. If it's
	// nil, that check is disabled.
	CompareFiles func(context.Context) ([]string, error)
	// ListOldFiles and ListOldPrograms return the files and running programs
	// that haven't picked up an upgrade. Set both, or neither to disable that
	// check.
	ListOldFiles    func(context.Context) ([]string, error)
	ListOldPrograms func(context.Context) []string

	// guard tracks calls made through await, which may be stuck on a failed disk.
	guard  guard
	checks []*check

	// mu guards the fields below, and each check's confirmed findings.
	mu sync.Mutex
	// nextReport holds the latest measurements, which are kept between reports.
	// buildReport adds the findings to a copy.
	nextReport api.ServerReport
	// overload is set if the last user probe was inconclusive because Dovecot
	// is overloaded. It's reported without confirmation.
	overload error
	mounts   mountState
	mailDirs []string // mail directories of the users that userProbe remembers, for checkDisks
}

// Site describes this server's place in the cluster.
type Site struct {
	// Database is the cluster's name for the mailboxes that the two servers
	// hold, and Copy is its name for this server's copy of them.
	Database, Copy string
	OwnAddr        string // this server's IP address
	ActiveAddr     string // active server's IP address; empty while users are being moved, or if none is active
	// IsActiveFaulty is set if the active server is reporting a problem with
	// its own Dovecot, or has stopped reporting.
	IsActiveFaulty bool
	// IsPeerUp is set if the other server is sending reports and its user
	// lookups haven't failed.
	IsPeerUp bool
}

func (s Site) isSelfActive() bool { return s.ActiveAddr != "" && s.ActiveAddr == s.OwnAddr }

// Run runs the checks and sends reports until ctx is done. A signal on reload
// triggers every check in listChecks immediately.
func (w *Watchdog) Run(ctx context.Context, reload <-chan os.Signal) {
	w.checks = w.listChecks()
	users := newUserProbe(w)

	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { w.reportLoop(ctx, users.run) })
	for _, c := range w.checks {
		running.Go(func() { w.runCheckLoop(ctx, c) })
	}

	for {
		select {
		case <-ctx.Done():
			return
		case <-reload:
			for _, c := range w.checks {
				c.rerunAfterReload()
			}
		}
	}
}

// listChecks returns the checks that are enabled for this server. Each one is
// given the kind of finding to report if it hangs, but may return other kinds
// too.
func (w *Watchdog) listChecks() []*check {
	// Other checks share settings for its cached view of Dovecot's configuration.
	settings := &settingsCheck{Watchdog: w}
	ports := &portCheck{Watchdog: w, settings: settings}
	firewall := newCheck(api.FindingFirewallMissing, (&firewallCheck{Watchdog: w}).run)
	firewall.isImmediate = true

	queues := loginQueues{inDovecot: settings.countWaitingLogins, inProxy: w.countHeldClients, isAdmitting: w.IsAdmitting}

	checks := []*check{
		firewall,
		newLoginCheck(api.FindingLoginsQueued, queues.countUnexpected),
		newLoginCheck(api.FindingLoginsHeld, queues.countExpected),
		newCheck(api.FindingDovecotSettings, settings.run),
		newCheck(api.FindingHookBroken, settings.checkHook),
		newSlowCheck(api.FindingNestedNamespace, w.checkNamespaces),
		newCheck(api.FindingProxyDown, ports.checkProxy),
		newCheck(api.FindingDovecotPort, ports.checkPassiveDovecot),
		newCheck(api.FindingUserList, w.checkUserList),
		newCheck(api.FindingUserReplication, (&replicationCheck{Watchdog: w}).run),
		newCheck(api.FindingDiskUnusable, w.checkDisks),
		newCheck(api.FindingStateDisk, w.checkDirectories),
	}
	if len(w.PostfixOriginals) > 0 {
		p := &postfixCheck{Watchdog: w}
		checks = append(checks,
			newCheck(api.FindingPostfixDown, p.checkListeners),
			newCheck(api.FindingMilterDown, checkMilters),
			newCheck(api.FindingPostfixBypass, p.checkBypass),
			newCheck(api.FindingPostfixFallback, p.checkFallback),
			newCheck(api.FindingPostfixBacklog, p.checkBacklog))
	}
	if w.ListOldFiles != nil {
		checks = append(checks, newCheck(api.FindingOutdated, w.checkOutdated))
	}
	if w.SelfTest != nil {
		checks = append(checks, newSlowCheck(api.FindingSelfTestFailed, (&selfTestCheck{Watchdog: w, settings: settings}).run))
	}
	if w.Compare != nil {
		checks = append(checks, newSlowCheck(api.FindingCompareFailed, (&comparisonCheck{Watchdog: w}).run))
	}
	if w.CompareFiles != nil {
		checks = append(checks, newSlowCheck(api.FindingFileCompareFailed, (&fileComparisonCheck{Watchdog: w}).run))
	}
	return checks
}

// reportLoop calls probeUsers and sends a report every reportInterval until ctx
// is done. A failed report is never resent, because a stale one could trigger a
// failover.
func (w *Watchdog) reportLoop(ctx context.Context, probeUsers func(context.Context) (api.UserService, error)) {
	// The loop below only reports a user failure once it has seen two in a row.
	// Probe once up front, so that a failure that predates this process still
	// makes it into the first report.
	service, _ := probeUsers(ctx)
	haveUsersFailed := service == api.UsersFailed
	if service == api.UsersServed {
		w.recordUsers(service, nil) // the self-test is waiting for this
	}
	w.awaitVerdicts(ctx)

	ticker := time.NewTicker(reportInterval)
	defer ticker.Stop()

	var hasSendFailed bool
	for {
		service, failure := probeUsers(ctx)
		if ctx.Err() != nil {
			return // we're shutting down, so any failure is our own doing
		}

		// Report the first failure as inconclusive (UsersUntried). Dovecot or
		// its database may just be restarting.
		isFirstUserFailure := service == api.UsersFailed && !haveUsersFailed
		haveUsersFailed = service == api.UsersFailed
		if isFirstUserFailure {
			service = api.UsersUntried
		}
		w.recordUsers(service, failure)

		err := w.sendReport(ctx)
		isFirstSendFailure := err != nil && !hasSendFailed
		if isFirstSendFailure && ctx.Err() == nil {
			w.Logger.Warn("cannot report to the local member, will retry", "error", err)
		}
		if err == nil && hasSendFailed {
			w.Logger.Info("resumed reporting to the local member")
		}
		hasSendFailed = err != nil

		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// recordUsers stores the user probe's result for the next report, and logs
// failures and recoveries.
func (w *Watchdog) recordUsers(service api.UserService, failure error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.overload = nil
	if errors.Is(failure, errSlowLookup) || errors.Is(failure, errAuthFull) {
		w.overload = failure
	}

	wasFailing := w.nextReport.Users == api.UsersFailed
	w.nextReport.Users, w.nextReport.UsersError = service, ""
	if service == api.UsersFailed {
		w.nextReport.UsersError = failure.Error()
	}

	if service == api.UsersFailed && !wasFailing {
		w.Logger.Warn("Dovecot cannot serve any users", "error", failure)
	}
	if service == api.UsersServed && wasFailing {
		w.Logger.Info("Dovecot is serving users again")
	}
}

func (w *Watchdog) sendReport(ctx context.Context) error {
	site, err := w.querySite(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return w.Send(ctx, site.Database, api.ServerRequest{Copy: site.Copy, ServerReport: w.buildReport()})
}

func (w *Watchdog) querySite(ctx context.Context) (Site, error) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return w.Locate(ctx)
}

// causes maps a kind of finding to the kinds that can cause it. A finding is
// suppressed while any of its causes is present.
var causes = map[api.FindingKind][]api.FindingKind{
	api.FindingPostfixBacklog:   {api.FindingPostfixDown, api.FindingPostfixBypass},
	api.FindingUserList:         {api.FindingDovecotSettings, api.FindingLookupSlow},
	api.FindingSelfTestFailed:   {api.FindingDovecotSettings, api.FindingUserList, api.FindingLookupSlow, api.FindingDiskUnusable},
	api.FindingNestedNamespace:  {api.FindingDovecotSettings},
	api.FindingDeletionsNotKept: {api.FindingDovecotSettings},
	api.FindingStateDisk:        {api.FindingDiskUnusable},
	api.FindingIMAPBroken:       {api.FindingDovecotSettings},
	api.FindingOutdated:         {api.FindingDovecotSettings, api.FindingProxyDown, api.FindingProxyMisrouting, api.FindingFirewallMissing},
}

// buildReport combines the latest measurements and confirmed findings. It
// merges findings of the same kind, and omits any that another finding
// explains.
func (w *Watchdog) buildReport() api.ServerReport {
	w.mu.Lock()
	defer w.mu.Unlock()

	var all []api.Finding
	if w.overload != nil {
		all = newFinding(api.FindingLookupSlow, "%v", w.overload)
	}
	for _, c := range w.checks {
		all = append(all, c.confirmed...)
	}

	report := w.nextReport
	report.HasPostfix = len(w.PostfixOriginals) > 0
	w.mounts.addTo(&report)
	for _, f := range mergeKinds(all) {
		isCause := func(other api.Finding) bool {
			// Settings that have only drifted don't stop Dovecot from listing users or starting IMAP.
			isOutage := f.Kind == api.FindingUserList || f.Kind == api.FindingIMAPBroken
			isUnrelated := isOutage && other.Kind == api.FindingDovecotSettings && report.HasOnlyDrifted
			return slices.Contains(causes[f.Kind], other.Kind) && !isUnrelated
		}
		if !slices.ContainsFunc(all, isCause) {
			report.Findings = append(report.Findings, f)
		}
	}
	return report
}

func mergeKinds(all []api.Finding) (merged []api.Finding) {
	for _, f := range all {
		i := slices.IndexFunc(merged, func(other api.Finding) bool { return other.Kind == f.Kind })
		if i < 0 {
			merged = append(merged, f)
		} else if merged[i].Detail != f.Detail {
			merged[i].Detail += "; " + f.Detail
		}
	}
	return merged
}

// updateReport calls change, with w.mu held, to update the measurements in
// subsequent reports.
func (w *Watchdog) updateReport(change func(*api.ServerReport)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.nextReport)
}

// userLookupsPassed reports whether the latest user lookups succeeded.
func (w *Watchdog) userLookupsPassed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nextReport.Users == api.UsersServed
}

// loadState decodes the named JSON state file into value. A missing file is
// ignored and a corrupt one is only logged, since losing the state just means
// that some work is repeated.
func (w *Watchdog) loadState(name string, value any) {
	path := filepath.Join(w.StateDir, name)
	text, err := os.ReadFile(path)
	files.ReportState(path, cmp.Or(err, json.Unmarshal(text, value)))
}

// saveState writes value to the named state file as JSON, and logs any error.
// It gives up after diskTimeout, because the state disk may be the one that's
// hanging.
func (w *Watchdog) saveState(ctx context.Context, name string, value any) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()

	text, _ := json.Marshal(value) // can't fail for the types that we save
	path := filepath.Join(w.StateDir, name)
	_, err := await(ctx, &w.guard, path, func() (struct{}, error) { return struct{}{}, files.WriteFile(path, text) })
	if err != nil {
		w.Logger.Warn("cannot save watchdog state", "file", path, "error", err)
	}
}
