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

// MergeStranded returns which of the undelivered messages found on one disk can be salvaged. Other disks have
// reported on the same term up to the index end, and known has the messages that are still stranded according to them.
//
//  1. A message after end is new, and is taken as found.
//  2. Any other message must be in known, because otherwise it is finished or was salvaged.
//  3. A recipient of such a message is pending only if all disks say so. An empty list stands for all recipients.
func MergeStranded(known []Stranded, end uint64, found []Stranded) (list []Stranded) {
	pending := make(map[mail.ID][]int, len(known))
	for _, s := range known {
		pending[s.ID] = s.Recipients
	}
	for _, s := range found {
		if s.ID.Index() <= end {
			others, ok := pending[s.ID]
			if !ok {
				continue
			}
			if len(s.Recipients) == 0 {
				s.Recipients = others
			} else if len(others) > 0 {
				s.Recipients = slices.DeleteFunc(slices.Clone(s.Recipients), func(r int) bool {
					return !slices.Contains(others, r)
				})
				if len(s.Recipients) == 0 {
					continue
				}
			}
		}
		list = append(list, s)
	}
	return list
}
