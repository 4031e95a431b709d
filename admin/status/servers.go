package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file turns the findings of a site's servers into problems with remedies. One cause shows in many places: a stopped
// Dovecot fails the members' probes, both HAProxies, the lookup of users and the replication. So a finding is left out while
// another one explains it. It appears when that one is repaired, if it has a cause of its own.

// part is one of the parts of a server that the status shows side by side.
type part int

const (
	otherPart part = iota
	postfixPart
	proxyPart
	dovecotPart
	diskPart
)

// fault says what a kind of finding means.
type fault struct {
	text      string // follows the name of the server
	part      part
	condition api.Condition // of that part
	remedies  []remedy      // to be run on that server
}

func failing(short string) api.Condition  { return api.Condition{Value: api.ValueNo, Short: short} }
func doubtful(short string) api.Condition { return api.Condition{Value: api.ValueWarn, Short: short} }

var unknownCondition = api.Condition{Value: api.ValueNone, Short: "unknown"}

// These kinds stand for facts that are no findings of a report, so that they share the table of faults.
const (
	findingDovecotDown api.FindingKind = "dovecot-down"
	findingUsersFail   api.FindingKind = "users-fail"
)

// Commands of several remedies.
const (
	connectHost   = "mailraft host connect"
	reloadWatcher = "systemctl reload mailraft-host" // lets the service try everything at once
)

var (
	restartDovecot   = advise("Restart Dovecot", "systemctl restart dovecot")
	renewCertificate = advise("Renew the certificate, and then let the programs read it", "systemctl reload postfix dovecot mailraft-host")
	inspectDisk      = advise("See which disk it is, and make room", "df -h; df -i")

	repairUsers = []remedy{
		advise("Start the database with the users, such as MariaDB, and let Dovecot connect to it",
			"systemctl restart mariadb && doveadm reload"),
		advise("See why the users fail", "doveadm log errors"),
	}
)

var faults = map[api.FindingKind]fault{
	api.FindingPostfixDown: {
		text: "Postfix does not greet", part: postfixPart, condition: failing("does not greet"),
		remedies: []remedy{advise("Restart Postfix", "systemctl restart postfix")},
	},
	api.FindingPostfixDefers: {
		text: "Postfix accepts no mail", part: postfixPart, condition: failing("accepts no mail"),
		remedies: []remedy{advise("Find and repair the failed milter, table, key or disk", "journalctl -n 20 -p warning --facility mail")},
	},
	api.FindingPostfixBypass: {
		text: "Postfix no longer passes the mail for mailboxes to mailraft", part: postfixPart, condition: failing("passes mailraft by"),
		remedies: []remedy{advise("Connect Postfix again", connectHost).withEffect("Mail programs lose their connections once.")},
	},
	api.FindingPostfixBacklog: {
		text: "mail for mailboxes piles up in Postfix", part: postfixPart, condition: doubtful("has a backlog"),
		remedies: []remedy{advise("Let Postfix try again", "postqueue -f"), advise("See why the mail waits", "postqueue -p")},
	},
	api.FindingSpoolUncopied: {
		text: "the mail that waits in Postfix gets no copy on the other server", part: postfixPart, condition: doubtful("has no copies"),
		remedies: []remedy{advise("See why", "journalctl -n 20 -u mailraft-host"), advise("See which mail waits", "postqueue -p")},
	},
	api.FindingSpoolStranded: {
		text: "it has copies of mail that has waited in the Postfix of the other server",
		remedies: []remedy{advise("If that server will not return soon, send this mail", "mailraft host take-over").
			withEffect("That server does not send it again.")},
	},
	api.FindingProxyDown: {
		text: "HAProxy does not answer", part: proxyPart, condition: failing("does not answer"),
		remedies: []remedy{advise("Restart HAProxy", "systemctl restart mailraft-haproxy")},
	},
	api.FindingProxyMisleads: {
		text: "HAProxy does not lead to the active Dovecot", part: proxyPart, condition: failing("misleads users"),
		remedies: []remedy{advise("Connect HAProxy again", connectHost).withEffect("Mail programs lose their connections once.")},
	},
	api.FindingDovecotSettings: {
		text: "Dovecot lacks the settings of mailraft", part: dovecotPart, condition: failing("lacks our settings"),
		remedies: []remedy{advise("Add the settings again", connectHost).withEffect("Mail programs lose their connections once.")},
	},
	findingDovecotDown: {
		text: "Dovecot does not answer", part: dovecotPart, condition: failing("does not answer"),
		remedies: []remedy{restartDovecot},
	},
	findingUsersFail: {
		text: "Dovecot can serve no user", part: dovecotPart, condition: failing("serves no user"),
		remedies: repairUsers,
	},
	api.FindingUserList: {
		text: "Dovecot cannot list its users", part: dovecotPart, condition: failing("lists no users"),
		remedies: repairUsers,
	},
	api.FindingDovecotPort: {
		text: "Dovecot does not greet", part: dovecotPart, condition: failing("does not greet"),
		remedies: []remedy{restartDovecot, advise("If that does not help, see why", "doveadm log errors")},
	},
	api.FindingRehearsal: {
		text: "the rehearsal with Dovecot has failed", part: dovecotPart, condition: doubtful("fails the rehearsal"),
		remedies: []remedy{
			advise("Repair the cause, and then repeat the rehearsal", reloadWatcher),
			advise("Or write our scripts anew, which also rehearses", "mailraft dovecot setup"),
		},
	},
	api.FindingCertificateExpired:  {text: "a certificate is not valid", remedies: []remedy{renewCertificate}},
	api.FindingCertificateExpiring: {text: "a certificate expires soon", remedies: []remedy{renewCertificate}},
	api.FindingFirewallRestored: {
		text: "the firewall table of mailraft was missing in nftables",
		remedies: []remedy{advise("If this repeats, see when the table vanishes", "journalctl -u mailraft-host -g firewall").
			withEffect("This warning ends by itself.")},
	},
	api.FindingFirewallMissing: {
		text:     "the firewall table of mailraft is missing in nftables, so strangers can reach the inner ports",
		remedies: []remedy{advise("Write the table again, and load it", "mailraft host protect")},
	},
	api.FindingDiskLow: {
		text: "the disk with Dovecot's mailboxes is nearly full", part: diskPart, condition: doubtful("nearly full"),
		remedies: []remedy{inspectDisk},
	},
	api.FindingDiskUnusable: {
		text: "the disk with Dovecot's mailboxes stores nothing", part: diskPart, condition: failing("stores nothing"),
		remedies: []remedy{inspectDisk, advise("If it has room, look for errors of the disk", "journalctl -k -p warning")},
	},
	api.FindingUncompared: {
		text:     "its settings and users cannot be compared with the other server",
		remedies: []remedy{advise("See why", "mailraft host compare")},
	},
}

// faultOfKind returns the meaning of a finding. A newer version of the service may report kinds that this member does not know.
func faultOfKind(kind api.FindingKind) fault {
	if f, isKnown := faults[kind]; isKnown {
		return f
	}
	return fault{text: string(kind), remedies: []remedy{advise("Read the log of the service", "journalctl -u mailraft-host")}}
}

// judgeSites reports the problems of the servers. It must run before the other problems of the mail are added, because it
// names their cause.
func (j *judgement) judgeSites() {
	for _, s := range j.sites {
		for _, x := range s.servers {
			j.judgeSilence(x)
			for _, f := range x.causes {
				j.reportFinding(s, x, f)
			}
		}
		j.judgeSyncSilence(s)
		j.judgeDifferences(s)
	}
}

// judgeSilence reports a server that sends no reports, unless its member is down, which is a problem of its own.
func (j *judgement) judgeSilence(x *server) {
	key := x.Name + ": the service mailraft-host does not report"
	switch {
	case !x.Silent || x.isAway:
	case x.Reported == 0:
		j.warnAs(key, x.Name+": the service mailraft-host has never reported, so its Postfix, HAProxy and Dovecot are not watched",
			advise("Connect this server", connectHost).on(x.host))
	default:
		text := fmt.Sprintf("%s: the service mailraft-host has not reported for %s, so its Postfix, HAProxy and Dovecot are not watched",
			x.Name, j.formatAge(x.Reported))
		j.warnAs(key, text, advise("Restart the service", "systemctl restart mailraft-host").on(x.host))
	}
}

// judgeSyncSilence reports that the mailboxes are no longer copied. The passive copy would count as stale only after hours.
func (j *judgement) judgeSyncSilence(s *site) {
	if !s.isSyncSilent || j.explainsReplication(s.Database) {
		return
	}

	key := "database " + s.Name + ": the service mailraft-dovecot does not report"
	j.warnAs(key, fmt.Sprintf("%s; the mailboxes were last copied %s ago", key, j.formatAge(s.Reported)),
		advise("Restart the service, on the server that was set up with --peer", "systemctl restart mailraft-dovecot"),
		advise("If that does not help, read its log", "journalctl -u mailraft-dovecot"))
}

// listCauses returns the findings about a server that no other finding explains.
func (s *site) listCauses(x *server) []api.Finding {
	all := slices.Clone(x.Findings)
	switch {
	case x.copy.IsDead() && !storesNothing(x.copy):
		all = append(all, api.Finding{Kind: findingDovecotDown, Detail: x.copy.Health.Error})
	case x.Users == api.UsersFailed:
		all = append(all, api.Finding{Kind: findingUsersFail, Detail: x.UsersError})
	}
	return slices.DeleteFunc(all, func(f api.Finding) bool { return s.isExplained(x, f.Kind) })
}

// isExplained reports whether a finding about a server is the usual consequence of another fault.
func (s *site) isExplained(x *server, kind api.FindingKind) bool {
	lacksSettings := x.Has(api.FindingDovecotSettings)
	lacksDatabase := x.Users == api.UsersFailed || x.Has(api.FindingUserList) // Postfix usually needs the same one as Dovecot

	switch kind {
	case findingDovecotDown: // without our settings, Dovecot finds HAProxy on its ports, and does not start
		return x.isAway || lacksSettings
	case findingUsersFail:
		return lacksSettings || x.Has(api.FindingDiskUnusable)
	case api.FindingDovecotPort, api.FindingUserList:
		return lacksSettings || x.servesNobody()
	case api.FindingRehearsal:
		return x.stopsReplication()
	case api.FindingProxyDown, api.FindingProxyMisleads:
		active := s.find((*server).isActive)
		return active != nil && (active.servesNobody() || active.Has(api.FindingDovecotPort, api.FindingDovecotSettings))
	case api.FindingPostfixDefers:
		return lacksDatabase || x.Has(api.FindingPostfixDown, api.FindingDiskUnusable)
	case api.FindingPostfixBacklog:
		return lacksDatabase || x.Has(api.FindingPostfixDown, api.FindingPostfixDefers, api.FindingPostfixBypass)
	case api.FindingSpoolUncopied:
		return s.find(func(y *server) bool { return y.Silent }) != nil
	case api.FindingUncompared: // if both servers report it, the first one stands for both
		isUnable := func(y *server) bool { return y.Silent || y.stopsReplication() }
		return s.find(isUnable) != nil || s.find(func(y *server) bool { return y.Has(kind) }) != x
	}
	return false
}

// stopsReplication reports whether a known fault of the server keeps its mailboxes from being copied.
func (s *server) stopsReplication() bool {
	return s.servesNobody() || s.Has(api.FindingDovecotSettings, api.FindingUserList, api.FindingDiskUnusable)
}

// explainsReplication reports whether a fault of a server is the reason why a database is not replicated.
func (j *judgement) explainsReplication(d *api.Database) bool {
	return slices.ContainsFunc(d.Copies, func(c api.DatabaseCopy) bool {
		x := j.findServer(d, c.Name)
		return x != nil && x.stopsReplication()
	})
}

// explainsDelivery reports whether a fault of the active server is the reason why a database stores no mail.
func (j *judgement) explainsDelivery(d *api.Database) bool {
	x := j.findServer(d, d.Active)
	return x != nil && (x.servesNobody() || x.Has(api.FindingDiskUnusable))
}

// reportFinding adds the problem for a finding about the server x.
func (j *judgement) reportFinding(s *site, x *server, f api.Finding) {
	meaning := faultOfKind(f.Kind)
	key := x.Name + ": " + meaning.text
	p := problem{key: key, text: key + mail.Prefix(": ", f.Detail), headline: sentence(key)}
	for _, r := range meaning.remedies {
		p.remedies = append(p.remedies, r.on(x.host))
	}

	switch f.Kind {
	case api.FindingPostfixDown, api.FindingPostfixDefers:
		p.accepted = no(unknownSince, "Postfix accepts mail on no server. "+sendersRetry)
		if others := s.listNames((*server).mayAcceptMail); len(others) > 0 {
			p.accepted = yesBut("not on "+x.Name, unknownSince, "Senders must try "+english.WordSeries(others, "or")+".")
		}
		p.critical = p.accepted.Value == api.ValueNo

	case api.FindingPostfixBypass:
		p.critical = true
		p.protected = no(unknownSince, "The mail that "+x.Name+" receives is stored on one disk, and a failover would not send it again.")
		if !x.Active {
			p.delivered = yesBut("not from "+x.Name, unknownSince, "The mail that "+x.Name+" receives is stored where no user looks.")
		}

	case api.FindingPostfixBacklog:
		p.delivered = yesBut("", unknownSince, "Mail waits in Postfix on "+x.Name+".")

	case api.FindingSpoolUncopied:
		p.protected = yesBut("not in Postfix", unknownSince, "Mail that waits in Postfix on "+x.Name+" can be lost with its disk.")

	case api.FindingSpoolStranded:
		p.delivered = yesBut("", unknownSince, "The mail that has waited in the other Postfix is kept on "+x.Name+", and is not sent yet.")

	case api.FindingProxyDown, api.FindingProxyMisleads:
		p.readable = j.answerReadable(s)
		p.critical = p.readable.Value == api.ValueNo

	case api.FindingDovecotPort, api.FindingUserList, api.FindingCertificateExpired:
		if x.Active {
			p.readable, p.critical = j.answerReadable(s), true
		}

	case findingDovecotDown, findingUsersFail, api.FindingDovecotSettings, api.FindingDiskUnusable:
		if x.Active {
			j.addEffectOnUsers(&p, s)
		}
	}
	j.add(p)
}

// addEffectOnUsers completes a problem of the active Dovecot, which stops the mail of all users or endangers it.
func (j *judgement) addEffectOnUsers(p *problem, s *site) {
	p.readable, p.critical = j.answerReadable(s), true
	if j.explainsDelivery(s.Database) {
		p.stopped, p.since = []string{s.Name}, p.readable.Since
	}

	canServe := func(x *server) bool { return x.isPassive() && x.Behind != nil && !x.Silent && !x.stopsReplication() }
	if other := s.find(canServe); other != nil && len(p.stopped) > 0 {
		label := "If no failover follows, move the users to " + other.Name
		activate := advise(label, "mailraft database activate", s.Name, "--copy", other.Copy, "--force")
		p.remedies = append(p.remedies, activate.withEffect("Mail that this server lacks is sent again."))
	}
}

// judgeDifferences reports that the servers are not equal. A server that has lost our settings differs for that reason.
func (j *judgement) judgeDifferences(s *site) {
	c := s.findComparison()
	lacksSettings := func(x *server) bool { return x.Has(api.FindingPostfixBypass, api.FindingDovecotSettings) }
	if c.Count == 0 || s.find(lacksSettings) != nil {
		return
	}

	first := strings.Join(c.First, ", ")
	if more := c.Count - len(c.First); more > 0 {
		first += fmt.Sprintf(", and %d more", more)
	}
	key := "the servers " + english.WordSeries(s.listNames(func(*server) bool { return true }), "and") + " differ"
	j.add(problem{
		key:      key,
		text:     key + ": " + first,
		headline: sentence(key),
		remedies: []remedy{advise("See all differences, on either server", "mailraft host compare").
			withEffect("Make the servers equal, or accept a difference with --accept NAME.")},
	})
}

// judgeReadiness makes sure that a site is not healthy while a failover would not work, even if nothing is broken.
func (j *judgement) judgeReadiness(failover api.StatusAnswer) {
	if failover.Value == "" || failover.Value == api.ValueOK || len(j.problems) > 0 {
		return
	}

	fault := "a failover may not work"
	if failover.Value == api.ValueNo {
		fault = "a failover would not work"
	}
	j.add(problem{
		key:      fault,
		text:     fault + ": " + failover.Text,
		headline: "Mail flows, but " + fault + ".",
		remedies: []remedy{
			advise("See whether a member is drained", "mailraft boundary members"),
			advise("See the copies of the database", "mailraft database list"),
		},
	})
}

// setConditions judges the parts of a server by its findings.
func (s *server) setConditions() {
	usual := api.Condition{Value: api.ValueOK, Short: "works"}
	switch {
	case s.isLost():
		usual = failing("is down")
	case s.Silent:
		usual = unknownCondition
	}
	s.Postfix, s.Proxy, s.Dovecot, s.Disk = usual, usual, usual, usual

	if !s.Silent && !s.HasPostfix {
		s.Postfix = api.Condition{Value: api.ValueNone, Short: "not used"}
	}
	if s.DiskTotal == 0 {
		s.Disk = unknownCondition
	} else {
		s.Disk.Short = "has room"
	}

	conditions := map[part]*api.Condition{postfixPart: &s.Postfix, proxyPart: &s.Proxy, dovecotPart: &s.Dovecot, diskPart: &s.Disk}
	for _, f := range s.causes {
		meaning := faultOfKind(f.Kind)
		if c := conditions[meaning.part]; c != nil && c.Value != api.ValueNo {
			*c = meaning.condition
		}
	}

	// A part that suffers from another fault is not known to work.
	for _, f := range s.Findings {
		if c := conditions[faultOfKind(f.Kind).part]; c != nil && c.Value == api.ValueOK {
			*c = unknownCondition
		}
	}
	if s.servesNobody() && s.Dovecot.Value == api.ValueOK {
		s.Dovecot = failing("stores nothing") // the other reasons are findings
	}
}
