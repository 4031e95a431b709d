package tables

import (
	"time"

	"mailraft/internal/mail"
)

// Boundary is the row about the boundary as a whole. It has the facts of which there is only one: the identity and the
// certificate authority (CA), the leader and the voters, some counters, and the remaining facts about the last outage
// or disaster. Commands read them from here, because the result of a command may depend on nothing but the state.
//
// There are three kinds of disaster, each with a field of its own:
//
//   - Recovery: a majority of the voters was lost for good, and the boundary continues from one survivor.
//   - Restored: all members were lost, and a new boundary was made from a backup.
//   - Rollback: a majority continued with older disks, such as snapshots of virtual machines.
type Boundary struct {
	Boundary   string    `cbor:"1,keyasint"` // a random text that identifies the boundary; empty means that it is not founded yet
	Name       string    `cbor:"2,keyasint"`
	Generation uint64    `cbor:"3,keyasint"` // grows by one when the boundary is recovered without a majority
	CA         []byte    `cbor:"4,keyasint"`
	CAKey      []byte    `cbor:"5,keyasint"` // private key, encrypted
	Created    mail.Time `cbor:"6,keyasint"`
	// Opened is set once the number of voters has reached the parameter min-voters. Before that, no mail is accepted.
	Opened      bool            `cbor:"7,keyasint,omitempty"`
	Term        uint64          `cbor:"8,keyasint,omitempty"`
	Leader      mail.MemberID   `cbor:"9,keyasint,omitempty"` // leader of Term
	Voters      []mail.MemberID `cbor:"10,keyasint,omitempty"`
	Learners    []mail.MemberID `cbor:"11,keyasint,omitempty"` // these members get the log, but do not vote yet
	Config      []byte          `cbor:"12,keyasint,omitempty"` // encoded raft.Configuration
	ConfigIndex uint64          `cbor:"13,keyasint,omitempty"` // log index of Config
	// LastGroupVersion numbers the versions of the groups (mailing lists) in the directory.
	LastGroupVersion uint64 `cbor:"14,keyasint,omitempty"`
	// ProtectCursor is where the command Protect continues. That command goes through the queued messages that have too
	// few holders, or lack a primary or shadow server.
	ProtectCursor []byte `cbor:"15,keyasint,omitempty"`
	// PreviousSpan is the value of shadow-resubmit-time-span before its last change, which was at SpanChanged.
	// LongestSpan explains the parameter, and why its old value matters.
	PreviousSpan mail.Duration `cbor:"16,keyasint,omitempty"`
	SpanChanged  mail.Time     `cbor:"17,keyasint,omitempty"`
	LastRequest  uint64        `cbor:"21,keyasint,omitempty"` // the newest resubmit request has this number
	// QuorumReturned is when the quorum returned after an outage. From then on, no delivered mail expires
	// until the mailbox databases are healthy again.
	QuorumReturned mail.Time `cbor:"22,keyasint,omitempty"`
	QuorumLost     mail.Time `cbor:"23,keyasint,omitempty"` // when that outage began
	// Mail that was queued at GraceFrom, the end of an outage, is not returned before GraceUntil.
	GraceFrom  mail.Time `cbor:"40,keyasint,omitempty"`
	GraceUntil mail.Time `cbor:"41,keyasint,omitempty"`
	// FollowJumpAt is when the common time may follow clocks that have jumped ahead. It is zero without a jump.
	FollowJumpAt mail.Time `cbor:"42,keyasint,omitempty"`
	// HeldFrom is set when the hold time is made longer. Mail that was delivered before HeldFrom may have expired under
	// the shorter time.
	HeldFrom mail.Time   `cbor:"24,keyasint,omitempty"`
	Recovery *Recovery   `cbor:"25,keyasint,omitempty"` // how this generation began; nil in the first
	Rotation *CARotation `cbor:"26,keyasint,omitempty"` // unfinished exchange of the CA; nil: none
	Restored *Restored   `cbor:"27,keyasint,omitempty"` // backup from which the boundary was restored; nil: none
	// Rollback is the last time that mail may have been lost because members were set back to older disks, or
	// nil.
	Rollback *Rollback `cbor:"29,keyasint,omitempty"`
	Format   uint64    `cbor:"28,keyasint,omitempty"` // newest format of entries that may be in the log; zero means 1
	Theft    *Theft    `cbor:"50,keyasint,omitempty"` // nil unless a thief has the key of a CA that is still trusted

	// NextFormat is a newer format that all members know, or zero. The leader begins to use it at NextFormatAt.
	NextFormat   uint64    `cbor:"70,keyasint,omitempty"`
	NextFormatAt mail.Time `cbor:"71,keyasint,omitempty"`
}

// Theft records that a member was stolen. Its disk has the key of the CA, so the thief can make certificates
// until a rotation is finished that has begun after the removal of the member.
type Theft struct {
	Member string `cbor:"1,keyasint"` // the stolen member had this name
	// KnownPin identifies the new CA of a rotation that was under way. The thief has the key of this CA too.
	KnownPin string `cbor:"2,keyasint,omitempty"`
}

// Boundary returns the row about the boundary. ok is false before the boundary was
// created.
func (t Tables) Boundary() (Boundary, bool) {
	return load[Boundary](t, BoundaryKey)
}

// PutBoundary writes the row about the boundary.
func (t *Tx) PutBoundary(b Boundary) { t.Put(BoundaryKey, b) }

// GraceFor returns the time before which a message is not returned, however old it is, or zero.
func (b *Boundary) GraceFor(accepted mail.Time) mail.Time {
	if accepted >= b.GraceFrom {
		return 0
	}
	return b.GraceUntil
}

// Count returns how many members satisfy has.
func Count[M any](members []M, has func(M) bool) (n int) {
	for _, m := range members {
		if has(m) {
			n++
		}
	}
	return n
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
	// Entries after this one may have been only in the log of the survivor.
	CertainIndex uint64        `cbor:"4,keyasint" json:"certain_index"`
	Survivor     mail.MemberID `cbor:"5,keyasint" json:"survivor"` // the boundary has continued from the disk of this member
	By           string        `cbor:"6,keyasint,omitempty" json:"by,omitempty"`
	Reason       string        `cbor:"7,keyasint,omitempty" json:"reason,omitempty"`
	Config       []byte        `cbor:"8,keyasint,omitempty" json:"-"` // encoded raft.Configuration before the recovery
}

// Rollback describes the time whose mail may be missing, because a majority of the members was set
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
	return r, r != nil && (r.Suspended() || now < r.Resumed.Add(s.Params.SafetyNetHoldTime))
}
