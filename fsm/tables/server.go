package tables

import (
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file defines the health reports of servers. A server is a host that runs
// a member, a database copy, and the user-facing services: Postfix, HAProxy and
// Dovecot. Some of these can only be tested locally, so each server has a
// watchdog, part of the mailraft-host daemon, that reports problems with them.
// Servers come in pairs, one active and one passive. Each mirrors the other's
// Postfix queue (the spool) and compares its configuration with the other's.
//
// The reports are replicated because a failover can depend on them, and so that
// every member can tell when a server stops reporting.

// ServerRecord holds the latest report from the server that hosts a database copy.
type ServerRecord struct {
	Copy       string         `cbor:"1,keyasint"`
	Addr       directory.Addr `cbor:"2,keyasint"` // the copy's address at the time of the report
	Member     mail.MemberID  `cbor:"3,keyasint"` // member running on the server
	ReportedAt mail.Time      `cbor:"4,keyasint"`
	Report     ServerReport   `cbor:"5,keyasint"`
	// UsersSince is when Report.Users took its current value. A long gap
	// between reports also resets it.
	UsersSince mail.Time `cbor:"6,keyasint,omitempty"`
	// DiskMissingSince is set while the active server is missing a mail disk.
	// It's the last time the disk was known to be present, based on earlier
	// reports and Report.LostSince.
	DiskMissingSince mail.Time `cbor:"7,keyasint,omitempty"`

	Reboot Reboot `cbor:"8,keyasint,omitempty"`
	Revert Revert `cbor:"9,keyasint,omitempty"`
}

// Revert describes the last time a server came back with an older disk, such as
// a VM snapshot. The zero value means that this has never happened.
type Revert struct {
	ID         uint64    `cbor:"1,keyasint,omitempty"` // chosen by the member, to detect duplicate reports
	ReportedAt mail.Time `cbor:"2,keyasint,omitempty"`
	SnapshotAt mail.Time `cbor:"3,keyasint,omitempty"` // log time of the old disk; later mail may be missing
	IsPending  bool      `cbor:"4,keyasint,omitempty"` // the server's copy hasn't been repaired yet (see failover/revert.go)
}

// PausesService reports whether the revert keeps deliveries and logins away
// from the server, given that its copy has been active since activatedAt. Until
// the next activation, the server would reuse IMAP UIDs.
func (r Revert) PausesService(activatedAt mail.Time) bool {
	return r.IsPending && r.ReportedAt >= activatedAt
}

// Reboot describes the last shutdown that a server announced. The zero value
// means that there hasn't been one.
type Reboot struct {
	ShutDownAt mail.Time `cbor:"1,keyasint,omitempty"`
	BootedAt   mail.Time `cbor:"2,keyasint,omitempty"` // zero until the server is back
	// DelaysFailover is set if the server was active and the other copy was
	// impaired. Automatic failover then waits for the server to come back.
	DelaysFailover bool `cbor:"3,keyasint,omitempty"`
	// WaitingSince is the start of that wait. For back-to-back reboots, it is
	// the first shutdown.
	WaitingSince mail.Time `cbor:"4,keyasint,omitempty"`
	// WasBroken is set if the server was already unable to serve users when it
	// shut down. Failover then doesn't wait for it, unless the other server is
	// broken too.
	WasBroken bool `cbor:"5,keyasint,omitempty"`
	// IsVerified is set once the server has passed its self-test (a trial
	// delivery to a temporary mailbox) after booting.
	IsVerified bool `cbor:"6,keyasint,omitempty"`
}

// IsDown reports whether the server has announced a shutdown and hasn't booted since.
func (r Reboot) IsDown() bool { return r.ShutDownAt != 0 && r.BootedAt == 0 }

// ServerReport is a server's report on the health of its own services. It never
// contains passwords or configuration values.
type ServerReport struct {
	Findings []Finding `cbor:"1,keyasint,omitempty" json:"findings,omitempty"`
	// Whether the local Dovecot can serve users when contacted directly.
	// Omitted if the server has no user to test with.
	Users      UserService `cbor:"2,keyasint,omitempty" json:"users,omitempty"`
	UsersError string      `cbor:"3,keyasint,omitempty" json:"users_error,omitempty"` // error for the last user tested
	DiskFree   int64       `cbor:"4,keyasint,omitempty" json:"disk_free,omitempty"`   // free bytes on the mail disk
	DiskTotal  int64       `cbor:"5,keyasint,omitempty" json:"disk_total,omitempty"`  // size of the mail disk in bytes; omitted if unknown
	Queued     int         `cbor:"6,keyasint,omitempty" json:"queued,omitempty"`      // messages in the Postfix queue
	HasPostfix bool        `cbor:"7,keyasint,omitempty" json:"has_postfix,omitempty"` // whether the members receive mail through Postfix
	// The latest comparison with the other server's configuration. Omitted if
	// there hasn't been one since mailraft-host started.
	Comparison *Comparison `cbor:"8,keyasint,omitempty" json:"comparison,omitempty"`
	// Number of queued messages that aren't mirrored to the other server. Those
	// less than five seconds old may not be counted.
	Unmirrored  int  `cbor:"9,keyasint,omitempty" json:"unmirrored,omitempty"`
	IsMirrorOff bool `cbor:"10,keyasint,omitempty" json:"mirror_off,omitempty"` // whether an administrator disabled the queue mirror
	// An ID that changes on every boot. Only present if the mailboxes are on a
	// separate disk, which may get mounted after Dovecot has started delivering
	// mail.
	BootID string `cbor:"11,keyasint,omitempty" json:"boot_id,omitempty"`
	// For a disk-missing finding, when the missing mailboxes were last intact.
	// Omitted if that was at the time of the previous report.
	LostSince mail.Time `cbor:"12,keyasint,omitempty" json:"lost_since,omitzero"`
	// Whether the latest self-test since mailraft-host started passed. Skipped tests don't count.
	HasPassedSelfTest bool `cbor:"13,keyasint,omitempty" json:"self_test_passed,omitempty"`
	// Whether the latest comparison since mailraft-host started found no
	// differences other than those an administrator has accepted. A new
	// difference makes this false right away, although the comparison only
	// lists it once either server has seen it twice.
	MatchesPeer bool `cbor:"14,keyasint,omitempty" json:"matches_peer,omitempty"`
	// For a dovecot-settings finding, whether the configuration is still valid
	// and has mailraft's include and ports, so that it can't explain an outage.
	HasOnlyDrifted bool `cbor:"15,keyasint,omitempty" json:"only_drifted,omitempty"`
}

// HasLostSettings reports whether Dovecot's configuration is so far from what
// setup left that Dovecot may be unable to start or to serve users.
func (r ServerReport) HasLostSettings() bool {
	return r.Has(FindingDovecotSettings) && !r.HasOnlyDrifted
}

// Has reports whether r contains a finding of any of the given kinds.
func (r ServerReport) Has(kinds ...FindingKind) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return slices.Contains(kinds, f.Kind) })
}

// UserService indicates whether Dovecot can serve users.
type UserService string

// Results of testing Dovecot with a sample of users.
const (
	UsersUntried UserService = ""
	UsersServed  UserService = "served" // at least one user succeeded
	UsersFailed  UserService = "failed" // every user tested failed
)

// Finding is a problem detected by a server. The members derive the suggested
// fix from its kind, so a report can't be used to suggest arbitrary commands.
type Finding struct {
	Kind   FindingKind `cbor:"1,keyasint" json:"kind"`
	Detail string      `cbor:"2,keyasint,omitempty" json:"detail,omitempty"` // such as the port and error
}

// FindingKind identifies a type of server problem. A report has at most one
// finding of each kind.
type FindingKind string

const (
	FindingPostfixDown         FindingKind = "postfix-down"         // Postfix sends no greeting on one of its ports
	FindingPostfixDefers       FindingKind = "postfix-defers"       // Postfix responds, but defers all mail
	FindingPostfixBypass       FindingKind = "postfix-bypass"       // Postfix is delivering to mailboxes without using mailraft
	FindingPostfixFallback     FindingKind = "postfix-fallback"     // Postfix's fallback member is the local one, not the other server's
	FindingPostfixBacklog      FindingKind = "postfix-backlog"      // mailbox deliveries are piling up in the Postfix queue
	FindingMilterDown          FindingKind = "milter-down"          // Postfix can't reach one of its mail filters
	FindingQueueNotMirrored    FindingKind = "queue-not-mirrored"   // the Postfix queue isn't being mirrored to the other server
	FindingSpoolStranded       FindingKind = "spool-stranded"       // mail mirrored from a failed server is waiting to be sent from here
	FindingSpoolCloned         FindingKind = "spool-cloned"         // the other server's queue seemed lost repeatedly; it may be cloned
	FindingProxyDown           FindingKind = "proxy-down"           // mailraft's HAProxy isn't responding on a mail client port
	FindingProxyMisrouting     FindingKind = "proxy-misrouting"     // HAProxy responds, but isn't routing to the active Dovecot
	FindingDovecotPort         FindingKind = "dovecot-port"         // the local Dovecot sends no greeting on one of its ports
	FindingDovecotSettings     FindingKind = "dovecot-settings"     // our Dovecot settings are missing or no longer compatible
	FindingNestedNamespace     FindingKind = "nested-namespace"     // a namespace is defined where replication can't see it
	FindingUserList            FindingKind = "user-list"            // Dovecot can't list its users, though it may serve some
	FindingLookupSlow          FindingKind = "lookup-slow"          // user lookups time out, though the user database is reachable
	FindingLoginsQueued        FindingKind = "logins-queued"        // logins keep queueing in Dovecot, and may time out
	FindingLoginsHeld          FindingKind = "logins-held"          // admission control is holding clients in HAProxy after an activation
	FindingUserReplication     FindingKind = "user-replication"     // MariaDB has stopped replicating from the other server
	FindingSelfTestFailed      FindingKind = "self-test-failed"     // the self-test failed after Dovecot's settings changed
	FindingDeletionsNotKept    FindingKind = "deletions-not-kept"   // the self-test's deleted message didn't reach Expunged
	FindingIMAPBroken          FindingKind = "imap-broken"          // the self-test can't start an IMAP session
	FindingHookBroken          FindingKind = "hook-broken"          // the login hook can't run, or can't read the server's role
	FindingCertificateExpiring FindingKind = "certificate-expiring" // a port's certificate expires soon
	FindingCertificateExpired  FindingKind = "certificate-expired"  // a port's certificate has expired or isn't valid yet
	FindingFirewallRestored    FindingKind = "firewall-restored"    // our nftables table was missing and has been reloaded
	FindingFirewallMissing     FindingKind = "firewall-missing"     // our nftables table is missing and can't be loaded
	FindingDiskLow             FindingKind = "disk-low"             // the mail disk is nearly full
	FindingDiskUnusable        FindingKind = "disk-unusable"        // the mail disk is full, read-only or unresponsive
	FindingDiskMissing         FindingKind = "disk-missing"         // the mail disk isn't mounted or has lost most mailboxes
	FindingStateDisk           FindingKind = "state-disk"           // the disk with Dovecot's state_dir is full or read-only
	FindingPermissions         FindingKind = "permissions"          // another account can modify files that root relies on
	FindingOutdated            FindingKind = "outdated"             // an installed file or running program doesn't match its package
	FindingCompareFailed       FindingKind = "compare-failed"       // the other server isn't responding, so they can't be compared
	FindingFilesDiffer         FindingKind = "files-differ"         // configuration files have differed between the servers for an hour
	FindingFileCompareFailed   FindingKind = "file-compare-failed"  // comparing those files has failed for an hour
)

// Comparison summarizes the persistent differences between the two servers,
// except those that an administrator has accepted with "mailraft host compare
// --accept".
type Comparison struct {
	At    mail.Time `cbor:"1,keyasint" json:"at"`
	Count int       `cbor:"2,keyasint,omitempty" json:"count"`
	First []string  `cbor:"3,keyasint,omitempty" json:"first,omitempty"` // names of the first few, without their values
}

// Size limits for a ServerReport.
const (
	MaxFindings    = 20
	MaxDifferences = 3 // in Comparison.First
)

// Shorten returns a copy of r that's small enough to store. It applies
// MaxFindings and MaxDifferences, and reduces each string to one short line.
func (r ServerReport) Shorten() ServerReport {
	short := r
	short.UsersError, short.BootID = Sanitize(r.UsersError), Sanitize(r.BootID)

	short.Findings = nil
	for _, f := range r.Findings[:min(len(r.Findings), MaxFindings)] {
		short.Findings = append(short.Findings, Finding{Kind: FindingKind(Sanitize(string(f.Kind))), Detail: Sanitize(f.Detail)})
	}

	if c := r.Comparison; c != nil {
		short.Comparison = &Comparison{At: c.At, Count: c.Count}
		for _, name := range c.First[:min(len(c.First), MaxDifferences)] {
			short.Comparison.First = append(short.Comparison.First, Sanitize(name))
		}
	}
	return short
}

// Servers returns the records of database's servers, sorted by copy name. It
// returns nil if none of them has ever reported.
func (t Tables) Servers(database string) (records []ServerRecord) {
	t.Load(Tab(tabServer).Name(database), &records)
	return records
}

// ServerOf returns the record of the server that hosts the given copy, or the
// zero value if that server has never reported.
func (t Tables) ServerOf(database, copy string) ServerRecord {
	for _, r := range t.Servers(database) {
		if r.Copy == copy {
			return r
		}
	}
	return ServerRecord{}
}

// PutServers replaces all of database's server records.
func (t *Tx) PutServers(database string, records []ServerRecord) {
	k := Tab(tabServer).Name(database)
	if len(records) == 0 {
		t.Delete(k)
		return
	}
	t.Put(k, records)
}
