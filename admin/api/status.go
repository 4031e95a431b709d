package api

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Status is the response to GET /v1/status. It contains the cluster's overall
// health and the facts behind it. The headline sums these up in one sentence,
// the answers as yes-or-no questions, and the flow as the mail entering and
// leaving the cluster.
type Status struct {
	AsOf
	Health     string       `json:"health"`             // healthy, degraded or critical
	Reasons    []string     `json:"reasons"`            // why the cluster isn't healthy
	Warnings   []string     `json:"warnings,omitempty"` // risks that don't affect the health, such as too few sites
	Headline   Headline     `json:"headline"`
	Answers    Answers      `json:"answers"`
	Actions    []Action     `json:"actions,omitempty"` // suggested fixes
	Boundary   BoundaryInfo `json:"boundary"`
	Member     MemberStatus `json:"member"`      // the responding member
	Checks     []Check      `json:"checks"`      // checks that determine whether the responding member accepts mail
	LeaderView LeaderView   `json:"leader_view"` // information that only the leader has
	Members    []MemberInfo `json:"members"`
	Queue      QueueTotals  `json:"queue"`
	Flow       Flow         `json:"flow"`
	// names of the queues that an administrator has suspended, with "(all)"
	// standing for every queue
	Suspensions []string   `json:"suspended_queues"`
	Databases   []Database `json:"databases"`
	// health of the mail servers that run Postfix and Dovecot, if they send
	// reports; sorted by database and copy
	Servers   []Server      `json:"servers,omitempty"`
	Requests  RequestsInfo  `json:"requests"`
	SafetyNet SafetyNetInfo `json:"safetynet"`
	// The same problems as in reasons, indexed by stable keys. A problem keeps
	// its key for as long as it lasts, even if the counts and ages in its text
	// change. It has an extra key for each level that it has reached, which is
	// its key followed by " >= " and "critical" or a count: 2, 4, 8 and so on.
	Problems map[string]string `json:"problems,omitempty"`
	// Address lists whose most recent import failed.
	RefusedImports []tables.RejectedImport `json:"refused_imports,omitempty"`
}

// Now returns the current cluster time. st.AsOf.Time is the time of the last
// applied log entry, so it stands still while there is no leader. Now makes up
// for that by adding the age of the state.
func (st *Status) Now() mail.Time { return st.Time.Add(st.Member.StateAge.Std()) }

// Self returns the responding member, or the zero value if it isn't in the
// replicated state yet.
func (st *Status) Self() MemberInfo {
	for _, m := range st.Members {
		if m.ID == st.Member.ID {
			return m
		}
	}
	return MemberInfo{}
}

// LookupDatabase returns the named database, or nil if there isn't one.
func (st *Status) LookupDatabase(name string) *Database {
	for i := range st.Databases {
		if st.Databases[i].Name == name {
			return &st.Databases[i]
		}
	}
	return nil
}

// BoundaryInfo describes the cluster as a whole.
type BoundaryInfo struct {
	ID         string    `json:"id"`
	Name       string    `json:"name"`
	Generation uint64    `json:"generation"` // increases each time the cluster is recovered after losing its majority
	Created    mail.Time `json:"created,omitzero"`
	// whether the cluster has started accepting mail, which a new one does once
	// min-voters members have joined
	Opened bool `json:"opened"`
	// whether messages are replicated before they're accepted (the
	// shadow-redundancy-enabled parameter)
	Protected bool `json:"protected"`
	Voters    int  `json:"voters"`
	VotersUp  int  `json:"voters_up"`
	// number of disks that must store a message before it's accepted; the
	// lowest, if this differs between shards (groups of members that store the
	// same mail)
	Holders   int       `json:"holders"`
	Tolerance int       `json:"failure_tolerance"`   // how many members, whichever they are, can fail without stopping mail
	Lost      int       `json:"content_lost"`        // messages whose content was declared lost and hasn't been found since
	CAExpires mail.Time `json:"ca_expires,omitzero"` // when the CA, and therefore every certificate, expires
	// End of the grace period after an outage or time jump, during which
	// previously queued mail doesn't expire. Omitted once it has passed.
	GraceUntil mail.Time `json:"grace_until,omitzero"`
	// If the members' clocks have jumped ahead, when the cluster time will
	// follow them. Omitted if there hasn't been a jump.
	FollowJumpAt mail.Time `json:"follow_jump_at,omitzero"`
	// When the cluster will switch to a newer data format, after which members
	// can't be downgraded to the previous version. Only included if all members
	// support a newer format than the one in use.
	NextFormatAt mail.Time `json:"next_format_at,omitzero"`
	// A member whose disk, and with it the CA key, was stolen. Omitted once the
	// CA has been replaced.
	CompromisedMember string `json:"compromised_member,omitempty"`
	// When the current step of a CA rotation started. Omitted unless a rotation
	// is in progress.
	CARotationSince mail.Time        `json:"ca_rotation_since,omitzero"`
	Recovery        *tables.Recovery `json:"recovery,omitempty"` // the recovery that started this generation
	Restored        *tables.Restored `json:"restored,omitempty"` // the backup that the cluster was restored from
	// The period whose mail may be missing because all members were rolled back
	// to older disks.
	Rollback *tables.Rollback `json:"rollback,omitempty"`
}

// QueueTotals summarizes all queued messages.
type QueueTotals struct {
	Messages        int   `json:"messages"`
	Bytes           int64 `json:"bytes"`
	Deferred        int   `json:"deferred"`            // messages with no recipient due for an attempt
	Waiting         int   `json:"waiting_for_content"` // messages whose content isn't on any running member
	Poison          int   `json:"poison"`              // messages set aside because they caused internal errors
	NoShadow        int   `json:"without_shadow"`      // messages without a second member to take over delivery
	UnderReplicated int   `json:"under_replicated"`    // messages whose content may be stored on too few members
	Unrouted        int   `json:"unrouted"`            // messages with recipients that no longer have a destination
	// Messages that have been due for delivery to a database for at least 15
	// minutes, during which that database received no mail at all. Resubmitted
	// messages aren't counted.
	Overdue   int       `json:"overdue"`
	Oldest    mail.Time `json:"oldest,omitzero"`     // when the oldest message was accepted
	Truncated bool      `json:"truncated,omitempty"` // whether counting stopped before the end of the queue
}

// RequestsInfo summarizes the resubmit requests.
type RequestsInfo struct {
	Open int `json:"open"`
	// Number of activations (switches to another database copy) whose resubmit
	// requests failed to restore mail that users may be missing. Those that an
	// administrator has dismissed aren't counted.
	Incomplete int `json:"incomplete"`
	// Number of requests in each state. Finished requests are counted until
	// request-retention has elapsed.
	States map[string]int `json:"states"`
	Items  []Request      `json:"items"` // the first few open requests
}

// SafetyNetInfo describes how far back the Safety Net goes. Delivered mail
// normally expires from it after the hold time (safety-net-hold-time), and the
// other fields describe anything that is delaying expiry.
type SafetyNetInfo struct {
	HeldSince   mail.Time    `json:"held_since,omitzero"`    // all deliveries since this time are retained unless purged
	ExpiryPause *ExpiryPause `json:"expiry_pause,omitempty"` // set if expiry is paused after a loss of quorum
	Pins        []RequestPin `json:"pins,omitempty"`         // requests that still need deliveries older than the hold time
	// Set if members started with their clocks more than a day ahead. Nothing
	// expires before this time, regardless of expiry_pause.
	PausedUntil mail.Time         `json:"paused_until,omitzero"`
	Retained    []OutageRetention `json:"retained,omitempty"` // databases whose mail is retained past the hold time
}

// OutageRetention describes mail that is retained because its database is, or
// recently was, down or suspended. No message is kept more than 14 extra days.
type OutageRetention struct {
	Database string    `json:"database"`
	From     mail.Time `json:"from"`           // deliveries since this time are kept
	Until    mail.Time `json:"until,omitzero"` // when normal expiry resumes; omitted during the outage
}

// ExpiryPause explains why deliveries aren't expiring from the Safety Net.
// After a long period without a quorum, from no_quorum_from to no_quorum_until,
// all mail is retained until the active copies are known to be healthy.
type ExpiryPause struct {
	From  mail.Time `json:"no_quorum_from"`
	Until mail.Time `json:"no_quorum_until"`
	Ends  mail.Time `json:"ends"` // latest time at which expiry will resume
	// databases whose active copy hasn't been healthy or replaced since the
	// quorum returned
	Databases []string `json:"databases"`
}

// RequestPin is a resubmit request that is keeping deliveries from expiring
// after the hold time.
type RequestPin struct {
	Request string    `json:"request"`
	From    mail.Time `json:"from"` // time of the earliest such delivery
}

// Check is the result of testing one condition for accepting mail.
type Check struct {
	Name   CheckName `json:"name,omitempty"` // omitted if the member isn't accepting mail although all checks pass
	OK     bool      `json:"ok"`
	Reason string    `json:"reason,omitempty"` // why the check failed, or additional detail
	// if the check has no name, the kind of problem, such as hung-disk
	Kind    string `json:"kind,omitempty"`
	Subject string `json:"subject,omitempty"` // what has that problem, such as a mail filter
	// the resource that is running short, if any
	Resource string `json:"resource,omitempty"`
	// a command to fix a failed check or show more information
	Command string `json:"command,omitempty"`
}

// Describe returns the check's reason, prefixed with its name if it has one.
func (c *Check) Describe() string {
	if c.Name == "" {
		return c.Reason
	}
	return string(c.Name) + ": " + c.Reason
}

// CheckName identifies a condition for accepting mail.
type CheckName string

// Conditions that a member must meet to accept mail.
const (
	// it has a lease (permission to deliver), which only a leader with a quorum
	// can grant
	CheckQuorum    CheckName = "quorum"
	CheckMinVoters CheckName = "voters"     // at least min-voters members have joined
	CheckMember    CheckName = "member"     // the cluster hasn't marked it as down
	CheckDisk      CheckName = "disk"       // it has enough disk space
	CheckPressure  CheckName = "pressure"   // it isn't so short of resources that it refuses mail (back pressure)
	CheckInService CheckName = "in-service" // it isn't draining or shutting down
	CheckIsVoter   CheckName = "voter"      // it's a voter
	CheckShadow    CheckName = "shadow"     // another member can be its shadow server, if one is required
	CheckHolders   CheckName = "holders"    // full disks elsewhere haven't left too few members to store its messages
	CheckSettings  CheckName = "settings"   // a new cluster has applied its settings file; only listed until then
)

// Cluster health levels, which are also the exit codes of "mailraft status" and
// "mailraft check". Unknown means that the status couldn't be obtained.
const (
	Healthy  = 0
	Degraded = 1 // working, but another failure could stop it
	Critical = 2 // some mail isn't being accepted or delivered, or could be lost
	Unknown  = 3
)

var healthNames = []string{"healthy", "degraded", "critical", "unknown"}

// HealthName returns the name of a health level. It panics if code is out of range.
func HealthName(code int) string { return healthNames[code] }

// HealthCode returns the health level with the given name, or [Unknown] if the
// name isn't recognized.
func HealthCode(name string) int {
	if i := slices.Index(healthNames, name); i >= 0 {
		return i
	}
	return Unknown
}
