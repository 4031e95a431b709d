package status

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// A site usually has two servers, each running Postfix, HAProxy, a cluster
// member, and a Dovecot that holds one copy of the database. Both HAProxies
// route mail clients to the active server. The passive server keeps a replica
// of the mailboxes and takes over in a failover.
//
// The members can't tell on their own whether users can get to their mail, so
// mailraft-host monitors the services on each server and reports each fault as
// a finding. This file combines those reports with the cluster's state to
// answer two more status questions: can users read their mail, and would a
// failover work? servers.go turns the findings into problems.

// site is a mailbox database together with its servers. In the embedded
// Database, Active names the active copy, and Since is the time of the last
// activation.
type site struct {
	*api.Database
	siteRecords
	servers []*server
}

// server combines a server's own report with what the cluster knows about it.
//
// If Silent is set, we have no usable report. The server then has no findings,
// and Users isn't UsersFailed, so it would look healthy to code that didn't
// check Silent.
type server struct {
	*api.Server // the latest report, plus the fields shown in the status

	copyStatus api.DatabaseCopy // the members' view of this server's Dovecot
	host       string           // hostname on which to run suggested commands
	// revert describes the last time the server was reverted to a snapshot.
	revert       tables.Revert
	isMemberDown bool // the member on this host is down or unreachable, so the server can't report

	// causes holds the findings that aren't explained by another fault. The
	// status shows these instead of the full list, which is in Findings and is
	// what Has searches.
	causes []api.Finding
}

// siteRecords holds the data about a site that comes from the replicated state.
type siteRecords struct {
	serverReports []tables.ServerRecord
	ratings       map[string]failover.Rating // each passive copy's problems as a failover target, worst first, by copy name
	isFailedOver  bool                       // the current activation was automatic

	rebootDeadline   mail.Time // when failover stops waiting for the active server's reboot, or zero if it isn't waiting
	failbackObstacle string    // why users can't return to the copy they were on before a reboot, or ""
}

// loadSiteRecords returns the records for every site, keyed by database name.
func loadSiteRecords(v *tables.View) map[string]siteRecords {
	now := v.Applied().Time
	records := map[string]siteRecords{}
	for d := range v.Databases() {
		r := siteRecords{serverReports: v.Servers(d.Name), ratings: map[string]failover.Rating{}, isFailedOver: d.IsFailover}
		if len(r.serverReports) == 0 {
			continue
		}

		for _, c := range d.Copies {
			if c.Name != d.Active {
				r.ratings[c.Name] = failover.RateCopy(v.Tables, d, c, now)
			}
		}

		r.rebootDeadline = failover.RebootDeadline(v.Tables, d, now)
		// The explanation refers to the failback copy's server by its
		// member's name, if known.
		if d.Failback != nil {
			server := failover.ServerLabelForCopy(d.FailbackCopy())
			if m := v.Settings().Member(v.ServerOf(d.Name, d.FailbackCopy()).Member); m != nil {
				server = m.Name
			}
			r.failbackObstacle = failover.FailbackObstacle(v.Tables, d, server, now)
		}
		records[d.Name] = r
	}
	return records
}

// buildSites returns the cluster's sites, with each server's root causes filled in.
func (e *evaluator) buildSites() (sites []*site) {
	for i := range e.Databases {
		d := &e.Databases[i]
		records, isSite := e.siteRecords[d.Name]
		if !isSite {
			continue
		}

		s := &site{Database: d, siteRecords: records}
		for _, c := range d.Copies {
			k := slices.IndexFunc(records.serverReports, func(r tables.ServerRecord) bool { return r.Copy == c.Name })
			switch {
			case k >= 0:
				s.servers = append(s.servers, e.newServer(d, c, records.serverReports[k]))
			case len(d.Copies) == 2:
				// Both servers in a pair are expected to report, so include this
				// one even though it never has.
				s.servers = append(s.servers, e.newServer(d, c, tables.ServerRecord{}))
			}
		}

		// A fault on one server can explain a finding on the other, so this has
		// to wait until all servers have been added.
		for _, srv := range s.servers {
			srv.causes = s.rootCauses(srv)
		}
		sites = append(sites, s)
	}
	return sites
}

// newServer returns the server that hosts copy c. r is its latest report, or
// the zero value if it has never reported. In that case we don't know its
// member, so it's named after the copy's host and isMemberDown is false.
func (e *evaluator) newServer(d *api.Database, c api.DatabaseCopy, r tables.ServerRecord) *server {
	srv := &server{copyStatus: c, host: hostOrMaildir(c), revert: r.Revert}
	srv.Server = &api.Server{Name: hostOrMaildir(c), Database: d.Name, Copy: c.Name, Active: c.Name == d.Active, Reported: r.ReportedAt}
	if i := slices.IndexFunc(e.Members, func(m api.MemberInfo) bool { return m.ID == r.Member }); i >= 0 {
		m := &e.Members[i]
		srv.Name, srv.host = m.Name, hostOf(m)
		srv.isMemberDown = m.State == api.MemberDown || m.UnreachableFor != 0
	}

	// Servers report through their local member and the leader. If either is
	// unavailable or the report is old, we can't trust it, so keep only whether
	// the server runs Postfix.
	canReport := !srv.isMemberDown && e.hasLeader()
	srv.Silent = !canReport || e.now.Sub(r.ReportedAt) > failover.MaxServerSilence
	if srv.Silent {
		srv.HasPostfix = r.Report.HasPostfix
	} else {
		srv.ServerReport = r.Report
	}

	// Behind stays nil for the active server, which has no Replication, and for
	// a passive server that hasn't finished its initial sync.
	if replication := c.Replication; replication != nil && !replication.Unseeded {
		srv.Behind = &replication.Behind
	}
	return srv
}

// findServer returns the server that hosts the named copy of d, or nil if the
// copy isn't part of a site.
func (e *evaluator) findServer(d *api.Database, copy string) *server {
	for _, s := range e.sites {
		if s.Name == d.Name {
			return s.find(func(srv *server) bool { return srv.Copy == copy })
		}
	}
	return nil
}

func (s *site) find(matches func(*server) bool) *server {
	if i := slices.IndexFunc(s.servers, matches); i >= 0 {
		return s.servers[i]
	}
	return nil
}

func (s *site) listNames(matches func(*server) bool) (names []string) {
	for _, srv := range s.servers {
		if matches(srv) {
			names = append(names, srv.Name)
		}
	}
	return names
}

func (srv *server) isActive() bool  { return srv.Active }
func (srv *server) isPassive() bool { return !srv.Active }

// isHostDown reports whether the whole host appears to be down: its member is
// down, and a majority of the members consider its Dovecot dead.
func (srv *server) isHostDown() bool { return srv.isMemberDown && srv.copyStatus.IsDead() }

// cannotServeUsers reports whether the server's Dovecot is dead, failed for all
// of the users that mailraft-host tested, or is missing most of its mailboxes.
func (srv *server) cannotServeUsers() bool {
	return srv.copyStatus.IsDead() || srv.Users == api.UsersFailed
}

// mayAcceptMail reports whether the server's Postfix is accepting mail, as far
// as we know.
func (srv *server) mayAcceptMail() bool { return !srv.isHostDown() && !srv.isPostfixFailing() }

func (srv *server) isPostfixFailing() bool {
	return srv.Has(api.FindingPostfixDown, api.FindingPostfixDefers)
}

// proxyMayWork reports whether mail clients can connect through the server's
// HAProxy, as far as we know. It only considers root causes, because the
// HAProxy check also fails when the active Dovecot is broken.
func (srv *server) proxyMayWork() bool {
	isProxyFault := func(f api.Finding) bool {
		return f.Kind == api.FindingProxyDown || f.Kind == api.FindingProxyMisrouting
	}
	return !srv.isHostDown() && !slices.ContainsFunc(srv.causes, isProxyFault)
}

// answerForSites sets a.Readable and a.Failover, which only apply to sites. If
// there are multiple sites, the worst answer wins.
func (e *evaluator) answerForSites(a *api.Answers) {
	for _, s := range e.sites {
		replaceIfWorse(&a.Readable, e.answerMailAccess(s))
		replaceIfWorse(&a.Failover, e.answerFailover(s))
	}
}

// answerMailAccess answers the question of whether a site's users can read
// their mail, and on which server.
func (e *evaluator) answerMailAccess(s *site) api.StatusAnswer {
	active := s.find((*server).isActive)
	if active == nil {
		return answerUnknown(fmt.Sprintf("Copy %s is active, but its server is not reporting.", s.Active))
	}

	on := "on " + active.Name
	proxies := s.listNames((*server).proxyMayWork) // servers that can route clients to the active Dovecot
	through := english.WordSeries(proxies, "and")

	// Only the first matching condition is reported. A silent server has no
	// findings, but other sources may still reveal a fault, so those cases come
	// before active.Silent.
	switch {
	case !e.hasLeader():
		return answerUnknown("Without a quorum, the servers cannot report. Users were last " + on + ".")
	// Unlike IsDead, this excludes a Dovecot that responds but can't store new
	// mail, since its users may still be able to read.
	case isUnresponsive(active.copyStatus):
		return answerNo(active.copyStatus.Health.Since, "Dovecot "+on+" is not responding.")
	case active.Users == api.UsersFailed:
		return answerNo(unknownStartTime, "Dovecot "+on+" cannot serve any users.")
	case active.Has(api.FindingHookBroken):
		return answerNo(unknownStartTime, "New logins are being disconnected "+on+".")
	case active.Has(api.FindingIMAPBroken):
		return answerNo(unknownStartTime, "IMAP sessions cannot start with the current configuration "+on+".")
	case s.PausedUntil != 0:
		return answerNo(active.revert.ReportedAt, "Logins are paused because "+active.Name+" was reverted to a snapshot.")
	case active.revert.IsPending:
		return answerPartly("not recent mail", active.revert.ReportedAt, "Users are "+on+", which was reverted to a snapshot.")
	case active.Has(api.FindingDiskMissing):
		return answerPartly("not all", unknownStartTime, "A disk "+on+" is missing, so some users see empty mailboxes.")
	case active.Has(api.FindingDovecotPort):
		return answerPartly("not on all ports", unknownStartTime, "Dovecot "+on+" is not responding on some or all of its ports.")
	case len(proxies) == 0:
		return answerNo(unknownStartTime, "No server is routing mail clients to Dovecot "+on+".")
	case active.Silent:
		return answerUnknown("Users are " + on + ", which is not reporting.")
	case active.Has(api.FindingLookupSlow):
		return answerPartly("logins are slow", unknownStartTime, "Dovecot "+on+" is slow to look up users, so new logins may fail.")
	case active.Has(api.FindingLoginsQueued) && !s.isHoldingLogins():
		return answerPartly("logins are slow", unknownStartTime, "Logins are queueing "+on+" and may time out.")
	case active.Has(api.FindingUserList):
		return answerPartly("possibly not all", unknownStartTime,
			"Dovecot "+on+" cannot list its users and may be serving only cached ones.")
	case len(proxies) < len(s.servers):
		return answerPartly("only through "+through, unknownStartTime,
			"Users are "+on+". Mail clients cannot connect through the other server.")
	case active.Has(api.FindingCertificateExpired):
		return answerPartly("with a warning", unknownStartTime,
			"Users are "+on+", which has an invalid certificate. Mail clients may reject it.")
	case s.isHoldingLogins():
		return answerPartly("logins are delayed", unknownStartTime, "Users are "+on+". Some are still waiting for HAProxy to let them in.")
	}

	text := "Mail clients connect through " + through + "."
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, " + on, Text: text}
}

func (s *site) isHoldingLogins() bool {
	return s.find(func(srv *server) bool { return srv.Has(api.FindingLoginsHeld) }) != nil
}

// answerFailover answers the question of whether a site's users would still get
// their mail if the active server failed now.
func (e *evaluator) answerFailover(s *site) api.StatusAnswer {
	passive := s.find((*server).isPassive)
	if passive == nil {
		return answerNo(unknownStartTime, s.Name+" has no second server.")
	}

	// Only the first matching condition is reported. The rating comes from the
	// replicated state alone and doesn't reflect the members' own reports, so
	// we check the members separately.
	switch rating := s.ratings[passive.Copy]; {
	case !e.hasLeader():
		return answerNo(unknownStartTime, "Failover requires a quorum.")
	case passive.isHostDown():
		return answerNo(unknownStartTime, passive.Name+" is down.")
	case passive.copyStatus.IsDead():
		return answerNo(unknownStartTime, "Dovecot on "+passive.Name+" "+describeCopyFault(passive.copyStatus)+".")
	// The worst problem affects every user, so a failover wouldn't restore service.
	case len(rating) > 0 && rating[0].AffectsAll:
		return answerNo(unknownStartTime, rating.Describe(passive.Name))
	// Activation can be suspended for the whole database or for just this copy.
	case s.Suspended != nil || passive.copyStatus.Suspended != nil:
		return answerNo(unknownStartTime, "Automatic activation is suspended.")
	case e.Boundary.Tolerance == 0: // no more members can fail, and the active server's member would fail with it
		return answerNo(unknownStartTime,
			"Mail would stop if a whole server failed, because the cluster cannot tolerate losing another member.")
	case e.isUnconfirmed(s.Database, passive.copyStatus):
		return answerPartly("only if the whole host fails", unknownStartTime, "Not all members can reach Dovecot on "+passive.Name+".")
	case passive.Silent:
		return answerUnknown(passive.Name + " is not reporting.")
	// Users are moved to an impaired server if the active server crashes. If it
	// just reboots, they wait up to ten minutes for it first.
	case rating.Grade() == failover.Impaired:
		return answerDegraded(unknownStartTime,
			rating.Describe(passive.Name)+" If the active server rebooted, users would have to wait for it.")
	case len(rating) > 0:
		return answerDegraded(unknownStartTime, rating.Describe(passive.Name))
	// Replication is set for every passive copy. Behind, used below, isn't nil
	// either, because an unseeded copy has a problem in its rating.
	case e.isSyncSilent(s.Database) || passive.copyStatus.Replication.Stale:
		return answerDegraded(unknownStartTime, "The mailboxes on "+passive.Name+" are far behind.")
	}

	text := fmt.Sprintf("%s would take over. Its mailboxes are %s behind, and mail from that period would be resubmitted.",
		passive.Name, formatSpan(passive.Behind.Std()))
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, to " + passive.Name, Text: text}
}

// latestComparison returns the most recent comparison of the servers' settings
// and users, or the zero value if there isn't one. Each server runs comparisons
// on its own schedule.
func (s *site) latestComparison() (newest api.Comparison) {
	for _, srv := range s.servers {
		if srv.Comparison != nil && srv.Comparison.At > newest.At {
			newest = *srv.Comparison
		}
	}
	return newest
}

// recentFailoverPeriod is how long a healthy cluster's headline continues to
// mention a failover.
const recentFailoverPeriod = 24 * time.Hour

// failoverHeadlinePrefix returns the prefix for the headline after a failover, or
// "". An old failover is only mentioned if the cluster has problems.
func (e *evaluator) failoverHeadlinePrefix() (text string) {
	for _, s := range e.sites {
		active := s.find((*server).isActive)
		isActiveKnown := active != nil && e.hasLeader() // the state may be stale without a leader
		if !s.isFailedOver || !isActiveKnown {
			continue
		}

		isRecent := e.now.Sub(s.Since) < recentFailoverPeriod
		if isRecent || len(e.problems) > 0 {
			text += "Users are on " + active.Name + " after a failover. "
		}
	}
	return text
}

// listServers returns every site's servers as they appear in the status. Each
// has the condition of its components, such as Postfix and Dovecot, and only
// root causes as findings.
func (e *evaluator) listServers() (all []api.Server) {
	for _, s := range e.sites {
		for _, srv := range s.servers {
			srv.setConditions()
			described := *srv.Server
			described.Findings = srv.causes
			all = append(all, described)
		}
	}
	return all
}
