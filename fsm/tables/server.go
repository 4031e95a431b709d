package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// A server is a host that has a member, a copy of a database, and the programs that users reach: Postfix, HAProxy and
// Dovecot. Only a program on that host can try them all, so each server has a service that reports their faults. The
// reports are replicated because a failover can depend on them, and because each member must notice a silent server.

// ServerRecord is the last report of the server of one copy.
type ServerRecord struct {
	Copy     string        `cbor:"1,keyasint"`
	Addr     string        `cbor:"2,keyasint"` // of the copy when the server reported
	Member   mail.MemberID `cbor:"3,keyasint"` // the member on that host
	Reported mail.Time     `cbor:"4,keyasint"`
	Report   ServerReport  `cbor:"5,keyasint"`
	// UsersSince is the time since which the server has reported the same value of Users without a gap.
	UsersSince mail.Time `cbor:"6,keyasint,omitempty"`
	// DiskMissingSince is set while the active server lacks a mail disk. It is the last time at which the disk was there.
	DiskMissingSince mail.Time `cbor:"7,keyasint,omitempty"`

	Reboot Reboot `cbor:"8,keyasint,omitempty"`
	Revert Revert `cbor:"9,keyasint,omitempty"`
}

// Revert is the last time a server came back with an older disk, such as a
// snapshot of its virtual machine. The zero value means that it never has.
type Revert struct {
	ID         uint64    `cbor:"1,keyasint,omitempty"` // chosen by the member, to recognize a repeated report
	ReportedAt mail.Time `cbor:"2,keyasint,omitempty"`
	SnapshotAt mail.Time `cbor:"3,keyasint,omitempty"` // log time of the old disk; later mail may be missing
	IsPending  bool      `cbor:"4,keyasint,omitempty"` // the copy has been neither resynchronized nor activated since
}

// Reboot is the last shutdown that a server has announced. It is empty if there was none.
type Reboot struct {
	ShutDownAt mail.Time `cbor:"1,keyasint,omitempty"`
	BootedAt   mail.Time `cbor:"2,keyasint,omitempty"` // zero until the server is back
	// IsAwaited is set if the server was active, and the other copy impaired. The automatic failover then waits for the boot.
	IsAwaited bool `cbor:"3,keyasint,omitempty"`
	// WaitingSince is the start of that wait. For back-to-back reboots, it is the first shutdown.
	WaitingSince mail.Time `cbor:"4,keyasint,omitempty"`
	// WasBroken is set if the server was already unable to serve users when it shut down.
	WasBroken bool `cbor:"5,keyasint,omitempty"`
	// IsVerified is set once the server has passed its self-test after the boot.
	IsVerified bool `cbor:"6,keyasint,omitempty"`
}

// IsDown reports whether the server has announced a shutdown, and has not booted since.
func (r Reboot) IsDown() bool { return r.ShutDownAt != 0 && r.BootedAt == 0 }

// ServerReport is what a server has found about its own programs. It has no passwords, and no values of settings.
type ServerReport struct {
	Findings []Finding `cbor:"1,keyasint,omitempty" json:"findings,omitempty"`
	// whether the Dovecot of this host, asked directly, can serve users; missing if the server knows no user to try
	Users      UserService `cbor:"2,keyasint,omitempty" json:"users,omitempty"`
	UsersError string      `cbor:"3,keyasint,omitempty" json:"users_error,omitempty"` // why the last tried user has failed
	DiskFree   int64       `cbor:"4,keyasint,omitempty" json:"disk_free,omitempty"`   // bytes on the disk with the mailboxes
	DiskTotal  int64       `cbor:"5,keyasint,omitempty" json:"disk_total,omitempty"`  // size of that disk in bytes; missing if unknown
	Queued     int         `cbor:"6,keyasint,omitempty" json:"queued,omitempty"`      // messages in the queue of Postfix
	HasPostfix bool        `cbor:"7,keyasint,omitempty" json:"has_postfix,omitempty"` // mail reaches the members through Postfix
	// the last comparison with the other server; missing if this server has not made one since its service started
	Comparison *Comparison `cbor:"8,keyasint,omitempty" json:"comparison,omitempty"`
	// queued messages that have no copy on the other server; one that is younger than five seconds may not be counted
	Uncopied    int  `cbor:"9,keyasint,omitempty" json:"uncopied,omitempty"`
	IsMirrorOff bool `cbor:"10,keyasint,omitempty" json:"mirror_off,omitempty"` // an administrator has turned these copies off
	// changes with each boot of a server whose mailboxes have a disk of their own; missing for other servers
	BootID string `cbor:"11,keyasint,omitempty" json:"boot_id,omitempty"`
	// with the finding disk-missing: when the vanished mailboxes were last complete; missing if that was at the last report
	LostSince mail.Time `cbor:"12,keyasint,omitempty" json:"lost_since,omitzero"`
	// the latest self-test since the service started has passed or was skipped
	HasPassedSelfTest bool `cbor:"13,keyasint,omitempty" json:"self_test_passed,omitempty"`
	// the latest comparison since the service started found no unaccepted difference, not even a new one
	MatchesPeer bool `cbor:"14,keyasint,omitempty" json:"matches_peer,omitempty"`
}

// Has reports whether the server has found a fault of one of these kinds.
func (r ServerReport) Has(kinds ...FindingKind) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return slices.Contains(kinds, f.Kind) })
}

// UserService says whether a Dovecot can serve users.
type UserService string

// The results of trying some users.
const (
	UsersUntried UserService = ""
	UsersServed  UserService = "served" // at least one user has succeeded
	UsersFailed  UserService = "failed" // all tried users have failed
)

// Finding is a fault that a server has found. The members choose the remedy by its kind, so a report cannot advise a command.
type Finding struct {
	Kind   FindingKind `cbor:"1,keyasint" json:"kind"`
	Detail string      `cbor:"2,keyasint,omitempty" json:"detail,omitempty"` // such as the port and the error
}

// FindingKind names a fault of a server. A report has at most one finding of each kind.
type FindingKind string

// The faults that a server can find.
const (
	FindingPostfixDown         FindingKind = "postfix-down"         // Postfix does not greet on one of its ports
	FindingPostfixDefers       FindingKind = "postfix-defers"       // Postfix greets, but tells each sender to try again later
	FindingPostfixBypass       FindingKind = "postfix-bypass"       // Postfix no longer passes the mail for mailboxes to the members
	FindingPostfixFallback     FindingKind = "postfix-fallback"     // Postfix falls back to this server instead of the other one
	FindingPostfixBacklog      FindingKind = "postfix-backlog"      // mail for mailboxes piles up in the queue of Postfix
	FindingSpoolUncopied       FindingKind = "spool-uncopied"       // the mail in Postfix gets no copy on the other server
	FindingSpoolStranded       FindingKind = "spool-stranded"       // this server has copies of mail that a lost Postfix has not sent
	FindingSpoolCloned         FindingKind = "spool-cloned"         // a repeated takeover was blocked; the other server may have a clone
	FindingProxyDown           FindingKind = "proxy-down"           // our HAProxy does not answer on a port for mail programs
	FindingProxyMisleads       FindingKind = "proxy-misleads"       // HAProxy answers, but does not lead to the active Dovecot
	FindingDovecotPort         FindingKind = "dovecot-port"         // the Dovecot of this host does not greet on one of its ports
	FindingDovecotSettings     FindingKind = "dovecot-settings"     // Dovecot has lost our settings, or they no longer fit its own
	FindingUserList            FindingKind = "user-list"            // Dovecot cannot list its users, although it may serve some
	FindingLookupSlow          FindingKind = "lookup-slow"          // Dovecot does not look up a user in time, but reaches its database
	FindingUserReplication     FindingKind = "user-replication"     // this MariaDB no longer fetches the changes of the other one
	FindingRehearsal           FindingKind = "rehearsal"            // the rehearsal after a change of Dovecot's settings has failed
	FindingIMAPBroken          FindingKind = "imap-broken"          // the self-test cannot start an IMAP session
	FindingCertificateExpiring FindingKind = "certificate-expiring" // the certificate of a port is about to expire
	FindingCertificateExpired  FindingKind = "certificate-expired"  // it has expired, or is not valid yet
	FindingFirewallRestored    FindingKind = "firewall-restored"    // our table of nftables was missing, and the service has loaded it
	FindingFirewallMissing     FindingKind = "firewall-missing"     // that table is missing, and cannot be loaded
	FindingDiskLow             FindingKind = "disk-low"             // the disk with the mailboxes will soon be full
	FindingDiskUnusable        FindingKind = "disk-unusable"        // that disk is full or read-only, or does not answer
	FindingDiskMissing         FindingKind = "disk-missing"         // that disk is not mounted, or has lost most mailboxes
	FindingStateDisk           FindingKind = "state-disk"           // the disk with Dovecot's state_dir is full or read-only
	FindingPermissions         FindingKind = "permissions"          // another account can modify files that root relies on
	FindingOutdated            FindingKind = "outdated"             // an installed file or a running program is not that of its package
	FindingUncompared          FindingKind = "uncompared"           // the other server does not answer, so the two cannot be compared
	FindingFilesDiffer         FindingKind = "files-differ"         // configuration files have differed between the servers for an hour
	FindingFilesUncompared     FindingKind = "files-uncompared"     // comparing those files has failed for an hour
)

// Comparison has the lasting differences between the two servers that no administrator has accepted.
type Comparison struct {
	At    mail.Time `cbor:"1,keyasint" json:"at"`
	Count int       `cbor:"2,keyasint,omitempty" json:"count"`
	First []string  `cbor:"3,keyasint,omitempty" json:"first,omitempty"` // names of the first differences, without their values
}

// Limits of a ServerReport.
const (
	FindingsMax    = 20
	DifferencesMax = 3 // in Comparison.First
)

// Shorten returns the report with no more text than the state keeps.
func (r ServerReport) Shorten() ServerReport {
	short := r
	short.UsersError, short.BootID = Short(r.UsersError), Short(r.BootID)

	short.Findings = nil
	for _, f := range r.Findings[:min(len(r.Findings), FindingsMax)] {
		short.Findings = append(short.Findings, Finding{Kind: FindingKind(Short(string(f.Kind))), Detail: Short(f.Detail)})
	}

	if c := r.Comparison; c != nil {
		short.Comparison = &Comparison{At: c.At, Count: c.Count}
		for _, name := range c.First[:min(len(c.First), DifferencesMax)] {
			short.Comparison.First = append(short.Comparison.First, Short(name))
		}
	}
	return short
}

// Servers returns the records of the servers of a database, by name of the copy. A database whose servers have never
// reported has none.
func (t Tables) Servers(database string) (records []ServerRecord) {
	t.Load(Tab(tabServer).Name(database), &records)
	return records
}

// ServerOf returns the record of the server of one copy, or the zero record if that server has never reported.
func (t Tables) ServerOf(database, copy string) ServerRecord {
	for _, r := range t.Servers(database) {
		if r.Copy == copy {
			return r
		}
	}
	return ServerRecord{}
}

// PutServers replaces the records of the servers of a database.
func (t *Tx) PutServers(database string, records []ServerRecord) {
	k := Tab(tabServer).Name(database)
	if len(records) == 0 {
		t.Delete(k)
		return
	}
	t.Put(k, records)
}
