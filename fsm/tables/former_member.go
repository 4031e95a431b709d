package tables

import (
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// FormerMember is a member that was removed, replaced or lost. Its certificates are refused for ever, so the row is
// never removed. The row also tells whether the member's Primary Safety Net was lost with it.
type FormerMember struct {
	ID        mail.MemberID `cbor:"1,keyasint" json:"id"`
	Name      string        `cbor:"2,keyasint" json:"name"`
	Serial    string        `cbor:"3,keyasint,omitempty" json:"serial"` // serial number of its last certificate
	Cause     string        `cbor:"4,keyasint" json:"cause"`            // it is CauseReplaced, CauseRemoved or CauseLost
	Joined    mail.Time     `cbor:"5,keyasint,omitempty" json:"joined,omitzero"`
	At        mail.Time     `cbor:"6,keyasint" json:"at"`                           // when it left
	Successor mail.MemberID `cbor:"7,keyasint,omitempty" json:"successor,omitzero"` // member that has taken its place
	By        string        `cbor:"8,keyasint,omitempty" json:"by,omitempty"`
	Reason    string        `cbor:"9,keyasint,omitempty" json:"reason,omitempty"`
	// The member was not drained, so its Safety Net was lost.
	SafetyNetLost bool `cbor:"10,keyasint,omitempty" json:"safety_net_lost,omitempty"`
	// A member that replaces this one inherits Shard and Witness.
	Shard   Shard `cbor:"11,keyasint,omitempty" json:"-"`
	Witness bool  `cbor:"12,keyasint,omitempty" json:"-"`
	// GivenUp means that an operator no longer expects the disk of a lost member.
	GivenUp bool `cbor:"13,keyasint,omitempty" json:"-"`
}

// IsAwaited reports whether a recovery has shut the member out, and it may still join again with its old content.
func (f *FormerMember) IsAwaited() bool {
	return f.Cause == CauseLost && f.Successor == 0 && !f.GivenUp
}

// MayHave reports whether the disk of a member that a recovery has shut out may have the content of a message.
func (f *FormerMember) MayHave(m *Message) bool {
	hasKept := !f.Witness && f.Shard == m.Shard && m.Accepted <= f.At && !m.ContentLost
	return f.Cause == CauseLost && !f.GivenUp && (hasKept || slices.Contains(m.Holders, f.ID))
}

// FindAwaited returns the members that may still join again with the content of a message.
func (t Tables) FindAwaited(m *Message) (ids []mail.MemberID) {
	for f := range t.Formers() {
		if f.IsAwaited() && f.MayHave(m) {
			ids = append(ids, f.ID)
		}
	}
	return ids
}

// How a member left the boundary.
const (
	CauseReplaced = "replaced" // its disk was lost, and it has joined again with an empty one
	CauseRemoved  = "removed"
	CauseLost     = "lost" // lost before the boundary was recovered or restored
)

// Former returns a former member by its ID.
func (t Tables) Former(id mail.MemberID) (FormerMember, bool) {
	return load[FormerMember](t, Tab(tabFormer).Mem(id))
}

// PutFormer writes a former member.
func (t *Tx) PutFormer(f FormerMember) { t.Put(Tab(tabFormer).Mem(f.ID), f) }

// Formers iterates over the former members by ID.
func (t Tables) Formers() iter.Seq[FormerMember] { return Rows[FormerMember](t, Tab(tabFormer)) }

// Gaps iterates over the former members whose disk was lost so recently that it might still keep delivered mail.
// Mail that they delivered before At is missing from the Primary Safety Net of their successor. Members that an
// operator has removed are left out, because they have no successor.
func (t Tables) Gaps() iter.Seq[FormerMember] {
	p := t.Params()
	held := t.Applied().Time.Add(-p.SafetyNetHoldTime - p.MessageExpirationTimeout)
	return func(yield func(FormerMember) bool) {
		for f := range t.Formers() {
			if f.Cause != CauseRemoved && f.At > held && !yield(f) {
				return
			}
		}
	}
}
