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

// A site is a mailbox database whose servers report about their own programs. It usually has two servers, each with Postfix,
// HAProxy, Dovecot and a member of the boundary. Each Dovecot is one copy of the database. The active server has the users, and
// both HAProxies lead mail programs to it. The passive server gets a replica of the mailboxes, and takes over in a failover.
//
// The members alone cannot tell whether users get their mail. So a service on each server tests the programs, and reports each
// fault as a finding. This file joins these reports with what the members know, and answers two more questions of the status:
// can users read their mail, and would a failover work? servers.go turns the findings into problems.

// syncSilenceMax is how long the service that copies the mailboxes may send no report before the status advises its restart.
// Its first round can take minutes.
const syncSilenceMax = 10 * time.Minute

// site is a database with its servers.
type site struct {
	*api.Database
	siteRecords
	servers      []*server
	isSyncSilent bool // the service that copies its mailboxes has stopped reporting
}

// server is one server of a site, with what the members know about it.
type server struct {
	*api.Server // its last report, and what the status shows about it

	copy         api.DatabaseCopy // its Dovecot, as the members see it
	host         string           // on which its remedies are run
	revert       tables.Revert
	isMemberAway bool // the member on this host does not answer, so the server cannot report

	// causes are the findings that no other finding explains. They replace the reported ones in the status.
	causes []api.Finding
}

// siteRecords is what the state has about a site.
type siteRecords struct {
	reports      []tables.ServerRecord
	ratings      map[string]failover.Rating // by the name of a passive copy
	isFailedOver bool                       // its present activation was automatic

	rebootDeadline   mail.Time // until when the failover waits for the reboot of the active server; zero if it does not
	failbackObstacle string    // why the users cannot return to the designated copy now; empty if they can, or are there
}

// findSiteRecords returns the records of all sites, by the names of their databases.
func findSiteRecords(v *tables.View) map[string]siteRecords {
	now := v.Applied().Time
	found := map[string]siteRecords{}
	for d := range v.Databases() {
		r := siteRecords{reports: v.Servers(d.Name), ratings: map[string]failover.Rating{}, isFailedOver: d.IsFailover}
		if len(r.reports) == 0 {
			continue
		}

		for _, c := range d.Copies {
			if c.Name != d.Active {
				r.ratings[c.Name] = failover.RateCopy(v.Tables, d, c, now)
			}
		}

		r.rebootDeadline = failover.FindRebootDeadline(v.Tables, d, now)
		if d.Failback != nil {
			server := failover.NameServer(d.Designated())
			if m := v.Settings().Member(v.ServerOf(d.Name, d.Designated()).Member); m != nil {
				server = m.Name
			}
			r.failbackObstacle = failover.FindFailbackObstacle(v.Tables, d, server, now)
		}
		found[d.Name] = r
	}
	return found
}

// describeSites returns the sites of the boundary.
func (j *judgement) describeSites() (sites []*site) {
	for i := range j.Databases {
		d := &j.Databases[i]
		records, isSite := j.siteRecords[d.Name]
		if !isSite {
			continue
		}

		s := &site{Database: d, siteRecords: records}
		// The database's Reported is the last report of the replication, which is separate from the reports of the servers.
		hasSync := len(d.Copies) > 1 && d.Reported != 0
		s.isSyncSilent = hasSync && j.now.Sub(d.Reported) > syncSilenceMax

		for _, c := range d.Copies {
			k := slices.IndexFunc(records.reports, func(r tables.ServerRecord) bool { return r.Copy == c.Name })
			switch {
			case k >= 0:
				s.servers = append(s.servers, j.describeServer(d, c, records.reports[k]))
			case len(d.Copies) == 2:
				// The second server of a pair should report too, so show it even if it never has.
				s.servers = append(s.servers, j.describeServer(d, c, tables.ServerRecord{}))
			}
		}

		// A fault of one server can explain a finding of the other, so this needs all servers.
		for _, srv := range s.servers {
			srv.causes = s.listCauses(srv)
		}
		sites = append(sites, s)
	}
	return sites
}

// describeServer returns the server of a copy. r has its last report, and is empty if the server has never reported.
func (j *judgement) describeServer(d *api.Database, c api.DatabaseCopy, r tables.ServerRecord) *server {
	srv := &server{copy: c, host: serverOf(c), revert: r.Revert}
	srv.Server = &api.Server{Name: serverOf(c), Database: d.Name, Copy: c.Name, Active: c.Name == d.Active, Reported: r.Reported}
	if i := slices.IndexFunc(j.Members, func(m api.MemberInfo) bool { return m.ID == r.Member }); i >= 0 {
		m := &j.Members[i]
		srv.Name, srv.host = m.Name, hostOf(m)
		srv.isMemberAway = m.State == api.MemberDown || m.UnreachableFor != 0
	}

	// An old report proves nothing, so keep only whether the server has a Postfix. A new report needs the member and a leader.
	canReport := !srv.isMemberAway && j.hasLeader()
	srv.Silent = !canReport || j.now.Sub(r.Reported) > failover.ServerSilenceMax
	if srv.Silent {
		srv.HasPostfix = r.Report.HasPostfix
	} else {
		srv.ServerReport = r.Report
	}

	// Behind stays nil for the active server, and for a passive server that has not got all mailboxes yet.
	if replication := c.Replication; replication != nil && !replication.Unseeded {
		srv.Behind = &replication.Behind
	}
	return srv
}

// findServer returns the server of a copy, or nil if the copy does not belong to a site.
func (j *judgement) findServer(d *api.Database, copy string) *server {
	for _, s := range j.sites {
		if s.Name == d.Name {
			return s.find(func(srv *server) bool { return srv.Copy == copy })
		}
	}
	return nil
}

// find returns the first server that matches, or nil.
func (s *site) find(matches func(*server) bool) *server {
	if i := slices.IndexFunc(s.servers, matches); i >= 0 {
		return s.servers[i]
	}
	return nil
}

// listNames returns the names of the servers that match.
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

// isLost reports whether the whole host seems to be down, because both its member and its Dovecot have failed.
func (srv *server) isLost() bool { return srv.isMemberAway && srv.copy.IsDead() }

// servesNoUser reports whether the server's Dovecot is of no use to any user.
func (srv *server) servesNoUser() bool { return srv.copy.IsDead() || srv.Users == api.UsersFailed }

// mayAcceptMail reports whether the server's Postfix accepts mail, as far as is known.
func (srv *server) mayAcceptMail() bool { return !srv.isLost() && !srv.refusesMail() }

func (srv *server) refusesMail() bool {
	return srv.Has(api.FindingPostfixDown, api.FindingPostfixDefers)
}

// proxyMayWork reports whether mail programs can use the server's HAProxy, as far as is known.
func (srv *server) proxyMayWork() bool {
	isOfProxy := func(f api.Finding) bool { return faultOfKind(f.Kind).part == proxyPart }
	return !srv.isLost() && !slices.ContainsFunc(srv.causes, isOfProxy)
}

// answerForSites sets the two answers that only sites have. With several sites, the worst answer counts.
func (j *judgement) answerForSites(a *api.Answers) {
	for _, s := range j.sites {
		replaceIfWorse(&a.Readable, j.answerReadable(s))
		replaceIfWorse(&a.Failover, j.answerFailover(s))
	}
}

// answerReadable says whether the users of a site can read their mail, and on which server.
func (j *judgement) answerReadable(s *site) api.StatusAnswer {
	active := s.find((*server).isActive)
	if active == nil {
		return answerUnknown(fmt.Sprintf("Copy %s is active, but its server is not reporting.", s.Active))
	}

	on := "on " + active.Name
	proxies := s.listNames((*server).proxyMayWork) // the servers through which mail programs reach the active Dovecot
	through := english.WordSeries(proxies, "and")

	// The first case that applies gives the answer.
	switch {
	case !j.hasLeader():
		return answerUnknown("Without a quorum, the servers cannot report. Users were last " + on + ".")
	case doesNotAnswer(active.copy):
		return answerNo(active.copy.Health.Since, "Dovecot "+on+" is not responding.")
	case active.Users == api.UsersFailed:
		return answerNo(unknownSince, "Dovecot "+on+" cannot serve any users.")
	case active.Has(api.FindingIMAPBroken):
		return answerNo(unknownSince, "IMAP sessions cannot start with the current configuration "+on+".")
	case active.revert.IsPending:
		return answerPartly("not recent mail", active.revert.ReportedAt, "Users are "+on+", which was reverted to a snapshot.")
	case active.Has(api.FindingDiskMissing):
		return answerPartly("not all", unknownSince, "A disk "+on+" is missing, so some users see empty mailboxes.")
	case active.Has(api.FindingDovecotPort):
		return answerPartly("not on all ports", unknownSince, "Dovecot "+on+" is not responding on some or all of its ports.")
	case len(proxies) == 0:
		return answerNo(unknownSince, "No server is routing mail clients to Dovecot "+on+".")
	case active.Silent:
		return answerUnknown("Users are " + on + ", which is not reporting.")
	case active.Has(api.FindingLookupSlow):
		return answerPartly("logins are slow", unknownSince, "Dovecot "+on+" is slow to look up users, so new logins may fail.")
	case active.Has(api.FindingUserList):
		return answerPartly("possibly not all", unknownSince, "Dovecot "+on+" cannot list its users and may be serving only cached ones.")
	case len(proxies) < len(s.servers):
		return answerPartly("only through "+through, unknownSince,
			"Users are "+on+". Mail clients cannot connect through the other server.")
	case active.Has(api.FindingCertificateExpired):
		return answerPartly("with a warning", unknownSince,
			"Users are "+on+", which has an invalid certificate. Mail clients may reject it.")
	}

	text := "Mail clients connect through " + through + "."
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, " + on, Text: text}
}

// answerFailover says whether the users of a site would get their mail if the active server were lost now.
func (j *judgement) answerFailover(s *site) api.StatusAnswer {
	passive := s.find((*server).isPassive)
	if passive == nil {
		return answerNo(unknownSince, s.Name+" has no second server.")
	}

	// The first case that applies gives the answer. The rating cannot know about the members, which only the status asks.
	switch rating := s.ratings[passive.Copy]; {
	case !j.hasLeader():
		return answerNo(unknownSince, "Failover requires a quorum.")
	case passive.isLost():
		return answerNo(unknownSince, passive.Name+" is down.")
	case passive.copy.IsDead():
		return answerNo(unknownSince, "Dovecot on "+passive.Name+" "+faultOf(passive.copy)+".")
	case len(rating) > 0 && rating[0].HitsAll:
		return answerNo(unknownSince, rating.Describe(passive.Name))
	case s.Suspended != nil || passive.copy.Suspended != nil:
		return answerNo(unknownSince, "Automatic activation is suspended.")
	case j.Boundary.Tolerance == 0: // the active server would take its member with it
		return answerNo(unknownSince,
			"Mail would stop if a whole server failed, because the cluster cannot tolerate losing another member.")
	case passive.Silent:
		return answerUnknown(passive.Name + " is not reporting.")
	case rating.Grade() == failover.Impaired:
		return answerDegraded(unknownSince,
			rating.Describe(passive.Name)+" If the active server rebooted, users would have to wait for it.")
	case len(rating) > 0:
		return answerDegraded(unknownSince, rating.Describe(passive.Name))
	case s.isSyncSilent || passive.copy.Replication.Stale:
		return answerDegraded(unknownSince, "The mailboxes on "+passive.Name+" are far behind.")
	}

	text := fmt.Sprintf("%s would take over. Its mailboxes are %s behind, and mail from that period would be resubmitted.",
		passive.Name, formatSpan(passive.Behind.Std()))
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, to " + passive.Name, Text: text}
}

// findComparison returns the newest comparison of the servers' settings and users, or an empty one. Each server compares on its
// own schedule.
func (s *site) findComparison() (newest api.Comparison) {
	for _, srv := range s.servers {
		if srv.Comparison != nil && srv.Comparison.At > newest.At {
			newest = *srv.Comparison
		}
	}
	return newest
}

// failoverNews is how long the headline of a healthy boundary still mentions a failover.
const failoverNews = 24 * time.Hour

// describeFailovers returns the sentences with which a headline begins after a failover, or "".
func (j *judgement) describeFailovers() (text string) {
	for _, s := range j.sites {
		active := s.find((*server).isActive)
		isActiveKnown := active != nil && j.hasLeader() // without a leader, the state may be old
		if !s.isFailedOver || !isActiveKnown {
			continue
		}

		isRecent := j.now.Sub(s.Since) < failoverNews
		if isRecent || len(j.problems) > 0 {
			text += "Users are on " + active.Name + " after a failover. "
		}
	}
	return text
}

// listServers returns the servers of all sites for the status, with the conditions of their parts.
func (j *judgement) listServers() (all []api.Server) {
	for _, s := range j.sites {
		for _, srv := range s.servers {
			srv.setConditions()
			described := *srv.Server
			described.Findings = srv.causes
			all = append(all, described)
		}
	}
	return all
}
