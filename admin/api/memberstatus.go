package api

import "mailraft/internal/mail"

// This file has what a member knows about itself: its place in Raft, its disk, and its listeners and destinations.
// None of this is in the replicated state, so members ask each other for it when an administrator wants the status.

// RaftRole is what the Raft node of a member does at the moment.
type RaftRole string

// The roles of a Raft node.
const (
	RaftLeader    RaftRole = "leader"
	RaftFollower  RaftRole = "follower"
	RaftCandidate RaftRole = "candidate"
	RaftStopped   RaftRole = "stopped"
)

// MemberStatus describes the state of one member.
type MemberStatus struct {
	ID           mail.MemberID `json:"id"` // queue database ID
	Name         string        `json:"name"`
	Version      string        `json:"version"`
	Role         RaftRole      `json:"role"` // leader, follower, candidate, stopped
	Leader       mail.MemberID `json:"leader_id,omitempty"`
	LeaderName   string        `json:"leader,omitempty"`
	Term         uint64        `json:"term"`
	CommitIndex  uint64        `json:"commit_index"`
	AppliedIndex uint64        `json:"applied_index"`
	Lag          uint64        `json:"lag"` // log entries that are not applied yet
	// remaining time of the lease, the leader's permission to deliver; without a lease the member delivers nothing
	LeaseLeft       mail.Duration         `json:"lease_left"`
	DiskFree        int64                 `json:"disk_free"`  // free bytes on the disk of the data directory; -1 if unknown
	DiskTotal       int64                 `json:"disk_total"` // size of that disk in bytes; -1 if unknown
	ContentBytes    int64                 `json:"content_bytes"`
	ContentSegments int                   `json:"content_segments"`
	Refill          Refill                `json:"refill"` // progress of fetching missing content
	Scrub           Scrub                 `json:"scrub"`  // progress of checking stored content for damage
	StateBytes      int64                 `json:"state_bytes"`
	LogBytes        int64                 `json:"log_bytes"`                   // size of the Raft log
	TrackedSince    mail.Time             `json:"tracked_since,omitzero"`      // when the tracking records of the member begin
	CertNotAfter    mail.Time             `json:"cert_not_after"`              // when the member's certificate expires
	SMTPCerts       []Certificate         `json:"smtp_certificates,omitempty"` // certificates of the SMTP listeners
	Sessions        int                   `json:"smtp_sessions"`
	Uptime          mail.Duration         `json:"uptime"`
	Draining        bool                  `json:"draining,omitempty"`
	Pressure        Pressure              `json:"pressure"`
	Milters         []Milter              `json:"milters,omitempty"`
	Unusable        []UnusableDestination `json:"unusable_destinations,omitempty"` // destinations that accept no mail from this member
	// files, settings and listeners that do not work now, or would not after a restart
	Faults []string `json:"faults,omitempty"`

	Notices []Notice `json:"notices,omitempty"` // unusual conditions of members, as this member knows them

	// how old the replicated state is that this member knows; only set if there is no leader
	StateAge mail.Duration `json:"state_age,omitempty"`
}

// LeaderView has what only the leader knows. It is empty if the leader does not reply.
type LeaderView struct {
	TimeTrusted bool             `json:"time_trusted"`       // the clocks of a majority agree
	TimeAhead   mail.Duration    `json:"time_ahead"`         // how far the time of the boundary is ahead of these clocks
	TimeBehind  mail.Duration    `json:"time_behind"`        // how far it is behind them
	Progress    []MemberProgress `json:"progress,omitempty"` // the leader's measurements of the members
	// databases that the Active Manager cannot activate elsewhere
	Stuck []StuckDatabase `json:"stuck_databases,omitempty"`
	// why back pressure delays resubmission, and on which member
	RequestDelayReason string `json:"request_delay_reason,omitempty"`
	// active copies that seem to store no mail, by database
	Suspicions map[string]Suspicion `json:"suspicions,omitempty"`
}

// DiskUnknown is the free space or the size of a disk that cannot be measured.
const DiskUnknown = -1

// Notice describes an unusual condition of a member, for example that it does not vote, or that a second
// process with a clone of its data directory was refused.
type Notice struct {
	Member mail.MemberID `json:"id"`
	Name   string        `json:"member"`
	Text   string        `json:"text"`
}

// MemberReport is what every member reports about itself to the other members. It is not a document
// of the API, because not every role may read the settings.
type MemberReport struct {
	MemberStatus
	LeaderView LeaderView `json:"leader_view,omitzero"` // empty unless the member is the leader
	Refusal    *Check     `json:"refusal,omitempty"`    // why the member accepts no mail
	Settings   Settings   `json:"settings,omitzero"`
	Alert      Alert      `json:"alert,omitzero"`        // the last alert that the member knows
	AcceptRate float64    `json:"accept_rate,omitempty"` // messages per second, over the last ten seconds
	// since the start of the process: messages that it has accepted, and recipients to which it has delivered
	Accepted  uint64 `json:"accepted,omitempty"`
	Delivered uint64 `json:"delivered,omitempty"`
	// systemd has not started the process
	IsStandalone bool `json:"standalone,omitempty"`
	// destinations to which the member delivers, or that accept no mail from it
	Out []Outflow `json:"out,omitempty"`
	// shortages of shared resources, such as SMTP sessions, and how mailraft handles them
	Shortages []string `json:"shortages,omitempty"`
	// mailbox servers whose answers about recipients are unusual
	VerifyWarnings []string `json:"verify_warnings,omitempty"`
	// how long the member has not heard from other members; connected members are missing
	Unreachable map[mail.MemberID]mail.Duration `json:"unreachable,omitempty"`
	// the other members to which it is connected
	Connected []mail.MemberID `json:"connected,omitempty"`
	// it does not vote, because its data is outdated
	RolledBack bool `json:"rolled_back,omitempty"`
	// the latest hashes of its replicated state
	Hashes []MarkHash `json:"hashes,omitempty"`
	// how long other members have not answered its requests for their reports; set only in the asked member's own report
	Unanswered map[mail.MemberID]mail.Duration `json:"-"`
}

// Mark is a log entry at which every member hashes its state. The index alone does not identify it, because a boundary
// that continues from older disks uses indexes again.
type Mark struct {
	Index uint64    `json:"index"`
	At    mail.Time `json:"at"`
}

// MarkHash is the hash of one member's state at a mark.
type MarkHash struct {
	Mark Mark   `json:"mark"`
	Hash string `json:"hash"`
}

// AcceptsMail reports whether the member has a leader and a lease, and nothing keeps it from accepting mail.
func (r MemberReport) AcceptsMail() bool { return r.HasLease() && r.Refusal == nil }

// HasAllMail reports whether the member is known to lack no content of its shard. Refill covers only the log entries that
// the member has applied, and it has no lease until it has applied the others. After damage, only a check can tell.
func (r MemberReport) HasAllMail() bool {
	return r.HasLease() && !r.Refill.IsPending() && !r.Scrub.IsPending()
}

// HasLease reports whether the member knows a leader, and has a lease that has not ended.
func (r MemberReport) HasLease() bool { return r.Leader != 0 && r.LeaseLeft > 0 }

// Reports has the reports that one member has collected. The status of the boundary is a function of
// these reports and the replicated state.
type Reports struct {
	Self     mail.MemberID                  // the member that has collected them
	ByMember map[mail.MemberID]MemberReport // members that did not reply are missing
}

// Own returns the report of the member that has collected the reports.
func (r Reports) Own() MemberReport { return r.ByMember[r.Self] }

// OfLeader returns the report of the leader. If there is no leader or it did not reply, OfLeader
// returns an empty report and false.
func (r Reports) OfLeader() (MemberReport, bool) {
	report, ok := r.ByMember[r.Own().Leader]
	return report, ok
}

// Settings are settings in the files of a member that should be equal on all members.
type Settings struct {
	Values map[string]string   `json:"values,omitempty"`
	Lists  map[string][]string `json:"lists,omitempty"`
}

// Refill is the progress of fetching missing content. The counts begin with the start of
// the member.
type Refill struct {
	Missing       int64         `json:"missing"` // contents that messages need and the member lacks
	MissingBytes  int64         `json:"missing_bytes"`
	Unavailable   int64         `json:"unavailable,omitempty"`    // missing contents that could not be fetched yet
	Undelivered   int64         `json:"undelivered,omitempty"`    // unavailable contents that may belong to queued messages
	Counting      bool          `json:"counting,omitempty"`       // more content may be missing than was found so far
	RemainingTime mail.Duration `json:"remaining_time,omitempty"` // estimated remaining time
	Fetched       int64         `json:"fetched"`
	FetchedBytes  int64         `json:"fetched_bytes"`
	Damaged       int64         `json:"damaged"`  // damaged contents that were found
	Repaired      int64         `json:"repaired"` // damaged contents that were replaced from another member
}

// IsPending reports whether the member lacks content, or may lack some that it has not counted yet.
func (r Refill) IsPending() bool { return r.Missing > 0 || r.Counting }

// Scrub is the progress of checking stored content for damage.
type Scrub struct {
	Pass           int64     `json:"pass"`                      // number of the current or last check
	Bytes          int64     `json:"bytes"`                     // bytes read in this check
	TotalBytes     int64     `json:"total_bytes,omitempty"`     // approximate number of bytes to read
	Finished       mail.Time `json:"finished,omitzero"`         // when the last check ended
	Damaged        int64     `json:"damaged"`                   // damaged contents found since the start of the member
	LastDamage     string    `json:"last_damage,omitempty"`     // the last damage that was found
	LastDamageTime mail.Time `json:"last_damage_time,omitzero"` // when it was found
	Urgent         bool      `json:"urgent,omitempty"`          // damage was found, and not all content was checked since
	Unchecked      int       `json:"unchecked,omitempty"`       // number of files whose check has failed
	Error          string    `json:"error,omitempty"`           // why the check of the oldest of these files has failed
}

// IsPending reports whether some content does not count as intact until it is checked.
func (s Scrub) IsPending() bool { return s.Urgent || s.Unchecked > 0 }

// Milter is a mail filter that checks messages before they are accepted. The counts begin
// with the start of the member.
type Milter struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	// what happens to mail while the milter is away: tempfail, accept, quarantine
	WhenAway    string           `json:"when_away"`
	Away        bool             `json:"away,omitempty"` // the milter is unreachable or failing
	AwayFor     mail.Duration    `json:"away_for,omitempty"`
	Error       string           `json:"error,omitempty"`
	Connections int              `json:"connections"`
	Verdicts    map[string]int64 `json:"verdicts,omitempty"` // messages by decision
}

// UnusableDestination is a next hop or database that accepts no mail: it is unreachable, lacks the
// required TLS or password, or defers every message.
type UnusableDestination struct {
	Name  string        `json:"name"`            // people know the destination by this name
	Queue mail.QueueKey `json:"queue,omitempty"` // missing for the domains whose MX records cannot be found
	Since mail.Time     `json:"since"`           // time of the first of the failures in a row
	Error string        `json:"error"`
}

// Certificate is a certificate that SMTP clients see.
type Certificate struct {
	File      string    `json:"file"`
	NotBefore mail.Time `json:"not_before"`
	NotAfter  mail.Time `json:"not_after"`
}
