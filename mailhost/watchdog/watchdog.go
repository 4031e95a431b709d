// Package watchdog runs synthetic health checks. It tries what users use on one server: Postfix, HAProxy, Dovecot, MariaDB,
// the firewall and the disk. It reports its findings to the member of this host, which judges them.
//
// It changes nothing but our own table of the firewall. It never logs in, opens no user's mailbox, and sends no mail.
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
	// reportEvery does not depend on Watchdog.Every, because the members need these reports to decide about a failover.
	reportEvery   = 10 * time.Second
	memberTimeout = 5 * time.Second
)

// Watchdog is the service of one server. Set its exported fields, and call Run once.
type Watchdog struct {
	Every   time.Duration    // the usual time between two runs of a check; all slower checks take multiples of it
	Postfix postfix.Settings // the parameters that must lead to the members; empty if no Postfix is in front of them
	Dovecot doveadm.Server
	Logger  hclog.Logger

	StateDir     string // keeps the names of some users, and which settings were checked
	FirewallFile string
	ProxySocket  string // the stats socket of our HAProxy

	// Locate asks the member of this host for the place of this server in the boundary.
	Locate func(context.Context) (Site, error)
	// Send gives a report to that member.
	Send func(ctx context.Context, database string, order api.ServerOrder) error
	// Rehearse tries a delivery to a mailbox of our own. It may be nil.
	Rehearse func(context.Context) error
	// Compare compares this server with the other one. It may be nil.
	Compare func(context.Context) (c api.Comparison, isEqual bool, err error)
	// CompareFiles returns the paths of configuration files with unaccepted differences. It may be nil.
	CompareFiles func(context.Context) ([]string, error)
	// ListOldFiles and ListOldPrograms return the names of what an update has not reached. Both may be nil.
	ListOldFiles    func(context.Context) ([]string, error)
	ListOldPrograms func(context.Context) []string

	guard  guard
	checks []*check

	mu           sync.Mutex
	measured     api.ServerReport // has no findings, because the checks keep them
	isLookupSlow bool
	mounts       mountState
	mailDirs     []string // of the users that have worked
}

// Site is the place of this server in the boundary.
type Site struct {
	Database, Copy string
	OwnAddr        string // the IP address of this server
	ActiveAddr     string // the IP address of the active server; empty while the users move, or if no server is active
	// IsActiveFaulty is set if the active server itself reports that its Dovecot does not work.
	IsActiveFaulty bool
	// IsPeerUp is set if the other server reports, and its user database answers.
	IsPeerUp bool
}

func (s Site) isActive() bool { return s.ActiveAddr != "" && s.ActiveAddr == s.OwnAddr }

// Run checks and reports until the context ends. Each signal from reload runs all checks at once.
func (w *Watchdog) Run(ctx context.Context, reload <-chan os.Signal) {
	w.checks = w.listChecks()
	users := newUserProbe(w)

	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { w.keepReporting(ctx, users.try) })
	for _, c := range w.checks {
		running.Go(func() { w.repeat(ctx, c) })
	}

	for {
		select {
		case <-ctx.Done():
			return
		case <-reload:
			for _, c := range w.checks {
				c.force()
			}
		}
	}
}

func (w *Watchdog) listChecks() []*check {
	settings := &settingsCheck{Watchdog: w}
	ports := &portCheck{Watchdog: w, settings: settings}
	walls := newCheck(api.FindingFirewallMissing, (&firewallCheck{Watchdog: w}).run)
	walls.isUrgent = true

	checks := []*check{
		walls,
		newCheck(api.FindingDovecotSettings, settings.run),
		newCheck(api.FindingProxyDown, ports.tryProxy),
		newCheck(api.FindingDovecotPort, ports.tryPassiveDovecot),
		newCheck(api.FindingUserList, w.checkUserList),
		newCheck(api.FindingUserReplication, (&replicationCheck{Watchdog: w}).run),
		newCheck(api.FindingDiskUnusable, w.checkDisks),
		newCheck(api.FindingStateDisk, w.checkDirectories),
	}
	if len(w.Postfix) > 0 {
		p := &postfixCheck{Watchdog: w}
		checks = append(checks,
			newCheck(api.FindingPostfixDown, p.tryListeners),
			newCheck(api.FindingPostfixBypass, p.findBypass),
			newCheck(api.FindingPostfixFallback, p.checkFallback),
			newCheck(api.FindingPostfixBacklog, p.findBacklog))
	}
	if w.ListOldFiles != nil {
		checks = append(checks, newCheck(api.FindingOutdated, w.findOutdated))
	}
	if w.Rehearse != nil {
		checks = append(checks, newSlowCheck(api.FindingRehearsal, (&rehearsalCheck{Watchdog: w, settings: settings}).run))
	}
	if w.Compare != nil {
		checks = append(checks, newSlowCheck(api.FindingUncompared, (&comparisonCheck{Watchdog: w}).run))
	}
	if w.CompareFiles != nil {
		checks = append(checks, newSlowCheck(api.FindingFilesUncompared, (&fileCheck{Watchdog: w}).run))
	}
	return checks
}

// keepReporting tries the users before each report. It never repeats a report, because an old one could cause a failover.
func (w *Watchdog) keepReporting(ctx context.Context, tryUsers func(context.Context) (api.UserService, error)) {
	// The users are tried before the first report too, so that a failure in that report is not the first one.
	service, _ := tryUsers(ctx)
	haveUsersFailed := service == api.UsersFailed
	w.awaitVerdicts(ctx)

	ticker := time.NewTicker(reportEvery)
	defer ticker.Stop()

	var hasFailed bool
	for {
		service, failure := tryUsers(ctx)
		if ctx.Err() != nil {
			return // the failure is our own doing
		}

		// A single failure may be a restart of Dovecot or of its database.
		isFirstFailure := service == api.UsersFailed && !haveUsersFailed
		haveUsersFailed = service == api.UsersFailed
		if isFirstFailure {
			service = api.UsersUntried
		}
		w.recordUsers(service, failure)

		err := w.sendReport(ctx)
		isNewFailure := err != nil && !hasFailed
		if isNewFailure && ctx.Err() == nil {
			w.Logger.Warn("cannot report to the local member, will retry", "error", err)
		}
		if err == nil && hasFailed {
			w.Logger.Info("resumed reporting to the local member")
		}
		hasFailed = err != nil

		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (w *Watchdog) recordUsers(service api.UserService, failure error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.isLookupSlow = errors.Is(failure, errSlowLookup)

	hasFailed := w.measured.Users == api.UsersFailed
	w.measured.Users, w.measured.UsersError = service, ""
	if service == api.UsersFailed {
		w.measured.UsersError = failure.Error()
	}

	if service == api.UsersFailed && !hasFailed {
		w.Logger.Warn("Dovecot cannot serve any users", "error", failure)
	}
	if service == api.UsersServed && hasFailed {
		w.Logger.Info("Dovecot is serving users again")
	}
}

func (w *Watchdog) sendReport(ctx context.Context) error {
	site, err := w.locate(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return w.Send(ctx, site.Database, api.ServerOrder{Copy: site.Copy, ServerReport: w.buildReport()})
}

func (w *Watchdog) locate(ctx context.Context) (Site, error) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return w.Locate(ctx)
}

// causes lists for some kinds of finding the faults that explain it.
var causes = map[api.FindingKind][]api.FindingKind{
	api.FindingPostfixBacklog: {api.FindingPostfixDown, api.FindingPostfixBypass},
	api.FindingUserList:       {api.FindingDovecotSettings, api.FindingLookupSlow},
	api.FindingRehearsal:      {api.FindingDovecotSettings, api.FindingUserList, api.FindingLookupSlow, api.FindingDiskUnusable},
	api.FindingStateDisk:      {api.FindingDiskUnusable},
	api.FindingIMAPBroken:     {api.FindingDovecotSettings},
	api.FindingOutdated:       {api.FindingDovecotSettings, api.FindingProxyDown, api.FindingProxyMisleads, api.FindingFirewallMissing},
}

// buildReport returns the measurements, and one finding of each kind that no other finding explains.
func (w *Watchdog) buildReport() api.ServerReport {
	w.mu.Lock()
	defer w.mu.Unlock()

	var all []api.Finding
	if w.isLookupSlow {
		all = newFinding(api.FindingLookupSlow, "%v", errSlowLookup)
	}
	for _, c := range w.checks {
		all = append(all, c.confirmed...)
	}

	report := w.measured
	report.HasPostfix = len(w.Postfix) > 0
	w.mounts.addTo(&report)
	for _, f := range mergeKinds(all) {
		isCause := func(other api.Finding) bool { return slices.Contains(causes[f.Kind], other.Kind) }
		if !slices.ContainsFunc(all, isCause) {
			report.Findings = append(report.Findings, f)
		}
	}
	return report
}

// mergeKinds joins the details of findings that have the same kind.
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

// measure changes the numbers of the next reports.
func (w *Watchdog) measure(change func(*api.ServerReport)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.measured)
}

// servesUsers reports whether a user has worked in the last try.
func (w *Watchdog) servesUsers() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.measured.Users == api.UsersServed
}

// load reads what save has written. A missing or damaged file only means that some work is repeated.
func (w *Watchdog) load(name string, value any) {
	path := filepath.Join(w.StateDir, name)
	text, err := os.ReadFile(path)
	files.ReportState(path, cmp.Or(err, json.Unmarshal(text, value)))
}

// save keeps a value for the next start. It does not wait long, because the disk may be the one that hangs.
func (w *Watchdog) save(ctx context.Context, name string, value any) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()

	text, _ := json.Marshal(value) // strings and times cannot fail
	path := filepath.Join(w.StateDir, name)
	// await gives up at the timeout even if the write blocks, and starts no second write to this path until that one returns.
	_, err := await(ctx, &w.guard, path, func() (struct{}, error) { return struct{}{}, files.WriteFile(path, text) })
	if err != nil {
		w.Logger.Warn("cannot save watchdog state", "file", path, "error", err)
	}
}
