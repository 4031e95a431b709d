package status

import (
	"mailraft/admin/api"
)

// This file gives the wording and suggested fixes for each kind of finding.
// servers.go decides which findings to show and how serious they are.

// part identifies a server component whose condition, such as "ok" or "not
// responding", is shown in the status.
type part int

const (
	// otherPart is the default, for findings that don't affect any component's
	// condition.
	otherPart part = iota
	postfixPart
	proxyPart
	dovecotPart
	diskPart
)

// findingInfo describes how to present one kind of finding.
type findingInfo struct {
	text      string // shown as "SERVER: text: detail", and part of the alert's key
	part      part
	condition api.Condition // what to show for part; unused for otherPart
	fixes     []fix         // commands to run on the affected server
}

func failedCondition(short string) api.Condition {
	return api.Condition{Value: api.ValueNo, Short: short}
}
func warningCondition(short string) api.Condition {
	return api.Condition{Value: api.ValueWarn, Short: short}
}

var unknownCondition = api.Condition{Value: api.ValueNone, Short: "unknown"}

// Servers never report these kinds. rootCauses synthesizes them from other data
// so that they can go through knownFindings like any other finding.
const (
	findingDovecotDown api.FindingKind = "dovecot-down"
	findingUsersFail   api.FindingKind = "users-fail"
)

const (
	connectHost    = "mailraft host connect"
	reloadWatchdog = "systemctl reload mailraft-host" // makes mailraft-host rerun all its checks immediately
	showWarnings   = "journalctl -n 20 -p warning --facility mail"
)

var (
	restartDovecot   = advise("Restart Dovecot", "systemctl restart dovecot")
	renewCertificate = advise("Renew the certificate, then reload the services", "systemctl reload postfix dovecot mailraft-host")
	inspectDisk      = advise("Find the affected disk and free up space", "df -h; df -i")

	userDatabaseFixes = []fix{
		advise("Start the user database, such as MariaDB, and reload Dovecot",
			"systemctl restart mariadb && doveadm reload"),
		advise("Check Dovecot's error log", "doveadm log errors"),
	}
)

// knownFindings describes every known kind of finding. In the kinds' names, a
// spool is a Postfix queue directory.
var knownFindings = map[api.FindingKind]findingInfo{
	api.FindingPostfixDown: {
		text: "Postfix is not responding", part: postfixPart, condition: failedCondition("not responding"),
		fixes: []fix{advise("Restart Postfix", "systemctl restart postfix"), advise("If it fails again, see why", showWarnings)},
	},
	api.FindingPostfixDefers: {
		text: "Postfix is not accepting mail", part: postfixPart, condition: failedCondition("refusing mail"),
		fixes: []fix{advise("Find and fix the failing milter, table, key, SASL socket or disk", showWarnings)},
	},
	api.FindingPostfixBypass: {
		text: "Postfix is bypassing mailraft for mailbox delivery", part: postfixPart, condition: failedCondition("bypassing mailraft"),
		fixes: []fix{advise("Reconnect Postfix", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingPostfixFallback: {
		text: "Postfix uses this server as its own fallback", part: postfixPart, condition: warningCondition("no fallback"),
		fixes: []fix{advise("Check myhostname, then fix the transport", connectHost).
			withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingPostfixBacklog: {
		text: "mailbox deliveries are piling up in Postfix", part: postfixPart, condition: warningCondition("backlogged"),
		fixes: []fix{advise("Flush the Postfix queue", "postqueue -f"), advise("See why the mail is queued", "postqueue -p")},
	},
	api.FindingMilterDown: {
		text: "Postfix cannot reach a mail filter (milter)", part: postfixPart, condition: warningCondition("milter unreachable"),
		fixes: []fix{
			advise("Start the filter, or give Postfix access to its socket, then check again", reloadWatchdog).
				withEffect("Until then, mail may go unsigned or unfiltered."),
			advise("If permission is denied, check that Postfix is in the socket's group", "id postfix"),
		},
	},
	api.FindingQueueNotMirrored: {
		text: "the Postfix queue is not being mirrored to the other server", part: postfixPart, condition: warningCondition("not mirrored"),
		fixes: []fix{advise("See why", "journalctl -n 20 -u mailraft-host"), advise("List the queued mail", "postqueue -p")},
	},
	api.FindingSpoolStranded: {
		text: "mail mirrored from the other server's Postfix queue is waiting for takeover",
		fixes: []fix{advise("If that server will not be back soon, take over its queue", "mailraft host takeover-queue").
			withEffect("That server will not send this mail again. If it may include spam, add --hold.")},
	},
	api.FindingSpoolCloned: {
		text: "a clone of the other server may be running, so its Postfix queue was not taken over again",
		fixes: []fix{advise("Power off any clone first, then send the mirrored mail",
			"mailraft host takeover-queue --confirm send-stale").
			withEffect(`Some recipients may get duplicates. See "Stop a clone of a server" in docs/pair/recovery.md.`)},
	},
	api.FindingProxyDown: {
		text: "HAProxy is not responding", part: proxyPart, condition: failedCondition("not responding"),
		fixes: []fix{advise("Restart HAProxy", "systemctl restart mailraft-haproxy")},
	},
	api.FindingProxyMisrouting: {
		text: "HAProxy is not routing to the active Dovecot", part: proxyPart, condition: failedCondition("misrouting"),
		fixes: []fix{advise("Reconnect HAProxy", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	api.FindingDovecotSettings: {
		text: "Dovecot is missing mailraft's settings", part: dovecotPart, condition: failedCondition("settings missing"),
		fixes: []fix{advise("Restore the settings", connectHost).withEffect("Mail clients will be disconnected once.")},
	},
	findingDovecotDown: {
		text: "Dovecot is not responding", part: dovecotPart, condition: failedCondition("not responding"),
		fixes: []fix{restartDovecot},
	},
	findingUsersFail: {
		text: "Dovecot cannot serve any users", part: dovecotPart, condition: failedCondition("cannot serve users"),
		fixes: userDatabaseFixes,
	},
	api.FindingUserList: {
		text: "Dovecot cannot list its users", part: dovecotPart, condition: failedCondition("cannot list users"),
		fixes: userDatabaseFixes,
	},
	api.FindingLookupSlow: {
		text: "Dovecot user lookups are too slow", part: dovecotPart, condition: warningCondition("slow"),
		fixes: []fix{advise("Check for a brute-force attack or a hung user database", "journalctl -n 50 -u dovecot")},
	},
	api.FindingLoginsQueued: {
		text: "logins are queueing and may time out", part: dovecotPart, condition: warningCondition("overloaded"),
		fixes: []fix{
			advise("If the queue doesn't shrink, look for a limit in Dovecot's log", "journalctl -n 50 -p warning -u dovecot").
				withEffect("A restart or switchover would make every user log in again."),
		},
	},
	api.FindingLoginsHeld: {
		text: "HAProxy is letting mail clients back in gradually", part: proxyPart, condition: warningCondition("admitting"),
		fixes: []fix{advise("This is expected after a failover or switchover. Wait up to 30 minutes, then check again", "mailraft status")},
	},
	api.FindingDovecotPort: {
		text: "Dovecot is not sending a greeting", part: dovecotPart, condition: failedCondition("no greeting"),
		fixes: []fix{restartDovecot, advise("If that does not help, check the log", "doveadm log errors")},
	},
	api.FindingNestedNamespace: {
		text:  "a Dovecot namespace is hidden from replication",
		fixes: []fix{advise("Correct it on both servers, then rerun setup on both", "mailraft dovecot setup")},
	},
	api.FindingUserReplication: {
		text: "MariaDB is not replicating, so users and passwords may be stale",
		fixes: []fix{
			advise("See why", `mariadb -e 'show all slaves status\G'`),
			advise("Fix the cause, then restart replication", "mariadb -e 'stop all slaves; start all slaves'"),
		},
	},
	api.FindingSelfTestFailed: {
		text: "the Dovecot self-test failed", part: dovecotPart, condition: warningCondition("self-test failed"),
		fixes: []fix{
			advise("Fix the cause, then rerun the self-test", reloadWatchdog),
			advise("Or regenerate mailraft's Dovecot configuration, which also reruns the self-test", "mailraft dovecot setup"),
		},
	},
	api.FindingDeletionsNotKept: {
		text:  "Dovecot is not keeping deleted mail",
		fixes: []fix{advise("Fix the cause, then rerun the self-test", reloadWatchdog)},
	},
	api.FindingIMAPBroken: {
		text: "the IMAP self-test failed", part: dovecotPart, condition: failedCondition("cannot start IMAP"),
		fixes: []fix{advise("Fix the configuration or install the missing plugin, then test again",
			"systemctl reload dovecot mailraft-host")},
	},
	api.FindingHookBroken: {
		text: "mailraft's login hook is failing", part: dovecotPart, condition: failedCondition("rejecting logins"),
		fixes: []fix{
			advise("If the hook or its settings are damaged, restore them", "mailraft host reconfigure").
				withEffect("Mail clients may be disconnected once."),
			advise("If the role is unreadable, inspect its file", "ls -ld $(doveconf -h state_dir)/mailraft/role").
				withEffect("Replication rewrites a corrupt role while mailraft-host is running on both servers."),
		},
	},
	api.FindingCertificateExpired:  {text: "a certificate is not valid", fixes: []fix{renewCertificate}},
	api.FindingCertificateExpiring: {text: "a certificate expires soon", fixes: []fix{renewCertificate}},
	api.FindingFirewallRestored: {
		text: "mailraft's nftables table was missing",
		fixes: []fix{advise("If this happens again, check when the table disappeared", "journalctl -u mailraft-host -g firewall").
			withEffect("This warning will clear automatically.")},
	},
	api.FindingFirewallMissing: {
		text:  "mailraft's nftables table is missing; internal ports are exposed",
		fixes: []fix{advise("Regenerate and load the table", "mailraft host firewall")},
	},
	api.FindingDiskLow: {
		text: "the Dovecot mail disk is nearly full", part: diskPart, condition: warningCondition("nearly full"),
		fixes: []fix{inspectDisk},
	},
	api.FindingDiskUnusable: {
		text: "cannot write to the Dovecot mail disk", part: diskPart, condition: failedCondition("cannot write"),
		fixes: []fix{inspectDisk, advise("If it has free space, check for disk errors", "journalctl -k -p warning")},
	},
	api.FindingDiskMissing: {
		text: "a Dovecot mail disk is missing", part: diskPart, condition: failedCondition("missing"),
		fixes: []fix{
			advise("Mount the disk", "mount -a && systemctl restart dovecot").
				withEffect("Mail delivered to this server in the meantime will be resubmitted."),
			advise("Only if the disk is permanently gone, make mailraft forget it", "rm $(doveconf -h state_dir)/mailraft/disks.json"),
		},
	},
	api.FindingStateDisk: {text: "the replication state cannot be saved", fixes: []fix{inspectDisk}},
	api.FindingPermissions: {
		text:  "Dovecot's files have unsafe permissions",
		fixes: []fix{advise("Show the command that fixes them", "mailraft dovecot setup --dry-run")},
	},
	api.FindingOutdated: {
		text:  "files or running programs are out of date",
		fixes: []fix{advise("Update them", "mailraft host reconfigure").withEffect("Mail clients may be disconnected once.")},
	},
	api.FindingFilesDiffer: {
		text: "configuration files differ from the other server's",
		fixes: []fix{advise("List the files", "mailraft host compare").
			withEffect(`Then run "mailraft host pull-config" on whichever server is out of date.`)},
	},
	api.FindingFileCompareFailed: {
		text:  "configuration files cannot be compared with the other server's",
		fixes: []fix{advise("See why", "mailraft host compare")},
	},
	api.FindingCompareFailed: {
		text:  "settings and users cannot be compared with the other server's",
		fixes: []fix{advise("See why", "mailraft host compare")},
	},
}

// lookupFinding describes a kind of finding. It falls back to a generic
// description, because a newer mailraft-host may report unknown kinds.
func lookupFinding(kind api.FindingKind) findingInfo {
	if f, isKnown := knownFindings[kind]; isKnown {
		return f
	}
	return findingInfo{text: string(kind), fixes: []fix{advise("Check the service's log", "journalctl -u mailraft-host")}}
}
