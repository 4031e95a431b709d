package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// Stranded is an undelivered message on an old disk, which the cluster does not know. That happens if the
// cluster was recovered or restored without this disk, whose log is then another history. "mailraft
// salvage" submits such messages again. The state lists them until they are accepted, so that each is sent
// once, even if several old disks have it.
//
// The list is kept for each Raft term of that history (a Term), and by the log index that created each message.
// SalvagedTo says how far disks have reported on a term. Up to there, a message that is not listed is finished, or
// was salvaged already.
type Stranded struct {
	ID mail.ID `cbor:"1,keyasint" json:"id"`
	// Recipients are the positions of the pending recipients. It is empty if the groups of
	// the message were not expanded, so that it must be sent to its envelope recipients.
	Recipients []int `cbor:"2,keyasint,omitempty" json:"recipients,omitempty"`
}

func salvageKey(table byte, n Term) Key { return Tab(table).U64(n.Begin).U64(n.Nonce) }

func strandedKey(n Term, id mail.ID) Key { return salvageKey(tabStranded, n).U64(id.Index()).Id(id) }

// SalvagedTo returns up to which log index the messages of a term in another history are
// known, or zero.
func (t Tables) SalvagedTo(n Term) (index uint64) {
	t.Load(salvageKey(tabSalvage, n), &index)
	return index
}

// Stranded returns the messages of another history that can still be salvaged. They were
// accepted in the term n, from the index from to the index to.
func (t Tables) Stranded(n Term, from, to uint64) []Stranded {
	return slices.Collect(rowsBetween[Stranded](t, salvageKey(tabStranded, n).U64(from), salvageKey(tabStranded, n).U64(to+1)))
}

// IsStranded reports whether a message of another history can still be salvaged.
func (t Tables) IsStranded(n Term, id mail.ID) bool { return t.Has(strandedKey(n, id)) }

// PutStranded replaces the messages that can be salvaged between two indexes.
func (t *Tx) PutStranded(n Term, from, to uint64, list []Stranded) {
	t.DeleteRange(salvageKey(tabStranded, n).U64(from), salvageKey(tabStranded, n).U64(to+1))
	for _, s := range list {
		t.Put(strandedKey(n, s.ID), s)
	}
	t.Put(salvageKey(tabSalvage, n), max(to, t.SalvagedTo(n)))
}

// DeleteStranded records that a message was salvaged.
func (t *Tx) DeleteStranded(n Term, id mail.ID) { t.Delete(strandedKey(n, id)) }
