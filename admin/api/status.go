package api

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Status is the reply of GET /v1/status: everything that administrators and monitoring need in order to judge the
// boundary. It begins with the verdict, and continues with the facts that the verdict was derived from.
type Status struct {
	AsOf
	Health      string        `json:"health"`             // healthy, degraded, critical
	Reasons     []string      `json:"reasons"`            // why the boundary is not healthy
	Warnings    []string      `json:"warnings,omitempty"` // weaknesses that do not change the health, such as too few sites
	Headline    Headline      `json:"headline"`
	Answers     Answers       `json:"answers"`
	Actions     []Action      `json:"actions,omitempty"` // what helps now
	Boundary    BoundaryInfo  `json:"boundary"`
	Member      MemberStatus  `json:"member"`      // the member that replies
	Checks      []Check       `json:"checks"`      // whether that member accepts mail
	LeaderView  LeaderView    `json:"leader_view"` // what only the leader knows
	Members     []MemberInfo  `json:"members"`
	Queue       QueueTotals   `json:"queue"`
	Flow        Flow          `json:"flow"`
	Suspensions []string      `json:"suspended_queues"`
	Databases   []Database    `json:"databases"`
	Servers     []Server      `json:"servers,omitempty"` // the servers of a site behind Postfix, by database and copy
	Requests    RequestsInfo  `json:"requests"`
	SafetyNet   SafetyNetInfo `json:"safetynet"`
	// The reasons by keys that stay the same while a problem lasts, although its counts and ages change.
	Problems map[string]string `json:"problems,omitempty"`
	// Imports that have changed nothing, because they need the consent of an administrator.
	RefusedImports []tables.ImportRefusal `json:"refused_imports,omitempty"`
}

// Now returns the present time of the boundary. Without a leader, the time of the state stands still.
func (st *Status) Now() mail.Time { return st.Time.Add(st.Member.StateAge.Std()) }

// Self returns the member that replies, or an empty member if the state does not have it yet.
func (st *Status) Self() MemberInfo {
	for _, m := range st.Members {
		if m.ID == st.Member.ID {
			return m
		}
	}
	return MemberInfo{}
}

// FindDatabase returns the database with a name, or nil.
func (st *Status) FindDatabase(name string) *Database {
	for i := range st.Databases {
		if st.Databases[i].Name == name {
			return &st.Databases[i]
		}
	}
	return nil
}

// BoundaryInfo describes the boundary as a whole.
type BoundaryInfo struct {
	ID         string    `json:"id"`
	Name       string    `json:"name"`
	Generation uint64    `json:"generation"` // increases when the boundary is recovered after the loss of a majority
	Created    mail.Time `json:"created,omitzero"`
	Opened     bool      `json:"opened"`    // min-voters members have joined, so that SMTP is open
	Protected  bool      `json:"protected"` // the parameter shadow-redundancy-enabled
	Voters     int       `json:"voters"`
	VotersUp   int       `json:"voters_up"`
	Holders    int       `json:"holders"`             // disks that have a message before it is accepted, in the smallest shard
	Tolerance  int       `json:"failure_tolerance"`   // members that may fail, whichever they are, without stopping any mail
	Lost       int       `json:"content_lost"`        // messages without content on any member
	CAExpires  mail.Time `json:"ca_expires,omitzero"` // when the CA expires, and all certificates with it
	// until when queued mail from before an outage or a jump of the time does not expire; missing afterwards
	GraceUntil mail.Time `json:"grace_until,omitzero"`
	// when the time of the boundary will follow clocks that have jumped ahead; missing without a jump
	FollowJumpAt mail.Time `json:"follow_jump_at,omitzero"`
	// until when the members can go back to the previous version; missing unless all know a newer format than is used
	NextFormatAt mail.Time `json:"next_format_at,omitzero"`
	// member whose thief has the key of the CA; missing when the CA was replaced
	StolenMember string `json:"stolen_member,omitempty"`
	// since when a rotation of the CA is in its current step; missing if there is none
	CARotationSince mail.Time        `json:"ca_rotation_since,omitzero"`
	Recovery        *tables.Recovery `json:"recovery,omitempty"` // how this generation began after the loss of a majority
	Restored        *tables.Restored `json:"restored,omitempty"` // the backup that the boundary was restored from
	// time whose mail may be missing, because all members continued with older disks
	Rollback *tables.Rollback `json:"rollback,omitempty"`
}

// QueueTotals counts the active messages.
type QueueTotals struct {
	Messages   int       `json:"messages"`
	Bytes      int64     `json:"bytes"`
	Deferred   int       `json:"deferred"`            // messages of which no recipient is due
	Waiting    int       `json:"waiting_for_content"` // no running member has the content
	Poison     int       `json:"poison"`              // messages that are set aside because they caused internal errors
	NoShadow   int       `json:"without_shadow"`      // messages without a shadow server
	FewHolders int       `json:"few_holders"`         // the content may be on too few members
	Unrouted   int       `json:"unrouted"`            // messages with recipients for which the directory has no destination any more
	Overdue    int       `json:"overdue"`             // messages for a database whose delivery should have been attempted long ago
	Oldest     mail.Time `json:"oldest,omitzero"`     // when the oldest message was accepted
	Truncated  bool      `json:"truncated,omitempty"` // there are more messages than were counted
}

// RequestsInfo sums up the resubmit requests.
type RequestsInfo struct {
	Open int `json:"open"`
	// number of requests of activations that could not restore mail which users may lack, and that were not dismissed
	Incomplete int `json:"incomplete"`
	// number of requests in each state; requests that ended are counted until
	// request-retention is over
	States map[string]int `json:"states"`
	Items  []Request      `json:"items"` // the first open requests
}

// SafetyNetInfo says how far back the Safety Net reaches, and why.
type SafetyNetInfo struct {
	HeldSince   mail.Time    `json:"held_since,omitzero"`    // all deliveries since then are kept, unless they were purged
	ExpiryPause *ExpiryPause `json:"expiry_pause,omitempty"` // why nothing expires
	Pins        []RequestPin `json:"pins,omitempty"`         // requests that need deliveries older than the hold time
	// nothing expires before this time, because members started with their clocks more than a day ahead
	PausedUntil mail.Time         `json:"paused_until,omitzero"`
	Retained    []OutageRetention `json:"retained,omitempty"` // databases whose mail is kept past the hold time
}

// OutageRetention describes mail that is retained because its database is, or
// recently was, down or suspended. No message is kept more than 14 extra days.
type OutageRetention struct {
	Database string    `json:"database"`
	From     mail.Time `json:"from"`           // deliveries since this time are kept
	Until    mail.Time `json:"until,omitzero"` // when normal expiry resumes; missing while the outage lasts
}

// ExpiryPause is the reason why no delivery expires. After a long time without a quorum,
// everything is kept until the active copies are known to be healthy.
type ExpiryPause struct {
	From  mail.Time `json:"no_quorum_from"`
	Until mail.Time `json:"no_quorum_until"`
	Ends  mail.Time `json:"ends"` // when deliveries expire again at the latest
	// databases with an active copy that was neither healthy nor replaced since then
	Databases []string `json:"databases"`
}

// RequestPin is a request that keeps deliveries beyond the hold time.
type RequestPin struct {
	Request string    `json:"request"`
	From    mail.Time `json:"from"` // time of the first of these deliveries
}

// Check is one condition for accepting mail.
type Check struct {
	Name   CheckName `json:"name,omitempty"` // missing if a member refuses mail although all its checks pass
	OK     bool      `json:"ok"`
	Reason string    `json:"reason,omitempty"` // why the check fails, or a detail
	// the resource that is short, if there is one
	Resource string `json:"resource,omitempty"`
	// the command that helps if the check fails, or shows more
	Command string `json:"command,omitempty"`
}

// Describe returns the name of a failed check and its reason.
func (c *Check) Describe() string {
	if c.Name == "" {
		return c.Reason
	}
	return string(c.Name) + ": " + c.Reason
}

// CheckName names a condition for accepting mail.
type CheckName string

// The conditions under which a member accepts mail.
const (
	CheckQuorum    CheckName = "quorum"     // the member has a lease, which only a leader with a quorum can grant
	CheckVoters    CheckName = "voters"     // min-voters members have joined
	CheckMember    CheckName = "member"     // the boundary has not marked the member as down
	CheckDisk      CheckName = "disk"       // its disk has room
	CheckPressure  CheckName = "pressure"   // its back pressure is not high
	CheckInService CheckName = "in-service" // it is not being drained or shut down
	CheckVoter     CheckName = "voter"      // it has a vote
	CheckShadow    CheckName = "shadow"     // another member can store its messages
	CheckHolders   CheckName = "holders"    // full disks do not keep the other members from storing them
)

// The health of a boundary, as the exit codes of the commands status and check.
const (
	Healthy  = 0
	Degraded = 1 // works, but another failure may stop it
	Critical = 2 // does not accept or deliver some mail, or may lose it
	Unknown  = 3
)

var healthNames = []string{"healthy", "degraded", "critical", "unknown"}

// HealthName returns the name of an exit code.
func HealthName(code int) string { return healthNames[code] }

// HealthCode returns the exit code for a name, or Unknown.
func HealthCode(name string) int {
	if i := slices.Index(healthNames, name); i >= 0 {
		return i
	}
	return Unknown
}
