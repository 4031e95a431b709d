package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// A site has two servers, each with Postfix, HAProxy, Dovecot and a member of the boundary. The Dovecot of the active server has
// the users, and both HAProxies lead mail programs to it. The service mailraft-host on each server tests these programs, and
// reports each fault as a finding. This file turns the findings into problems of the status, with remedies (see judge.go).
//
// One fault shows in many places. A stopped Dovecot fails the members' probes, both HAProxies, the lookup of users and the
// replication. The administrator should see only the cause, so a finding is left out while another finding explains it.
// If it has a cause of its own, it appears when the other fault is repaired.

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
	text      string        // follows the name of the server
	part      part          // that has the fault
	condition api.Condition // the status shows it for that part
	remedies  []remedy      // to be run on that server
}

func failing(short string) api.Condition  { return api.Condition{Value: api.ValueNo, Short: short} }
func doubtful(short string) api.Condition { return api.Condition{Value: api.ValueWarn, Short: short} }

var unknownCondition = api.Condition{Value: api.ValueNone, Short: "unknown"}

// No server reports these two kinds. listCauses derives them from other facts, so that they can share the table of faults.
const (
	findingDovecotDown api.FindingKind = "dovecot-down"
	findingUsersFail   api.FindingKind = "users-fail"
)

// Commands of several remedies.
const (
	connectHost   = "mailraft host connect"
	reloadWatcher = "systemctl reload mailraft-host" // lets the service try everything at once
	showWarnings  = "journalctl -n 20 -p warning --facility mail"
)

var (
	restartDovecot   = advise("Restart Dovecot", "systemctl restart dovecot")
	renewCertificate = advise("Renew the certificate, then reload the services", "systemctl reload postfix dovecot mailraft-host")
	inspectDisk      = advise("Find the affected disk and free up space", "df -h; df -i")

	repairUsers = []remedy{
		advise("Start the user database, such as MariaDB, and reload Dovecot",
			"systemctl restart mariadb && doveadm reload"),
		advise("Check Dovecot's error log", "doveadm log errors"),
	}
)

// faults has the meaning of each kind of finding.
var faults = map[api.FindingKind]fault{
	api.FindingPostfixDown: {
		text: "Postfix is not responding", part: postfixPart, condition: failing("not responding"),
		remedies: []remedy{advise("Restart Postfix", "systemctl restart postfix"), advise("If it fails again, see why", showWarnings)},
	},
	api.FindingPostfixDefers: {
		text: "Postfix is not accepting mail", part: postfixPart, condition: failing("refusing mail"),
		remedies: []remedy{advise("Find and fix the failing milter, table, key, SASL socket or disk", showWarnings)},
	},
	api.FindingPostfixBypass: {
		text: "Postfix is bypassing mailraft for mailbox delivery", part: postfixPart, condition: failing("bypassing mailraft"),
		remedies: []remedy{advise("Reconnect Postfix", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingPostfixFallback: {
		text: "Postfix uses this server as its own fallback", part: postfixPart, condition: doubtful("no fallback"),
		remedies: []remedy{advise("Check myhostname, then fix the transport", connectHost).
			withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingPostfixBacklog: {
		text: "mailbox deliveries are piling up in Postfix", part: postfixPart, condition: doubtful("backlogged"),
		remedies: []remedy{advise("Flush the Postfix queue", "postqueue -f"), advise("See why the mail is queued", "postqueue -p")},
	},
	api.FindingSpoolUncopied: {
		text: "the Postfix queue is not being mirrored to the other server", part: postfixPart, condition: doubtful("not mirrored"),
		remedies: []remedy{advise("See why", "journalctl -n 20 -u mailraft-host"), advise("List the queued mail", "postqueue -p")},
	},
	api.FindingSpoolStranded: {
		text: "mail mirrored from the other server's Postfix queue is waiting for takeover",
		remedies: []remedy{advise("If that server will not be back soon, take over its queue", "mailraft host takeover-queue").
			withEffect("That server will not send this mail again.")},
	},
	api.FindingSpoolCloned: {
		text: "a clone of the other server may be running, so its Postfix queue was not taken over again",
		remedies: []remedy{advise("Power off any clone first, then send the mirrored mail",
			"mailraft host takeover-queue --confirm send-stale").
			withEffect(`Some recipients may get duplicates. See "Stop a clone of a member" in docs/operations/disaster-recovery.md.`)},
	},
	api.FindingProxyDown: {
		text: "HAProxy is not responding", part: proxyPart, condition: failing("not responding"),
		remedies: []remedy{advise("Restart HAProxy", "systemctl restart mailraft-haproxy")},
	},
	api.FindingProxyMisleads: {
		text: "HAProxy is not routing to the active Dovecot", part: proxyPart, condition: failing("misrouting"),
		remedies: []remedy{advise("Reconnect HAProxy", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingDovecotSettings: {
		text: "Dovecot is missing mailraft's settings", part: dovecotPart, condition: failing("settings missing"),
		remedies: []remedy{advise("Restore the settings", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	findingDovecotDown: {
		text: "Dovecot is not responding", part: dovecotPart, condition: failing("not responding"),
		remedies: []remedy{restartDovecot},
	},
	findingUsersFail: {
		text: "Dovecot cannot serve any users", part: dovecotPart, condition: failing("cannot serve users"),
		remedies: repairUsers,
	},
	api.FindingUserList: {
		text: "Dovecot cannot list its users", part: dovecotPart, condition: failing("cannot list users"),
		remedies: repairUsers,
	},
	api.FindingLookupSlow: {
		text: "Dovecot user lookups are too slow", part: dovecotPart, condition: doubtful("slow"),
		remedies: []remedy{advise("Check for a brute-force attack or a hung user database", "journalctl -n 50 -u dovecot")},
	},
	api.FindingDovecotPort: {
		text: "Dovecot is not sending a greeting", part: dovecotPart, condition: failing("no greeting"),
		remedies: []remedy{restartDovecot, advise("If that does not help, check the log", "doveadm log errors")},
	},
	api.FindingUserReplication: {
		text: "MariaDB is not replicating, so users and passwords may be stale",
		remedies: []remedy{
			advise("See why", `mariadb -e 'show all slaves status\G'`),
			advise("Fix the cause, then restart replication", "mariadb -e 'stop all slaves; start all slaves'"),
		},
	},
	api.FindingRehearsal: {
		text: "the Dovecot self-test failed", part: dovecotPart, condition: doubtful("self-test failed"),
		remedies: []remedy{
			advise("Fix the cause, then rerun the self-test", reloadWatcher),
			advise("Or regenerate mailraft's Dovecot configuration, which also reruns the self-test", "mailraft dovecot setup"),
		},
	},
	api.FindingIMAPBroken: {
		text: "the IMAP self-test failed", part: dovecotPart, condition: failing("cannot start IMAP"),
		remedies: []remedy{advise("Fix the configuration or install the missing plugin, then test again",
			"systemctl reload dovecot mailraft-host")},
	},
	api.FindingCertificateExpired:  {text: "a certificate is not valid", remedies: []remedy{renewCertificate}},
	api.FindingCertificateExpiring: {text: "a certificate expires soon", remedies: []remedy{renewCertificate}},
	api.FindingFirewallRestored: {
		text: "mailraft's nftables table was missing",
		remedies: []remedy{advise("If this happens again, check when the table disappeared", "journalctl -u mailraft-host -g firewall").
			withEffect("This warning will clear automatically.")},
	},
	api.FindingFirewallMissing: {
		text:     "mailraft's nftables table is missing; internal ports are exposed",
		remedies: []remedy{advise("Regenerate and load the table", "mailraft host firewall")},
	},
	api.FindingDiskLow: {
		text: "the Dovecot mail disk is nearly full", part: diskPart, condition: doubtful("nearly full"),
		remedies: []remedy{inspectDisk},
	},
	api.FindingDiskUnusable: {
		text: "cannot write to the Dovecot mail disk", part: diskPart, condition: failing("cannot write"),
		remedies: []remedy{inspectDisk, advise("If it has free space, check for disk errors", "journalctl -k -p warning")},
	},
	api.FindingDiskMissing: {
		text: "a Dovecot mail disk is missing", part: diskPart, condition: failing("missing"),
		remedies: []remedy{
			advise("Mount the disk", "mount -a && systemctl restart dovecot").
				withEffect("Mail delivered to this server in the meantime will be resubmitted."),
			advise("Only if the disk is permanently gone, make mailraft forget it", "rm $(doveconf -h state_dir)/mailraft/disks.json"),
		},
	},
	api.FindingStateDisk: {text: "the replication state cannot be saved", remedies: []remedy{inspectDisk}},
	api.FindingPermissions: {
		text:     "Dovecot's files have unsafe permissions",
		remedies: []remedy{advise("Show the command that fixes them", "mailraft dovecot setup --dry-run")},
	},
	api.FindingOutdated: {
		text:     "files or running programs are out of date",
		remedies: []remedy{advise("Update them", "mailraft host reconfigure").withEffect("Mail clients may be disconnected once.")},
	},
	api.FindingFilesDiffer: {
		text: "configuration files differ from the other server's",
		remedies: []remedy{advise("List the files", "mailraft host compare").
			withEffect(`Then run "mailraft host pull-config" on whichever server is out of date.`)},
	},
	api.FindingFilesUncompared: {
		text:     "configuration files cannot be compared with the other server's",
		remedies: []remedy{advise("See why", "mailraft host compare")},
	},
	api.FindingUncompared: {
		text:     "settings and users cannot be compared with the other server's",
		remedies: []remedy{advise("See why", "mailraft host compare")},
	},
}

// faultOfKind returns the meaning of a finding. A newer version of the service may report kinds that this member does not know.
func faultOfKind(kind api.FindingKind) fault {
	if f, isKnown := faults[kind]; isKnown {
		return f
	}
	return fault{text: string(kind), remedies: []remedy{advise("Check the service's log", "journalctl -u mailraft-host")}}
}

// judgeSites reports the problems of the servers. It must run before the other problems of the mail are added, because it
// names their cause.
func (j *judgement) judgeSites() {
	for _, s := range j.sites {
		j.judgeRebootWait(s)
		j.judgeRevert(s)
		for _, srv := range s.servers {
			j.judgeSilence(s, srv)
			for _, f := range srv.causes {
				j.reportFinding(s, srv, f)
			}
		}
		j.judgeSyncSilence(s)
		j.judgeDifferences(s)
		j.judgeFailback(s)
	}
}

// judgeSilence reports a server that sends no reports.
func (j *judgement) judgeSilence(s *site, srv *server) {
	key := srv.Name + ": mailraft-host is not reporting"
	switch {
	case !srv.Silent:
		// The server reports.
	case srv.isMemberAway:
		// The service reports through the member on its host, and that member is down, which is a problem of its own.
	case srv.Reported == 0 && j.now.Sub(s.Since) <= failover.ServerSilenceMax:
		// "host connect" has just added the database, and the service first completes its checks.
		j.warnWithKey(key, srv.Name+": mailraft-host has not sent its first report yet",
			advise("Check again in a minute", "mailraft status"))
	case srv.Reported == 0:
		j.warnWithKey(key, srv.Name+": mailraft-host has never reported, so Postfix, HAProxy and Dovecot are not being monitored",
			advise("Connect this server", connectHost).on(srv.host))
	default:
		text := fmt.Sprintf("%s: mailraft-host has not reported for %s, so Postfix, HAProxy and Dovecot are not being monitored",
			srv.Name, j.formatAge(srv.Reported))
		j.warnWithKey(key, text, advise("Restart the service", "systemctl restart mailraft-host").on(srv.host))
	}
}

// judgeSyncSilence reports that the service that copies the mailboxes has stopped reporting. Without this check, the status
// would notice only after hours, when the passive server is far behind.
func (j *judgement) judgeSyncSilence(s *site) {
	if !s.isSyncSilent || j.serverFaultStopsReplication(s.Database) {
		return
	}

	key := "database " + s.Name + ": the replication service is not reporting"
	j.warnWithKey(key, fmt.Sprintf("%s; mailboxes were last synced %s ago", key, j.formatAge(s.Reported)),
		advise("Restart the service on both servers", "systemctl restart mailraft-host"),
		advise("If that does not help, check its log", "journalctl -u mailraft-host"))
}

// listCauses returns the findings about a server that no other finding explains.
func (s *site) listCauses(srv *server) []api.Finding {
	all := slices.Clone(srv.Findings)
	switch {
	case doesNotAnswer(srv.copy):
		all = append(all, api.Finding{Kind: findingDovecotDown, Detail: srv.copy.Health.Error})
	case srv.Users == api.UsersFailed:
		all = append(all, api.Finding{Kind: findingUsersFail, Detail: srv.UsersError})
	}

	return slices.DeleteFunc(all, func(f api.Finding) bool { return s.isExplained(srv, f.Kind) })
}

// isExplained reports whether a finding about a server is the usual consequence of another fault.
func (s *site) isExplained(srv *server, kind api.FindingKind) bool {
	lacksSettings := srv.Has(api.FindingDovecotSettings)
	// Postfix usually looks up its users in the same database as Dovecot.
	lacksUserDatabase := srv.Users == api.UsersFailed || srv.Has(api.FindingUserList)

	switch kind {
	case findingDovecotDown:
		// Either the whole host is down, or Dovecot lacks our settings. It then finds HAProxy on its ports, and does not start.
		return srv.isMemberAway || lacksSettings

	case findingUsersFail:
		return lacksSettings || srv.Has(api.FindingDiskUnusable, api.FindingDiskMissing)

	case api.FindingDovecotPort, api.FindingUserList:
		return lacksSettings || srv.servesNoUser()

	case api.FindingOutdated:
		// A renewal needs working settings. The command that adds them, as after an upgrade of Dovecot, also renews all files.
		return lacksSettings

	case api.FindingRehearsal, api.FindingIMAPBroken:
		// The rehearsal tries Dovecot's settings with a temporary mailbox, so it needs a working Dovecot, as the replication does.
		return srv.stopsReplication()

	case api.FindingProxyDown, api.FindingProxyMisleads:
		// HAProxy is tested by connecting through it to the active Dovecot.
		active := s.find((*server).isActive)
		if active == nil {
			return false
		}
		return active.servesNoUser() || active.Has(api.FindingDovecotPort, api.FindingDovecotSettings)

	case api.FindingPostfixDefers:
		return lacksUserDatabase || srv.Has(api.FindingPostfixDown, api.FindingDiskUnusable)

	case api.FindingPostfixBacklog:
		return lacksUserDatabase || srv.Has(api.FindingPostfixDown, api.FindingPostfixDefers, api.FindingPostfixBypass)

	case api.FindingSpoolUncopied:
		// The copies of Postfix's queue go to the other server, which may be down.
		return s.find(func(other *server) bool { return other.Silent }) != nil

	case api.FindingFilesDiffer, api.FindingFilesUncompared:
		// Both servers report the same thing, and it can't be fixed until they can reach each other.
		isUnreachable := func(other *server) bool { return other.Silent || other.Has(api.FindingUncompared) }
		return s.find(isUnreachable) != nil || s.find(func(other *server) bool { return other.Has(kind) }) != srv

	case api.FindingUncompared:
		// A comparison needs both servers. If both report that it fails, only the finding of the first server is shown.
		cannotCompare := func(other *server) bool { return other.Silent || other.stopsReplication() }
		first := s.find(func(other *server) bool { return other.Has(kind) })
		return s.find(cannotCompare) != nil || first != srv
	}
	return false
}

// stopsReplication reports whether a known fault of the server keeps its mailboxes from being copied.
func (srv *server) stopsReplication() bool {
	lacksUsers := srv.servesNoUser() || srv.Has(api.FindingUserList, api.FindingLookupSlow)
	hasLostService := srv.Silent && srv.Reported != 0 && !srv.isMemberAway
	return lacksUsers || hasLostService || srv.Has(api.FindingDovecotSettings, api.FindingDiskUnusable, api.FindingDiskMissing)
}

// serverFaultStopsReplication reports whether a fault of a server is the reason why a database is not replicated.
func (j *judgement) serverFaultStopsReplication(d *api.Database) bool {
	return slices.ContainsFunc(d.Copies, func(c api.DatabaseCopy) bool {
		srv := j.findServer(d, c.Name)
		return srv != nil && srv.stopsReplication()
	})
}

// serverFaultStopsDelivery reports whether a fault of the active server is the reason why a database stores no mail.
func (j *judgement) serverFaultStopsDelivery(d *api.Database) bool {
	srv := j.findServer(d, d.Active)
	if srv == nil {
		return false
	}
	return srv.servesNoUser() || srv.Has(api.FindingDiskUnusable)
}

// reportFinding adds the problem for a finding about the server srv.
func (j *judgement) reportFinding(s *site, srv *server, f api.Finding) {
	meaning := faultOfKind(f.Kind)
	key := srv.Name + ": " + meaning.text
	p := problem{key: key, text: key + mail.Prefix(": ", f.Detail), headline: sentence(key)}
	for _, r := range meaning.remedies {
		p.remedies = append(p.remedies, r.on(srv.host))
	}

	// Add the effect on the answers of the status. A fault of the passive Dovecot has none, because it has no users.
	switch f.Kind {
	case api.FindingPostfixDown, api.FindingPostfixDefers:
		if others := s.listNames((*server).mayAcceptMail); len(others) > 0 {
			p.acceptance = answerPartly("not on "+srv.Name, unknownSince, "Senders must try "+english.WordSeries(others, "or")+".")
		} else {
			p.critical = true
			p.acceptance = answerNo(unknownSince, "Postfix is not accepting mail on any server. "+sendersRetry)
		}

	case api.FindingPostfixBypass:
		p.critical = true
		p.protection = answerNo(unknownSince,
			"Mail received by "+srv.Name+" is stored on only one disk, and would not be resubmitted after a failover.")
		if !srv.Active {
			p.delivery = answerPartly("not from "+srv.Name, unknownSince,
				"Mail received by "+srv.Name+" is stored where users cannot see it.")
		}

	case api.FindingPostfixBacklog:
		p.delivery = answerDegraded(unknownSince, "Mail is queued in Postfix on "+srv.Name+".")

	case api.FindingSpoolUncopied:
		p.protection = answerPartly("not in Postfix", unknownSince,
			"Mail queued in Postfix on "+srv.Name+" could be lost if its disk fails.")

	case api.FindingSpoolStranded, api.FindingSpoolCloned:
		p.delivery = answerDegraded(unknownSince,
			"Mail from the other server's Postfix queue is mirrored on "+srv.Name+", but has not been sent yet.")

	case api.FindingProxyDown, api.FindingProxyMisleads:
		p.mailAccess = j.answerReadable(s)
		p.critical = p.mailAccess.Value == api.ValueNo

	case api.FindingDovecotPort, api.FindingUserList, api.FindingLookupSlow, api.FindingCertificateExpired, api.FindingIMAPBroken:
		if srv.Active {
			p.critical = true
			p.mailAccess = j.answerReadable(s)
		}

	case findingDovecotDown, findingUsersFail, api.FindingDovecotSettings, api.FindingDiskUnusable, api.FindingDiskMissing:
		if srv.Active {
			j.addEffectOnUsers(&p, s)
		}
	}
	j.add(p)
}

// addEffectOnUsers completes a problem of the active Dovecot, which stops the mail of all users or endangers it.
func (j *judgement) addEffectOnUsers(p *problem, s *site) {
	p.critical = true
	p.mailAccess = j.answerReadable(s)
	if !j.serverFaultStopsDelivery(s.Database) {
		return // Dovecot still stores mail
	}

	if s.find((*server).isActive).Has(api.FindingDiskMissing) {
		p.delivery = answerDegraded(unknownSince, "New mail may be written underneath the mount point, and will be resubmitted.")
	} else {
		p.stoppedDatabases = []string{s.Name}
		p.stoppedSince = p.mailAccess.Since
	}

	// Suggest the other server only if it has the mailboxes, and is known to work.
	canServe := func(srv *server) bool {
		hasMailboxes := srv.Behind != nil // nil until the server is seeded
		works := !srv.Silent && !srv.stopsReplication()
		return srv.isPassive() && hasMailboxes && works
	}
	if other := s.find(canServe); other != nil {
		label := "If there is no automatic failover, move users to " + other.Name
		activate := advise(label, "mailraft database activate", s.Name, "--copy", other.Copy, "--force")
		p.remedies = append(p.remedies, activate.withEffect("Mail missing from that server will be resubmitted."))
	}
}

// judgeDifferences reports that the servers have different settings or users, so that a failover would change what users get.
// It reports nothing while a server lacks our settings, because that explains the difference.
func (j *judgement) judgeDifferences(s *site) {
	c := s.findComparison()
	lacksSettings := func(srv *server) bool { return srv.Has(api.FindingPostfixBypass, api.FindingDovecotSettings) }
	if c.Count == 0 || s.find(lacksSettings) != nil {
		return
	}

	first := strings.Join(c.First, ", ")
	if more := c.Count - len(c.First); more > 0 {
		first += fmt.Sprintf(", and %d more", more)
	}

	all := func(*server) bool { return true }
	key := "servers " + english.WordSeries(s.listNames(all), "and") + " differ"
	j.add(problem{
		key:      key,
		text:     key + ": " + first,
		headline: sentence(key),
		remedies: []remedy{advise("List all differences on either server", "mailraft host compare").
			withEffect("Make the servers match, or accept a difference with --accept NAME.")},
	})
}

// judgeFailoverReadiness makes sure that a site is not healthy while a failover would not work, even if nothing is broken.
func (j *judgement) judgeFailoverReadiness(failover api.StatusAnswer) {
	hasSite := failover.Value != ""
	if !hasSite || failover.Value == api.ValueOK {
		return
	}
	if len(j.problems) > 0 {
		return // the boundary is not called healthy anyway
	}

	fault := "a failover may not work"
	if failover.Value == api.ValueNo {
		fault = "a failover would not work"
	}
	j.add(problem{
		key:      fault,
		text:     fault + ": " + failover.Text,
		headline: "Mail is flowing, but " + fault + ".",
		remedies: j.adviseForFailover(),
	})
}

// adviseForFailover returns the remedies for those obstacles to a failover that are no problems of their own.
func (j *judgement) adviseForFailover() (remedies []remedy) {
	if j.Boundary.Tolerance == 0 {
		remedies = append(remedies, advise("Check for drained members", "mailraft boundary members"))
	}
	for _, s := range j.sites {
		remedies = append(remedies, advise("Check the copies and any mailboxes that are behind", "mailraft database show", s.Name))
	}
	return remedies
}

// setConditions judges the parts of a server by its findings. srv.Findings has all that the server has reported, and srv.causes is
// the result of listCauses. A server is Silent if it has no current report.
func (srv *server) setConditions() {
	// Begin with the condition that each part has without a finding.
	usual := api.Condition{Value: api.ValueOK, Short: "ok"}
	switch {
	case srv.isLost():
		usual = failing("down")
	case srv.Silent:
		usual = unknownCondition
	}
	srv.Postfix, srv.Proxy, srv.Dovecot, srv.Disk = usual, usual, usual, usual

	if !srv.Silent && !srv.HasPostfix {
		srv.Postfix = api.Condition{Value: api.ValueNone, Short: "not used"}
	}
	if srv.DiskTotal == 0 {
		srv.Disk = unknownCondition
	} else {
		srv.Disk.Short = "ok"
	}

	// Each cause marks its part. A part that fails keeps the first reason.
	conditions := map[part]*api.Condition{postfixPart: &srv.Postfix, proxyPart: &srv.Proxy, dovecotPart: &srv.Dovecot, diskPart: &srv.Disk}
	for _, f := range srv.causes {
		meaning := faultOfKind(f.Kind)
		if c := conditions[meaning.part]; c != nil && c.Value != api.ValueNo {
			*c = meaning.condition
		}
	}

	// A part that suffers from another fault is not known to work.
	for _, f := range srv.Findings {
		if c := conditions[faultOfKind(f.Kind).part]; c != nil && c.Value == api.ValueOK {
			*c = unknownCondition
		}
	}
	if srv.servesNoUser() && srv.Dovecot.Value == api.ValueOK {
		srv.Dovecot = failing("cannot store mail") // the other reasons are findings
	}
}
