package tables

import (
	"time"

	"mailraft/internal/mail"
)

// Boundary is the row about the boundary, the cluster of members, as a whole. It has the facts of which there is only one.
// Commands read them from here, because the result of a command may depend on nothing but the state.
type Boundary struct {
	// The identity of the boundary, and the certificate authority (CA) that signs the certificates of its members.

	Boundary   string    `cbor:"1,keyasint"` // a random text that identifies the boundary; empty means that it is not founded yet
	Name       string    `cbor:"2,keyasint"`
	Generation uint64    `cbor:"3,keyasint"` // grows by one when the boundary is recovered without a majority
	CA         []byte    `cbor:"4,keyasint"`
	CAKey      []byte    `cbor:"5,keyasint"` // private key, encrypted
	Created    mail.Time `cbor:"6,keyasint"`

	// The leader and the voters of Raft.

	// Opened is set once the number of voters has reached the parameter min-voters. Before that, no mail is accepted.
	Opened      bool            `cbor:"7,keyasint,omitempty"`
	Term        uint64          `cbor:"8,keyasint,omitempty"`
	Leader      mail.MemberID   `cbor:"9,keyasint,omitempty"` // leader of Term
	Voters      []mail.MemberID `cbor:"10,keyasint,omitempty"`
	Learners    []mail.MemberID `cbor:"11,keyasint,omitempty"` // these members get the log, but do not vote yet
	Config      []byte          `cbor:"12,keyasint,omitempty"` // encoded raft.Configuration
	ConfigIndex uint64          `cbor:"13,keyasint,omitempty"` // log index of Config

	// Values that a command must remember from one log entry to the next.

	// LastGroupVersion numbers the versions of the groups (mailing lists) in the directory.
	LastGroupVersion uint64 `cbor:"14,keyasint,omitempty"`
	// ProtectCursor is where the command Protect continues. That command goes through the queued messages that too few
	// members have stored, or that lack a member to deliver them or to stand by.
	ProtectCursor []byte `cbor:"15,keyasint,omitempty"`
	// PreviousSpan is the value of shadow-resubmit-time-span before its last change, which was at SpanChanged.
	// LongestSpan explains the parameter, and why its old value matters.
	PreviousSpan mail.Duration `cbor:"16,keyasint,omitempty"`
	SpanChanged  mail.Time     `cbor:"17,keyasint,omitempty"`
	LastRequest  uint64        `cbor:"21,keyasint,omitempty"` // the newest resubmit request has this number

	// The age of mail. Queued mail is returned to its sender when it is too old, and delivered mail is deleted after the
	// hold time. After an outage or a jump of the clocks, all mail is old at once. These times keep that from harming mail.

	// QuorumReturned is when the last outage ended, and QuorumLost is when it began. From QuorumReturned on, no delivered
	// mail is deleted until the mailbox databases are healthy again, because a failover may need that mail.
	QuorumReturned mail.Time `cbor:"22,keyasint,omitempty"`
	QuorumLost     mail.Time `cbor:"23,keyasint,omitempty"`
	// GraceFrom is the end of an outage. Mail that was queued then could not be tried during the outage, so it is not
	// returned to its sender before GraceUntil: an hour later, or message-expiration-timeout after a ClockStep.
	GraceFrom  mail.Time `cbor:"40,keyasint,omitempty"`
	GraceUntil mail.Time `cbor:"41,keyasint,omitempty"`
	// FollowJumpAt is set when the clocks of the members jump ahead, say by a year. That may be a mistake, so the time in
	// the log entries follows only at FollowJumpAt, if the jump lasts until then. It is zero without a jump.
	FollowJumpAt mail.Time `cbor:"42,keyasint,omitempty"`
	// StartedAheadAt is when the pending jump was noticed, if members started with it. Step is the last one adopted.
	StartedAheadAt mail.Time `cbor:"43,keyasint,omitempty"`
	Step           ClockStep `cbor:"44,keyasint,omitzero"`
	// Resumed lists the queues that were resumed recently.
	Resumed []QueueGrace `cbor:"45,keyasint,omitempty"`
	// HeldFrom is set when the hold time is made longer, which brings no deleted mail back. Mail that was delivered before
	// HeldFrom may be gone, although it is younger than the new hold time.
	HeldFrom mail.Time `cbor:"24,keyasint,omitempty"`

	// Disasters and rare operations. Each pointer is nil unless its event has happened.

	Recovery *Recovery   `cbor:"25,keyasint,omitempty"` // a majority was lost for good, and one survivor has continued
	Rotation *CARotation `cbor:"26,keyasint,omitempty"` // the CA is being replaced
	Restored *Restored   `cbor:"27,keyasint,omitempty"` // all members were lost, and this boundary was made from a backup
	Rollback *Rollback   `cbor:"29,keyasint,omitempty"` // a majority has continued with older disks, so mail may be missing
	Format   uint64      `cbor:"28,keyasint,omitempty"` // newest format of log entries that upgrades have enabled; zero means 1
	Theft    *Theft      `cbor:"50,keyasint,omitempty"` // a thief has the key of a CA that is still trusted

	// NextFormat is a newer format that all members know, or zero. The leader begins to use it at NextFormatAt.
	NextFormat   uint64    `cbor:"70,keyasint,omitempty"`
	NextFormatAt mail.Time `cbor:"71,keyasint,omitempty"`
}

// Theft records that a member was stolen. Its disk has the key of the CA, so the thief can make certificates until the CA
// is replaced. A replacement (rotation) that was under way at the theft does not help, because the disk has the key of
// that new CA too. Only a rotation that begins after the removal of the member ends the theft.
type Theft struct {
	Member string `cbor:"1,keyasint"` // the stolen member had this name
	// KnownPin is the hash of the new CA's public key, if a rotation was under way. Otherwise it is empty.
	KnownPin string `cbor:"2,keyasint,omitempty"`
}

// Boundary returns the row about the boundary. ok is false before the boundary was
// created.
func (t Tables) Boundary() (Boundary, bool) {
	return load[Boundary](t, BoundaryKey)
}

// PutBoundary writes the row about the boundary.
func (t *Tx) PutBoundary(b Boundary) { t.Put(BoundaryKey, b) }

// GraceFor returns the time before which a message is not returned to its sender, however old it is. It returns zero for
// a message that was accepted after the last outage.
func (b *Boundary) GraceFor(accepted mail.Time) mail.Time {
	if accepted >= b.GraceFrom {
		return 0
	}
	return b.GraceUntil
}

// Uses reports whether entries of the given format may be in the log.
func (b *Boundary) Uses(format uint64) bool { return format <= max(b.Format, 1) }

// SpanMemory is for how long after a change of shadow-resubmit-time-span LongestSpan still considers the old value.
// It is measured in the time of the log entries, and includes a safety margin.
const SpanMemory = 30 * time.Second

// LongestSpan returns how long a member must be unreachable before other members may take over its mail. Normally
// that is the parameter shadow-resubmit-time-span. A member delivers only while it has a lease, a permission from
// the leader that ends within this span. Shortly after the parameter was lowered, a lease from before may still be
// valid. Then the old value counts, so that two members never deliver the same mail at once.
func (t Tables) LongestSpan() time.Duration {
	span := t.Params().ShadowResubmitTimeSpan
	b, _ := t.Boundary()
	if t.Applied().Time < b.SpanChanged.Add(SpanMemory) {
		span = max(span, b.PreviousSpan.Std())
	}
	return span
}

// Recovery describes how the present generation of the boundary began, after a
// majority of the voters was lost.
type Recovery struct {
	Generation uint64    `cbor:"1,keyasint" json:"generation"`
	At         mail.Time `cbor:"2,keyasint" json:"at"`
	Index      uint64    `cbor:"3,keyasint" json:"index"` // the recovery has this log index
	// CertainIndex is the last entry that is known to be committed. Later ones may have been only in the log of the survivor.
	CertainIndex uint64        `cbor:"4,keyasint" json:"certain_index"`
	Survivor     mail.MemberID `cbor:"5,keyasint" json:"survivor"` // the boundary has continued from the disk of this member
	By           string        `cbor:"6,keyasint,omitempty" json:"by,omitempty"`
	Reason       string        `cbor:"7,keyasint,omitempty" json:"reason,omitempty"`
	Config       []byte        `cbor:"8,keyasint,omitempty" json:"-"` // encoded raft.Configuration before the recovery
}

// Rollback describes the time whose mail may be missing, because a majority of the members was rolled
// back to older disks.
type Rollback struct {
	From      mail.Time `cbor:"1,keyasint" json:"from"`
	Until     mail.Time `cbor:"2,keyasint" json:"until"`
	Confirmed mail.Time `cbor:"3,keyasint,omitempty" json:"confirmed,omitzero"` // when an operator has confirmed it; zero: not yet
	By        string    `cbor:"4,keyasint,omitempty" json:"by,omitempty"`
	Reason    string    `cbor:"5,keyasint,omitempty" json:"reason,omitempty"`
}

// Restored describes the backup from which a boundary was restored.
type Restored struct {
	PreviousID string    `cbor:"1,keyasint" json:"previous_id"`                // identity of the boundary in the backup
	Index      uint64    `cbor:"2,keyasint" json:"index"`                      // last log index in the backup
	BackupTime mail.Time `cbor:"3,keyasint" json:"backup_time"`                // time of the backup; later events are unknown
	Resumed    mail.Time `cbor:"4,keyasint,omitempty" json:"resumed,omitzero"` // when an operator resumed delivery; zero: not yet
	By         string    `cbor:"5,keyasint,omitempty" json:"by,omitempty"`
	Reason     string    `cbor:"6,keyasint,omitempty" json:"reason,omitempty"`
}

// Suspended reports whether the boundary was restored from a backup, and no operator
// has resumed delivery yet. Until then no automatic decisions are made. It is false
// for nil.
func (r *Restored) Suspended() bool { return r != nil && r.Resumed == 0 }

// PausedByRestore reports whether no delivered mail may expire, because the boundary was restored from a backup.
// Normally members keep such mail for safety-net-hold-time. After a restore they keep all of it until that time has
// passed since delivery was resumed. So the operator can find out what the mailbox servers lack, and send it again.
func (t Tables) PausedByRestore(now mail.Time) (r *Restored, ok bool) {
	s := t.Settings()
	r = s.Boundary.Restored
	if r == nil {
		return nil, false
	}
	return r, r.Suspended() || now < r.Resumed.Add(s.Params.SafetyNetHoldTime)
}
