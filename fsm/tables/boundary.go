package tables

import (
	"slices"
	"time"

	"mailraft/internal/mail"
)

// Boundary is the single row that holds cluster-wide state ("boundary" is our
// name for the cluster). A command's result must depend only on the replicated
// state, so commands read things like the current leader and voters from here
// instead of querying Raft.
type Boundary struct {
	// The cluster's identity, and the CA that signs member certificates.

	Boundary   string    `cbor:"1,keyasint"` // random cluster ID; empty until the cluster is created
	Name       string    `cbor:"2,keyasint"`
	Generation uint64    `cbor:"3,keyasint"` // incremented by each recovery from a lost majority
	CA         []byte    `cbor:"4,keyasint"`
	CAKey      []byte    `cbor:"5,keyasint"` // encrypted private key
	Created    mail.Time `cbor:"6,keyasint"`

	// AwaitsSettings is set from the creation of a cluster with a settings file
	// until that's first applied. The members turn SMTP clients away meanwhile,
	// since they would reject every recipient permanently.
	AwaitsSettings bool `cbor:"85,keyasint,omitempty"`

	// Raft leadership and membership.

	// Opened is set once the cluster has reached min-voters. It doesn't accept
	// mail until then.
	Opened      bool            `cbor:"7,keyasint,omitempty"`
	Term        uint64          `cbor:"8,keyasint,omitempty"`
	Leader      mail.MemberID   `cbor:"9,keyasint,omitempty"` // the leader elected in Term
	Voters      []mail.MemberID `cbor:"10,keyasint,omitempty"`
	Learners    []mail.MemberID `cbor:"11,keyasint,omitempty"` // non-voters, which only receive the log
	Config      []byte          `cbor:"12,keyasint,omitempty"` // encoded raft.Configuration
	ConfigIndex uint64          `cbor:"13,keyasint,omitempty"` // log index of Config

	// The next few fields hold state that commands carry over between log
	// entries.
	//
	// LastGroupVersion is the most recently assigned version number. Each
	// change to a group creates a new version, so that expansions in progress
	// can keep using the old one. All groups share this counter.
	LastGroupVersion uint64 `cbor:"14,keyasint,omitempty"`
	// ProtectCursor is the index key at which the next Protect command resumes.
	ProtectCursor []byte `cbor:"15,keyasint,omitempty"`
	// PreviousSpan is the value that the shadow-resubmit-time-span parameter
	// had until it was changed at SpanChanged. See Tables.LongestSpan.
	PreviousSpan mail.Duration `cbor:"16,keyasint,omitempty"`
	SpanChanged  mail.Time     `cbor:"17,keyasint,omitempty"`
	LastRequest  uint64        `cbor:"21,keyasint,omitempty"` // number of the newest resubmit request

	// Expiry. Queued mail eventually bounces, and delivered mail is deleted
	// after the hold time. These fields keep an outage or a clock jump from
	// expiring everything at once.

	// QuorumLost and QuorumReturned are the start and end of a recent cluster
	// outage, meaning a gap of more than ten minutes between log entries. (Even
	// an idle cluster logs regular ticks.) No delivered mail expires while
	// they're set, in case a pending failover needs it. They're cleared once
	// the mailbox databases are healthy again, or one hold time after
	// QuorumReturned at the latest.
	QuorumReturned mail.Time `cbor:"22,keyasint,omitempty"`
	QuorumLost     mail.Time `cbor:"23,keyasint,omitempty"`
	// GraceFrom and GraceUntil are the grace period that starts when an outage
	// ends. Mail accepted before GraceFrom couldn't be retried during the
	// outage, so it won't bounce until GraceUntil. The period lasts an hour, or
	// message-expiration-timeout after a ClockStep at startup.
	GraceFrom  mail.Time `cbor:"40,keyasint,omitempty"`
	GraceUntil mail.Time `cbor:"41,keyasint,omitempty"`
	// FollowJumpAt is set when the members' clocks jump far ahead of log time.
	// Log time keeps running from its old value until it reaches FollowJumpAt,
	// and then catches up with the clocks if they're still ahead. The delay
	// allows time to correct a mistake, such as a wrong year. It's zero if no
	// jump is pending.
	FollowJumpAt mail.Time `cbor:"42,keyasint,omitempty"`
	// StartedAheadAt is set along with FollowJumpAt if the clocks were already
	// far ahead when the members started, so we can't tell how much time really
	// passed. It's the log time at which that was detected, and is cleared once
	// log time catches up or the clocks are corrected.
	StartedAheadAt mail.Time `cbor:"43,keyasint,omitempty"`
	// ClockStep is the last time that log time jumped to match clocks that were
	// far ahead, or zero if it never has. If they were ahead at startup, expiry
	// is paused for a while afterward (see grace.go).
	ClockStep ClockStep `cbor:"44,keyasint,omitzero"`
	// ResumedQueues lists the suspended queues that were recently resumed.
	// Their mail gets a grace period too.
	ResumedQueues []QueueGrace `cbor:"45,keyasint,omitempty"`
	// HeldFrom is how far back the Safety Net reached when the hold time was
	// last raised. Mail delivered earlier may already have been deleted, even
	// if it's within the new hold time.
	HeldFrom mail.Time `cbor:"24,keyasint,omitempty"`

	// Disaster recovery and other rare operations. Each pointer is nil unless
	// it applies. Recovery, Restored and Rollback are never cleared, and
	// describe the most recent such event.

	Recovery *Recovery   `cbor:"25,keyasint,omitempty"` // the cluster was recovered from one survivor after losing its majority
	Rotation *CARotation `cbor:"26,keyasint,omitempty"` // a CA rotation is in progress
	Restored *Restored   `cbor:"27,keyasint,omitempty"` // the cluster was restored from a backup after losing all members
	Rollback *Rollback   `cbor:"29,keyasint,omitempty"` // a majority was rolled back to older disks, so mail may be missing
	Format   uint64      `cbor:"28,keyasint,omitempty"` // newest log entry format enabled by an upgrade; zero means 1
	Theft    *Theft      `cbor:"50,keyasint,omitempty"` // an attacker has the key of a CA that's still trusted

	// Unreturned is nil unless mail has failed without a bounce reaching
	// its sender, and no administrator has confirmed that yet.
	Unreturned *Unreturned `cbor:"90,keyasint,omitempty"`

	// NextFormat is a newer format that all members support, or zero. The
	// leader enables it at NextFormatAt.
	NextFormat   uint64    `cbor:"70,keyasint,omitempty"`
	NextFormatAt mail.Time `cbor:"71,keyasint,omitempty"`

	// JoinSecrets holds the fingerprint of every join secret that a member has had,
	// oldest first. The first RevokedSecrets of them are revoked.
	JoinSecrets    []string `cbor:"80,keyasint,omitempty"`
	RevokedSecrets int      `cbor:"81,keyasint,omitempty"`
}

// JoinSecretPrefix precedes the secret's fingerprint in the Member.InvitedBy of a
// member that joined without a token.
const JoinSecretPrefix = "join-secret:"

// IsSecretRevoked reports whether the join secret with the given fingerprint was revoked.
func (b *Boundary) IsSecretRevoked(fingerprint string) bool {
	return slices.Contains(b.JoinSecrets[:b.RevokedSecrets], fingerprint)
}

// Theft records that a member was stolen or compromised. Its disk holds the CA
// key, so an attacker can issue certificates until the CA is replaced.
//
// The record is cleared by a CA rotation that starts after the member's
// removal. A rotation that was already in progress doesn't count, because the
// disk holds that new CA's key as well.
type Theft struct {
	Member string `cbor:"1,keyasint"` // name of the compromised member
	// StolenCAPin is the public key hash of the new CA if a rotation was in
	// progress, and empty otherwise. That CA is compromised too.
	StolenCAPin string `cbor:"2,keyasint,omitempty"`
}

// Boundary returns the cluster-wide row. It returns false if the cluster hasn't
// been created yet.
func (t Tables) Boundary() (Boundary, bool) {
	return load[Boundary](t, BoundaryKey)
}

func (t *Tx) PutBoundary(b Boundary) { t.Put(BoundaryKey, b) }

// GraceFor returns the end of the grace period for a message accepted at the
// given time. The message won't expire before then, however old it is. The
// result is zero for mail accepted after the outage.
func (b *Boundary) GraceFor(accepted mail.Time) mail.Time {
	if accepted >= b.GraceFrom {
		return 0
	}
	return b.GraceUntil
}

// UsesFormat reports whether the given log entry format has been enabled.
func (b *Boundary) UsesFormat(format uint64) bool { return format <= max(b.Format, 1) }

// PreviousSpanTTL is how long, in log time, LongestSpan takes the old value
// into account after shadow-resubmit-time-span changes. That's enough however
// long the span was, because leases are also capped at 10 seconds
// (cluster.MaxLease).
const PreviousSpanTTL = 30 * time.Second

// LongestSpan returns how long a member must be unreachable before its mail can
// be taken over. This is normally shadow-resubmit-time-span. A member can only
// deliver while it has a lease from the leader, and a lease expires within that
// time.
//
// Just after the parameter is lowered, a lease granted under the old value may
// still be valid. LongestSpan returns the old value during that period, so that
// two members can't deliver the same message concurrently.
func (t Tables) LongestSpan() time.Duration {
	span := t.Params().ShadowResubmitTimeSpan
	b, _ := t.Boundary()
	if t.Applied().Time < b.SpanChanged.Add(PreviousSpanTTL) {
		span = max(span, b.PreviousSpan.Std())
	}
	return span
}

// Recovery describes the recovery that started the cluster's current generation
// after a majority of the voters was lost.
type Recovery struct {
	Generation uint64    `cbor:"1,keyasint" json:"generation"`
	At         mail.Time `cbor:"2,keyasint" json:"at"`
	Index      uint64    `cbor:"3,keyasint" json:"index"` // log index of the recovery
	// The last log index known to be committed. Later entries may have existed
	// only in the survivor's log.
	CertainIndex uint64        `cbor:"4,keyasint" json:"certain_index"`
	Survivor     mail.MemberID `cbor:"5,keyasint" json:"survivor"` // the member whose disk the cluster was recovered from
	By           string        `cbor:"6,keyasint,omitempty" json:"by,omitempty"`
	Reason       string        `cbor:"7,keyasint,omitempty" json:"reason,omitempty"`
	Config       []byte        `cbor:"8,keyasint,omitempty" json:"-"` // encoded raft.Configuration from before the recovery
}

// Rollback describes a period from which mail may be missing because a majority
// of the members was rolled back to older disks. The cluster's status warns
// about it until an administrator confirms the loss, and it then records who
// did so and why.
type Rollback struct {
	From      mail.Time `cbor:"1,keyasint" json:"from"`
	Until     mail.Time `cbor:"2,keyasint" json:"until"`
	Confirmed mail.Time `cbor:"3,keyasint,omitempty" json:"confirmed,omitzero"` // when an administrator confirmed the loss, if one has
	By        string    `cbor:"4,keyasint,omitempty" json:"by,omitempty"`
	Reason    string    `cbor:"5,keyasint,omitempty" json:"reason,omitempty"`
}

// Restored describes the backup that the cluster was restored from, and who
// restored it and why.
type Restored struct {
	PreviousID string    `cbor:"1,keyasint" json:"previous_id"`                // ID of the cluster that was backed up
	Index      uint64    `cbor:"2,keyasint" json:"index"`                      // last log index in the backup
	BackupTime mail.Time `cbor:"3,keyasint" json:"backup_time"`                // when the backup was taken; anything later is unknown
	Resumed    mail.Time `cbor:"4,keyasint,omitempty" json:"resumed,omitzero"` // when an administrator resumed delivery, if one has
	By         string    `cbor:"5,keyasint,omitempty" json:"by,omitempty"`
	Reason     string    `cbor:"6,keyasint,omitempty" json:"reason,omitempty"`
}

// Suspended reports whether a restored cluster is still waiting for an
// administrator to resume delivery. The cluster makes no automatic decisions
// until then. Suspended returns false if r is nil.
func (r *Restored) Suspended() bool { return r != nil && r.Resumed == 0 }

// PausedByRestore reports whether Safety Net expiry is paused because the
// cluster was restored from a backup. The pause lasts until
// safety-net-hold-time after delivery resumes, which gives the administrator
// time to work out what the mailbox servers are missing and resubmit it.
//
// r describes the restore, even if the pause is over. It's nil if the cluster
// was never restored.
func (t Tables) PausedByRestore(now mail.Time) (r *Restored, ok bool) {
	s := t.Settings()
	r = s.Boundary.Restored
	if r == nil {
		return nil, false
	}
	return r, r.Suspended() || now < r.Resumed.Add(s.Params.SafetyNetHoldTime)
}
