package api

import (
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file defines what a member reports about itself: its Raft state, disk,
// listeners and destinations. None of this is replicated, so members collect it
// from each other when an administrator requests the status.

// RaftRole is the current role of a member's Raft node.
type RaftRole string

const (
	RaftLeader    RaftRole = "leader"
	RaftFollower  RaftRole = "follower"
	RaftCandidate RaftRole = "candidate"
	RaftStopped   RaftRole = "stopped"
)

// MemberStatus is a member's own view of its current state.
type MemberStatus struct {
	ID           mail.MemberID `json:"id"` // identifies the member's data directory; also called the queue database ID
	Name         string        `json:"name"`
	Version      string        `json:"version"`
	Role         RaftRole      `json:"role"` // leader, follower, candidate or stopped
	Leader       mail.MemberID `json:"leader_id,omitempty"`
	LeaderName   string        `json:"leader,omitempty"`
	Term         uint64        `json:"term"`
	CommitIndex  uint64        `json:"commit_index"`
	AppliedIndex uint64        `json:"applied_index"`
	Lag          uint64        `json:"lag"` // number of entries in the member's own log that it hasn't applied yet
	// Time left on the member's lease, which is the leader's permission to
	// deliver mail. A member without a lease doesn't deliver anything.
	LeaseLeft mail.Duration `json:"lease_left"`
	DiskFree  int64         `json:"disk_free"`  // free bytes on the data directory's disk; -1 if unknown
	DiskTotal int64         `json:"disk_total"` // size of that disk in bytes; -1 if unknown
	// Size of the stored message content (headers and bodies).
	ContentBytes int64 `json:"content_bytes"`
	// Number of files that hold the content.
	ContentSegments int    `json:"content_segments"`
	Refill          Refill `json:"refill"` // progress in fetching missing content
	Scrub           Scrub  `json:"scrub"`  // progress in checking stored content for corruption
	// Size of the replicated state.
	StateBytes   int64         `json:"state_bytes"`
	LogBytes     int64         `json:"log_bytes"`                   // size of the Raft log
	TrackedSince mail.Time     `json:"tracked_since,omitzero"`      // how far back the member's tracking records go
	CertNotAfter mail.Time     `json:"cert_not_after"`              // when the member's certificate expires
	SMTPCerts    []Certificate `json:"smtp_certificates,omitempty"` // certificates used by the SMTP listeners
	// Number of open SMTP sessions.
	Sessions int           `json:"smtp_sessions"`
	Uptime   mail.Duration `json:"uptime"`
	// Whether the member's process is shutting down and has stopped accepting
	// new mail. This is unrelated to an administrator draining the member.
	Draining bool                  `json:"draining,omitempty"`
	Pressure Pressure              `json:"pressure"`
	Milters  []Milter              `json:"milters,omitempty"`
	Unusable []UnusableDestination `json:"unusable_destinations,omitempty"` // destinations this member can't deliver to
	// the error from each database copy that failed this member's latest check, by
	// address; the copy's health only changes once that has lasted for failover-after
	CopyErrors map[directory.Addr]string `json:"copy_errors,omitempty"`
	// files, settings and listeners that are broken, or would be after a restart
	Faults []string `json:"faults,omitempty"`
	// the same faults, each with its kind, subject and fixes; omitted by version 0.9.0
	FaultDetails []mail.MemberProblem `json:"fault_details,omitempty"`

	Notices []Notice `json:"notices,omitempty"` // unusual conditions that this member has observed in any member

	// Whether the cluster was recovered without this member, which then does
	// nothing until an administrator rejoins or reinstates it.
	IsLeftOut bool `json:"left_out,omitempty"`

	// Time since the last log entry that this member applied. Only included if
	// there is no leader.
	StateAge mail.Duration `json:"state_age,omitempty"`
}

// LeaderView holds information that only the leader has. It's empty if the
// leader didn't respond.
type LeaderView struct {
	TimeTrusted bool `json:"time_trusted"` // whether a majority of the voters' clocks agree
	// how far the cluster time, which is the time recorded in log entries, is
	// ahead of the voters' clocks
	TimeAhead  mail.Duration    `json:"time_ahead"`
	TimeBehind mail.Duration    `json:"time_behind"`        // how far the cluster time is behind the voters' clocks
	Progress   []MemberProgress `json:"progress,omitempty"` // each member's progress
	// databases whose active copy is dead, but that can't be failed over automatically
	Stuck []StuckDatabase `json:"stuck_databases,omitempty"`
	// why resubmit requests are being delayed by back pressure (a resource
	// shortage), and on which member
	RequestDelayReason string `json:"request_delay_reason,omitempty"`
	// active copies that seem unable to store mail, by database name
	Suspicions map[string]Suspicion `json:"suspicions,omitempty"`
	// why test mailboxes are unusable, by database name
	TestMailboxErrors map[string]string `json:"test_mailbox_errors,omitempty"`
}

// DiskUnknown is reported as a disk's size or free space if it can't be measured.
const DiskUnknown = -1

// Notice describes an unusual condition affecting a member. For example, the
// member may not be voting, or a second process using a clone of its data
// directory may have been rejected.
type Notice struct {
	Member mail.MemberID `json:"id"`
	Name   string        `json:"member"`
	mail.MemberProblem
}

// ApplicationReport is what one member knows about applications and logins.
type ApplicationReport struct {
	WithoutLogin  []string `json:"without_login,omitempty"`  // applications that no client of the member can match
	LimitedLogins []string `json:"limited_logins,omitempty"` // logins that a rate limit has recently refused
	// Granted and Unsigned hold the later of the times in deliver.ApplicationCounts, by application.
	Granted  map[string]mail.Time `json:"granted,omitempty"`
	Unsigned map[string]mail.Time `json:"unsigned,omitempty"`
}

// MemberReport is the report that each member gives the others about itself. It
// isn't exposed through the API, because not every API user is allowed to read
// the settings.
type MemberReport struct {
	MemberStatus
	LeaderView LeaderView `json:"leader_view,omitzero"` // empty unless the member is the leader
	Refusal    *Check     `json:"refusal,omitempty"`    // why the member isn't accepting mail
	Settings   Settings   `json:"settings,omitzero"`
	Alert      Alert      `json:"alert,omitzero"`        // the latest alert that the member knows of
	AcceptRate float64    `json:"accept_rate,omitempty"` // messages per second over the last ten seconds
	// Accepted counts messages and Delivered counts recipients, both since startup.
	Accepted  uint64 `json:"accepted,omitempty"`
	Delivered uint64 `json:"delivered,omitempty"`
	// IsStandalone is set if the process wasn't started by systemd.
	IsStandalone bool `json:"standalone,omitempty"`
	// IsPod is set if the process runs in Kubernetes.
	IsPod bool `json:"pod,omitempty"`
	// ConfigFile is the path of the member's configuration file on its host.
	ConfigFile string `json:"config_file,omitempty"`
	// Out lists the destinations that the member is delivering to or can't deliver to.
	Out []Outflow `json:"out,omitempty"`
	// Bouncing lists the destinations that have rejected all its recent deliveries.
	Bouncing []BounceRun `json:"bouncing,omitempty"`
	// Applications is empty in version 0.9.0.
	Applications ApplicationReport `json:"applications,omitzero"`
	// Shortages describes shared resources that are running short, such as SMTP
	// sessions, and what the member is doing about it.
	Shortages []string `json:"shortages,omitempty"`
	// VerifyWarnings describes mailbox servers that give unusual replies to
	// recipient verification.
	VerifyWarnings []string `json:"verify_warnings,omitempty"`
	// WarningDetails holds the Shortages and VerifyWarnings, each with its kind
	// and subject. Version 0.9.0 neither sends nor reads it.
	WarningDetails []mail.MemberProblem `json:"warning_details,omitempty"`
	// Unreachable is how long the content replication connection to each member
	// has been down. Connected members are omitted.
	Unreachable map[mail.MemberID]mail.Duration `json:"unreachable,omitempty"`
	// Connected lists the other members that this one is connected to.
	Connected []mail.MemberID `json:"connected,omitempty"`
	// RolledBack is set if the member isn't voting because its data is out of
	// date. Its disk may have been restored from a snapshot, it may have
	// discarded a corrupt log or state, or the cluster may have been recovered
	// without it.
	RolledBack bool `json:"rolled_back,omitempty"`
	// Hashes holds the most recent hashes of the member's replicated state,
	// which are compared across members to detect divergence.
	Hashes []MarkHash `json:"hashes,omitempty"`
	// Unanswered is how long each other member has failed to respond to
	// requests for its report. It's only set in the collecting member's own
	// report.
	Unanswered map[mail.MemberID]mail.Duration `json:"-"`
	// ConfigFiles holds the ConfigFile that each other member last reported,
	// even if it's down now. It's only set in the collecting member's own report.
	ConfigFiles map[mail.MemberID]string `json:"-"`
}

// BounceRun describes a database or next hop that's rejecting all of a member's mail.
type BounceRun struct {
	Database string    `json:"database"` // its name, or the next hop's address
	Since    mail.Time `json:"since"`    // first rejection since the last successful delivery
	Reply    string    `json:"reply"`    // latest rejection
}

// Mark identifies a log entry at which every member hashes its state. It
// includes the time because indexes are reused if the cluster is rolled back to
// older disks.
type Mark struct {
	Index uint64    `json:"index"`
	At    mail.Time `json:"at"`
}

// MarkHash is the hash of one member's state at a [Mark].
type MarkHash struct {
	Mark Mark   `json:"mark"`
	Hash string `json:"hash"`
}

// AcceptsMail reports whether the member has a lease and no reason to turn mail away.
func (r MemberReport) AcceptsMail() bool { return r.HasLease() && r.Refusal == nil }

// HasAllMail reports whether the member is known to have intact content for
// every message that it should store. If corruption has been found, a scrub
// must have completed since.
//
// Refill only counts the content missing for log entries that the member has
// applied, so it can show nothing missing on a member that is far behind. We
// therefore also require a lease, which a member only gets once it has caught
// up.
func (r MemberReport) HasAllMail() bool {
	return r.HasLease() && !r.Refill.IsPending() && !r.Scrub.IsPending()
}

// HasLease reports whether the member has an unexpired lease and knows of a
// leader. Leader is zero if it doesn't.
func (r MemberReport) HasLease() bool { return r.Leader != 0 && r.LeaseLeft > 0 }

// Reports is the set of member reports collected by one member. The cluster
// status is computed entirely from these and the replicated state.
type Reports struct {
	Self     mail.MemberID                  // the collecting member
	ByMember map[mail.MemberID]MemberReport // excludes members that didn't respond
}

// Own returns the collecting member's report.
func (r Reports) Own() MemberReport { return r.ByMember[r.Self] }

// Leader returns the leader's report. It returns the zero value and false if
// there is no leader or the leader didn't respond.
func (r Reports) Leader() (MemberReport, bool) {
	report, ok := r.ByMember[r.Own().Leader]
	return report, ok
}

// Settings holds the settings from a member's local files that should be the
// same on every member. They're compared to detect configuration drift. Both
// maps are keyed by setting name.
type Settings struct {
	Values map[string]string   `json:"values,omitempty"`
	Lists  map[string][]string `json:"lists,omitempty"`
}

// Refill is a member's progress in fetching missing message content from other
// members. A blob is one stored piece of content, meaning a message's headers
// and body. The counts are reset when the member restarts.
type Refill struct {
	Missing       int64         `json:"missing"` // content blobs that are needed but missing
	MissingBytes  int64         `json:"missing_bytes"`
	Unavailable   int64         `json:"unavailable,omitempty"`    // missing blobs that couldn't be fetched so far
	Undelivered   int64         `json:"undelivered,omitempty"`    // unavailable blobs that undelivered mail may need
	Counting      bool          `json:"counting,omitempty"`       // whether the search for missing blobs is still running
	RemainingTime mail.Duration `json:"remaining_time,omitempty"` // estimated time to finish
	Fetched       int64         `json:"fetched"`
	FetchedBytes  int64         `json:"fetched_bytes"`
	Damaged       int64         `json:"damaged"`              // corrupt blobs that were still needed and had to be fetched again
	Repaired      int64         `json:"repaired"`             // corrupt blobs replaced from another member
	Unrepaired    int64         `json:"unrepaired,omitempty"` // corrupt blobs that are still needed and haven't been replaced
}

// IsPending reports whether the member is missing content or hasn't finished checking.
func (r Refill) IsPending() bool { return r.Missing > 0 || r.Counting }

// Scrub is a member's progress in checking its stored content for corruption.
type Scrub struct {
	Pass           int64     `json:"pass"`                      // number of the current or most recent pass
	Bytes          int64     `json:"bytes"`                     // bytes read in this pass
	TotalBytes     int64     `json:"total_bytes,omitempty"`     // approximate total bytes to read
	Finished       mail.Time `json:"finished,omitzero"`         // when the last pass finished
	Damaged        int64     `json:"damaged"`                   // corrupt blobs found by scrubbing since the member started
	LastDamage     string    `json:"last_damage,omitempty"`     // description of the most recent corruption
	LastDamageTime mail.Time `json:"last_damage_time,omitzero"` // when it was found
	Urgent         bool      `json:"urgent,omitempty"`          // whether corruption has been found and a full pass is still needed
	Unchecked      int       `json:"unchecked,omitempty"`       // number of files that couldn't be checked
	Error          string    `json:"error,omitempty"`           // error for the oldest of those files
}

// IsPending reports whether some content needs to be checked before it can be
// considered intact.
func (s Scrub) IsPending() bool { return s.Urgent || s.Unchecked > 0 }

// Milter describes a mail filter that checks messages before they're accepted.
// The counts are reset when the member restarts.
type Milter struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	// what to do with mail while the milter is unavailable: tempfail, accept or
	// quarantine
	DefaultAction  string           `json:"default_action"`
	Unreachable    bool             `json:"unreachable,omitempty"` // whether the milter is unreachable or failing
	UnreachableFor mail.Duration    `json:"unreachable_for,omitempty"`
	Error          string           `json:"error,omitempty"`
	Connections    int              `json:"connections"`
	Verdicts       map[string]int64 `json:"verdicts,omitempty"` // message counts by the milter's verdict, such as accept or reject
}

// UnusableDestination is a next hop or database that mail can't be delivered
// to. It may be unreachable, the required TLS or password may be unavailable, or
// a database may be deferring every message.
type UnusableDestination struct {
	Name  string        `json:"name"`            // display name
	Queue mail.QueueKey `json:"queue,omitempty"` // omitted for the combined entry for MX domains
	Since mail.Time     `json:"since"`           // time of the first consecutive failure
	Error string        `json:"error"`
	// LoginRejected is set if the server refused the member's credential.
	LoginRejected bool `json:"login_rejected,omitempty"`
}

// Certificate describes a TLS certificate presented to SMTP clients.
type Certificate struct {
	File      string    `json:"file"`
	NotBefore mail.Time `json:"not_before"`
	NotAfter  mail.Time `json:"not_after"`
}
