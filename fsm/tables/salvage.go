package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// Stranded is an undelivered message that's on an old disk but unknown to the
// cluster. This happens when the cluster is recovered or restored without that
// disk, so that their logs diverge. "mailraft salvage" submits such messages to
// the cluster. They're listed in the replicated state until they're accepted,
// which ensures that each is sent only once, even if several disks have it.
//
// The list is keyed by Raft term in the diverged history, and then by the log
// index that created the message. SalvagedTo tracks how much of each term has
// been reported. Up to that index, any unlisted message is finished or has
// already been salvaged.
type Stranded struct {
	ID mail.ID `cbor:"1,keyasint" json:"id"`
	// Recipients holds the indexes of the pending recipients. It's empty if
	// group addresses hadn't been expanded into their members yet, in which
	// case it must be sent to its envelope recipients.
	Recipients []int `cbor:"2,keyasint,omitempty" json:"recipients,omitempty"`
}

// salvageKey returns the prefix of term n's keys in table. Diverged histories
// reuse term numbers, so a term is identified by its first log index and random
// nonce instead.
func salvageKey(table byte, n Term) Key { return Tab(table).U64(n.Begin).U64(n.Nonce) }

// strandedKey returns the key for a stranded message. id.Index() is the log
// index that created it.
func strandedKey(n Term, id mail.ID) Key { return salvageKey(tabStranded, n).U64(id.Index()).ID(id) }

// SalvagedTo returns the log index up to which old disks have reported the
// messages of term n in a diverged history, or zero if none have.
func (t Tables) SalvagedTo(n Term) (index uint64) {
	t.Load(salvageKey(tabSalvage, n), &index)
	return index
}

// Stranded returns the messages that can still be salvaged from term n of a
// diverged history, with log indexes in [from, to].
func (t Tables) Stranded(n Term, from, to uint64) []Stranded {
	return slices.Collect(rowsBetween[Stranded](t, salvageKey(tabStranded, n).U64(from), salvageKey(tabStranded, n).U64(to+1)))
}

// IsStranded reports whether the message id from term n of a diverged history
// can still be salvaged.
func (t Tables) IsStranded(n Term, id mail.ID) bool { return t.Has(strandedKey(n, id)) }

// PutStranded records what an old disk reported for term n's log indexes in
// [from, to]. It replaces the stranded messages in that range with list, and
// advances SalvagedTo to the end of the range unless it's already further. The
// caller must first remove from list any message that another disk reported as
// finished, or that has already been salvaged.
func (t *Tx) PutStranded(n Term, from, to uint64, list []Stranded) {
	t.DeleteRange(salvageKey(tabStranded, n).U64(from), salvageKey(tabStranded, n).U64(to+1))
	for _, s := range list {
		t.Put(strandedKey(n, s.ID), s)
	}
	t.Put(salvageKey(tabSalvage, n), max(to, t.SalvagedTo(n)))
}

// DeleteStranded records that a message has been salvaged.
func (t *Tx) DeleteStranded(n Term, id mail.ID) { t.Delete(strandedKey(n, id)) }
