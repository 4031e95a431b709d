package tables

import (
	"time"

	"mailraft/internal/mail"
)

// Boundary is the row about the boundary, the Raft group of all members, as a whole. It has the facts of
// which there is only one: the identity and the certificate authority (CA), the leader and the voters,
// some counters, and what is still known about the last outage or disaster. Commands read them from here,
// because the result of a command may depend on nothing but the state.
type Boundary struct {
	Boundary         string          `cbor:"1,keyasint"` // random identity
	Name             string          `cbor:"2,keyasint"`
	Generation       uint64          `cbor:"3,keyasint"` // grows by one when the boundary is recovered without a majority
	CA               []byte          `cbor:"4,keyasint"`
	CAKey            []byte          `cbor:"5,keyasint"` // private key, encrypted
	Created          mail.Time       `cbor:"6,keyasint"`
	Opened           bool            `cbor:"7,keyasint,omitempty"` // mail is accepted, because there were min-voters once
	Term             uint64          `cbor:"8,keyasint,omitempty"`
	Leader           mail.MemberID   `cbor:"9,keyasint,omitempty"` // leader of Term
	Voters           []mail.MemberID `cbor:"10,keyasint,omitempty"`
	Learners         []mail.MemberID `cbor:"11,keyasint,omitempty"`
	Config           []byte          `cbor:"12,keyasint,omitempty"` // encoded raft.Configuration
	ConfigIndex      uint64          `cbor:"13,keyasint,omitempty"` // log index of Config
	LastGroupVersion uint64          `cbor:"14,keyasint,omitempty"` // last version number of a group
	ProtectCursor    []byte          `cbor:"15,keyasint,omitempty"` // last index key that Protect has processed
	PreviousSpan     mail.Duration   `cbor:"16,keyasint,omitempty"` // shadow-resubmit-time-span before its last change
	SpanChanged      mail.Time       `cbor:"17,keyasint,omitempty"` // time of that change
	NextVoters       []mail.MemberID `cbor:"18,keyasint,omitempty"` // announced voters; see command.VotersChange
	// NextVotersIndex is the log index of the announcement. It is zero if the voters do not change.
	NextVotersIndex uint64 `cbor:"19,keyasint,omitempty"`
	NextVotersBase  uint64 `cbor:"20,keyasint,omitempty"` // log index of the configuration that will change
	LastRequest     uint64 `cbor:"21,keyasint,omitempty"` // number of the last resubmit request
	// QuorumReturned is when the quorum returned after an outage. From then on, no delivered mail expires
	// until the mailbox databases are healthy again.
	QuorumReturned mail.Time `cbor:"22,keyasint,omitempty"`
	QuorumLost     mail.Time `cbor:"23,keyasint,omitempty"` // when that outage began
	// HeldFrom is the time before which delivered mail may have expired, because the hold time was shorter
	// then.
	HeldFrom mail.Time   `cbor:"24,keyasint,omitempty"`
	Recovery *Recovery   `cbor:"25,keyasint,omitempty"` // how this generation began; nil in the first
	Rotation *CARotation `cbor:"26,keyasint,omitempty"` // unfinished exchange of the CA; nil: none
	Restored *Restored   `cbor:"27,keyasint,omitempty"` // backup from which the boundary was restored; nil: none
	// Rollback is the last time that mail may have been lost because members were set back to older disks, or
	// nil.
	Rollback *Rollback `cbor:"29,keyasint,omitempty"`
	Format   uint64    `cbor:"28,keyasint,omitempty"` // newest format of entries that may be in the log; zero means 1
}

// Boundary returns the row about the boundary. ok is false before the boundary was
// created.
func (t Tables) Boundary() (b Boundary, ok bool) {
	ok = t.Load(BoundaryKey, &b)
	return b, ok
}

// PutBoundary writes the row about the boundary.
func (t *Tx) PutBoundary(b Boundary) { t.Put(BoundaryKey, b) }

// Quorum reports whether a majority of the voters satisfies has. While the set of
// voters changes, this must be true for the old and the new set.
func (b *Boundary) Quorum(has func(mail.MemberID) bool) bool {
	return majority(b.Voters, has) && (b.NextVotersIndex == 0 || majority(b.NextVoters, has))
}

func majority(voters []mail.MemberID, has func(mail.MemberID) bool) bool {
	return Count(voters, has) > len(voters)/2
}

// Count returns how many members satisfy has.
func Count(ids []mail.MemberID, has func(mail.MemberID) bool) (n int) {
	for _, id := range ids {
		if has(id) {
			n++
		}
	}
	return n
}

// Uses reports whether entries of the given format may be in the log.
func (b *Boundary) Uses(format uint64) bool { return format <= max(b.Format, 1) }

// SpanMemory is for how long, in state machine time, leases from before a change of
// shadow-resubmit-time-span may still be valid. It includes a safety margin.
const SpanMemory = 30 * time.Second

// LongestSpan returns the longest shadow-resubmit-time-span that a valid lease may be based on. A lease is
// the permission of a member to deliver, so no other member may take over its mail earlier.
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
	Index      uint64    `cbor:"3,keyasint" json:"index"`
	// Entries after this one may have been only in the log of the survivor.
	CertainIndex uint64        `cbor:"4,keyasint" json:"certain_index"`
	Survivor     mail.MemberID `cbor:"5,keyasint" json:"survivor"`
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

// HeldAfterRestore reports whether the Safety Net keeps everything because the boundary was
// restored from a backup. That ends one hold time after delivery was resumed, so
// that there is time to find out what the mailbox servers lack, and to send it.
func (t Tables) HeldAfterRestore(now mail.Time) (r *Restored, ok bool) {
	s := t.Settings()
	r = s.Boundary.Restored
	return r, r != nil && (r.Suspended() || now < r.Resumed.Add(s.Params.SafetyNetHoldTime))
}
