package tables

import (
	"iter"

	"mailraft/internal/mail"
)

// Former is a member that was removed, replaced or lost. Its certificates are
// refused for ever, so the row is never removed.
type Former struct {
	ID     mail.MemberID `cbor:"1,keyasint" json:"id"`
	Name   string        `cbor:"2,keyasint" json:"name"`
	Serial string        `cbor:"3,keyasint,omitempty" json:"serial"` // serial number of its last certificate
	How    string        `cbor:"4,keyasint" json:"how"`              // HowReplaced, HowRemoved, HowLost
	Joined mail.Time     `cbor:"5,keyasint,omitempty" json:"joined,omitzero"`
	At     mail.Time     `cbor:"6,keyasint" json:"at"`                      // when it left
	Heir   mail.MemberID `cbor:"7,keyasint,omitempty" json:"heir,omitzero"` // member that has its name now
	By     string        `cbor:"8,keyasint,omitempty" json:"by,omitempty"`
	Reason string        `cbor:"9,keyasint,omitempty" json:"reason,omitempty"`
	Lost   bool          `cbor:"10,keyasint,omitempty" json:"lost,omitempty"` // it was not drained, so its Safety Net was lost
}

// How a member left the boundary.
const (
	HowReplaced = "replaced" // its disk was lost, and it has joined again with an empty one
	HowRemoved  = "removed"
	HowLost     = "lost" // lost before the boundary was recovered or restored
)

// Former returns a former member by its ID.
func (t Tables) Former(id mail.MemberID) (f Former, ok bool) {
	ok = t.Load(Tab(tabFormer).Mem(id), &f)
	return f, ok
}

// PutFormer writes a former member.
func (t *Tx) PutFormer(f Former) { t.Put(Tab(tabFormer).Mem(f.ID), f) }

// Formers iterates over the former members by ID.
func (t Tables) Formers() iter.Seq[Former] { return Rows[Former](t, Tab(tabFormer)) }

// Gaps iterates over the former members whose Primary Safety Net was lost so
// recently that it would still hold something. Mail that they delivered before At is
// missing from the Primary Safety Net of their heir.
func (t Tables) Gaps() iter.Seq[Former] {
	p := t.Params()
	held := t.Applied().Time.Add(-p.SafetyNetHoldTime - p.MessageExpirationTimeout)
	return func(yield func(Former) bool) {
		for f := range t.Formers() {
			if f.How != HowRemoved && f.At > held && !yield(f) {
				return
			}
		}
	}
}
