package status

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"

	"github.com/dustin/go-humanize/english"
)

// A site is a database whose copies are on servers that report about their own programs: Postfix, HAProxy and Dovecot.
// There the members alone cannot tell whether users get their mail. This file joins these reports with what the members know,
// and answers two more questions: can users read their mail, and would a failover work? servers.go lists the problems.

const (
	// silenceMax is how long a server may send no report. It sends one every ten seconds.
	silenceMax = 90 * time.Second
	// syncSilenceMax is the same for the service that copies the mailboxes. Its first round after a boot can take minutes.
	syncSilenceMax = 10 * time.Minute
)

// site is a database with its servers.
type site struct {
	*api.Database
	servers      []*server
	isFailedOver bool // its present activation was automatic
	isSyncSilent bool // the service that copies its mailboxes has stopped reporting
}

// server is one server of a site, with what the members know about it.
type server struct {
	*api.Server // gets the conditions
	copy        api.DatabaseCopy
	host        string // on which its remedies are run
	isAway      bool   // its member does not answer, so the server cannot report
	// causes are the findings that no other finding explains. They replace the reported ones in the status.
	causes []api.Finding
}

// siteRecords is what the state has about a site.
type siteRecords struct {
	servers      []tables.ServerRecord
	isFailedOver bool
}

// findSiteRecords returns the records of all sites, by the names of their databases.
func findSiteRecords(v *tables.View) map[string]siteRecords {
	found := map[string]siteRecords{}
	for d := range v.Databases() {
		if servers := v.Servers(d.Name); len(servers) > 0 {
			found[d.Name] = siteRecords{servers: servers, isFailedOver: slices.Contains(d.Failovers, d.Since)}
		}
	}
	return found
}

// describeSites returns the sites of the boundary. A copy without a report counts as a server if it is one of two.
func (j *judgement) describeSites() (sites []*site) {
	for i := range j.Databases {
		d := &j.Databases[i]
		records, isSite := j.siteRecords[d.Name]
		if !isSite {
			continue
		}

		s := &site{Database: d, isFailedOver: records.isFailedOver}
		s.isSyncSilent = len(d.Copies) > 1 && d.Reported != 0 && j.now.Sub(d.Reported) > syncSilenceMax
		for _, c := range d.Copies {
			k := slices.IndexFunc(records.servers, func(r tables.ServerRecord) bool { return r.Copy == c.Name })
			if k >= 0 {
				s.servers = append(s.servers, j.describeServer(d, c, records.servers[k]))
			} else if len(d.Copies) == 2 {
				s.servers = append(s.servers, j.describeServer(d, c, tables.ServerRecord{}))
			}
		}

		for _, x := range s.servers {
			x.causes = s.listCauses(x)
		}
		sites = append(sites, s)
	}
	return sites
}

// describeServer returns the server of a copy. It leaves out a report that is too old to prove anything.
func (j *judgement) describeServer(d *api.Database, c api.DatabaseCopy, r tables.ServerRecord) *server {
	s := &server{copy: c, host: serverOf(c)}
	s.Server = &api.Server{Name: serverOf(c), Database: d.Name, Copy: c.Name, Active: c.Name == d.Active, Reported: r.Reported}
	if i := slices.IndexFunc(j.Members, func(m api.MemberInfo) bool { return m.ID == r.Member }); i >= 0 {
		m := &j.Members[i]
		s.Name, s.host = m.Name, hostOf(m)
		s.isAway = m.State == api.MemberDown || m.UnreachableFor != 0
	}

	s.Silent = s.isAway || j.Member.Leader == 0 || j.now.Sub(r.Reported) > silenceMax
	if s.Silent {
		s.HasPostfix = r.Report.HasPostfix
	} else {
		s.ServerReport = r.Report
	}

	if r := c.Replication; r != nil && !r.Unfilled {
		s.Behind = &r.Behind
	}
	return s
}

// findServer returns the server of a copy, or nil if the copy does not belong to a site.
func (j *judgement) findServer(d *api.Database, copy string) *server {
	for _, s := range j.sites {
		if s.Name == d.Name {
			return s.find(func(x *server) bool { return x.Copy == copy })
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
	for _, x := range s.servers {
		if matches(x) {
			names = append(names, x.Name)
		}
	}
	return names
}

func (s *server) isActive() bool  { return s.Active }
func (s *server) isPassive() bool { return !s.Active }

// isLost reports whether the whole host seems to be down.
func (s *server) isLost() bool { return s.isAway && s.copy.IsDead() }

// servesNobody reports whether the server's Dovecot is of no use to any user.
func (s *server) servesNobody() bool { return s.copy.IsDead() || s.Users == api.UsersFailed }

// mayAcceptMail reports whether nothing is known against the server's Postfix.
func (s *server) mayAcceptMail() bool { return !s.isLost() && !s.refusesMail() }

func (s *server) refusesMail() bool { return s.Has(api.FindingPostfixDown, api.FindingPostfixDefers) }

// mayLeadUsers reports whether nothing is known against the server's HAProxy.
func (s *server) mayLeadUsers() bool {
	isOfProxy := func(f api.Finding) bool { return faultOfKind(f.Kind).part == proxyPart }
	return !s.isLost() && !slices.ContainsFunc(s.causes, isOfProxy)
}

// answerForSites sets the two answers that only sites have. With several sites, the worst answer counts.
func (j *judgement) answerForSites(a *api.Answers) {
	for _, s := range j.sites {
		worsen(&a.Readable, j.answerReadable(s))
		worsen(&a.Failover, j.answerFailover(s))
	}
}

// answerReadable says whether the users of a site can read their mail, and on which server.
func (j *judgement) answerReadable(s *site) api.StatusAnswer {
	active := s.find((*server).isActive)
	if active == nil {
		return unknown(fmt.Sprintf("Copy %s is active, and its server does not report.", s.Active))
	}
	on := "on " + active.Name
	ways := s.listNames((*server).mayLeadUsers)
	through := english.WordSeries(ways, "and")

	switch {
	case j.Member.Leader == 0:
		return unknown("Without a quorum, the servers cannot report. Users were last " + on + ".")
	case active.copy.IsDead() && !storesNothing(active.copy):
		return no(active.copy.Health.Since, "Dovecot "+on+" does not answer.")
	case active.Users == api.UsersFailed:
		return no(unknownSince, "Dovecot "+on+" can serve no user.")
	case active.Has(api.FindingDovecotPort):
		return yesBut("not on all ports", unknownSince, "Dovecot "+on+" does not answer on some or all of its ports.")
	case len(ways) == 0:
		return no(unknownSince, "No server leads mail programs to Dovecot "+on+".")
	case active.Silent:
		return unknown("Users are " + on + ", which does not report.")
	case active.Has(api.FindingUserList):
		return yesBut("perhaps not all", unknownSince, "Dovecot "+on+" cannot list its users, and may serve only those in its cache.")
	case len(ways) < len(s.servers):
		return yesBut("only through "+through, unknownSince, "Users are "+on+". Mail programs that connect to the other server fail.")
	case active.Has(api.FindingCertificateExpired):
		return yesBut("with a warning", unknownSince, "Users are "+on+", where a certificate is not valid. Mail programs may refuse it.")
	}

	text := "Mail programs reach this Dovecot through " + through + "."
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, " + on, Text: text}
}

// answerFailover says whether the users of a site would get their mail if the active server were lost now.
func (j *judgement) answerFailover(s *site) api.StatusAnswer {
	passive := s.find((*server).isPassive)
	if passive == nil {
		return no(unknownSince, s.Name+" has no second server.")
	}
	if obstacle := j.findFailoverObstacle(s, passive); obstacle != "" {
		return no(unknownSince, obstacle)
	}
	if passive.Silent {
		return unknown(passive.Name + " does not report.")
	}
	if weakness := findFailoverWeakness(s, passive); weakness != "" {
		return yesBut("", unknownSince, weakness)
	}

	text := fmt.Sprintf("%s would take over. Its mailboxes are %s behind, and the mail of that time would be sent again.",
		passive.Name, formatSpan(passive.Behind.Std()))
	return api.StatusAnswer{Value: api.ValueOK, Short: "Yes, to " + passive.Name, Text: text}
}

// findFailoverObstacle returns a sentence about why the passive server could not take over alone, or "".
func (j *judgement) findFailoverObstacle(s *site, passive *server) string {
	on := " on " + passive.Name
	switch {
	case j.Member.Leader == 0:
		return "A failover needs a quorum."
	case passive.isLost():
		return passive.Name + " is down."
	case passive.copy.IsDead():
		return "Dovecot" + on + " " + faultOf(passive.copy) + "."
	case passive.Users == api.UsersFailed:
		return "Dovecot" + on + " can serve no user."
	case passive.Has(api.FindingUserList):
		return "Dovecot" + on + " cannot list its users."
	case passive.Behind == nil:
		return "The mailboxes" + on + " are not filled yet."
	case s.Suspended != nil || passive.copy.Suspended != nil:
		return "Automatic activation is suspended."
	case j.Boundary.Tolerance == 0:
		return "Mail would stop if a whole server failed, because no further member may fail."
	case passive.Has(api.FindingDovecotPort):
		return "Dovecot" + on + " does not answer on all its ports."
	case passive.Has(api.FindingDovecotSettings):
		return "Dovecot" + on + " lacks the settings of mailraft."
	case passive.Has(api.FindingCertificateExpired):
		return "A certificate" + on + " is not valid."
	case passive.Has(api.FindingDiskUnusable):
		return "The disk with the mailboxes" + on + " stores nothing."
	case !passive.mayLeadUsers():
		return "Mail programs would not get through HAProxy" + on + "."
	case passive.refusesMail():
		return "Postfix" + on + " would accept no mail."
	}
	return ""
}

// findFailoverWeakness returns a sentence about what some users may lack after a failover, or "".
func findFailoverWeakness(s *site, passive *server) string {
	r := passive.copy.Replication
	isUncompared := func(x *server) bool { return x.Has(api.FindingUncompared) }
	switch {
	case s.isSyncSilent, r.Stale, r.Failures > 0, r.NeedsRepair():
		return "Some or all mailboxes on " + passive.Name + " are not being copied, so users would lack their latest changes."
	case passive.Has(api.FindingRehearsal):
		return "The rehearsal on " + passive.Name + " has failed, so users may get mail twice."
	case passive.Has(api.FindingPostfixBypass):
		return "Postfix on " + passive.Name + " passes mailraft by."
	case passive.Has(api.FindingDiskLow):
		return "The disk with the mailboxes on " + passive.Name + " is nearly full."
	case s.findComparison().Count > 0:
		return "The servers differ, so some users may get other results."
	case s.find(isUncompared) != nil:
		return "It is not known whether the servers are equal."
	}
	return ""
}

// findComparison returns the newest comparison of the servers, or an empty one. Both servers compare, at different times.
func (s *site) findComparison() (newest api.Comparison) {
	for _, x := range s.servers {
		if x.Comparison != nil && x.Comparison.At > newest.At {
			newest = *x.Comparison
		}
	}
	return newest
}

// unknown returns the answer to a question that the boundary cannot answer now.
func unknown(text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNone, Short: "Unknown", Text: text}
}

// failoverNews is how long the headline of a healthy boundary still mentions a failover.
const failoverNews = 24 * time.Hour

// describeFailovers returns the sentences with which a headline begins after a failover, or "".
func (j *judgement) describeFailovers() (text string) {
	for _, s := range j.sites {
		active := s.find((*server).isActive)
		isNews := j.now.Sub(s.Since) < failoverNews || len(j.problems) > 0
		if s.isFailedOver && isNews && active != nil && j.Member.Leader != 0 {
			text += "Users are on " + active.Name + " after a failover. "
		}
	}
	return text
}

// listServers returns the servers of all sites for the status, with the conditions of their parts.
func (j *judgement) listServers() (all []api.Server) {
	for _, s := range j.sites {
		for _, x := range s.servers {
			x.setConditions()
			described := *x.Server
			described.Findings = x.causes
			all = append(all, described)
		}
	}
	return all
}
