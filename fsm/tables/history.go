package tables

import (
	"cmp"
	"iter"
	"slices"
)

// Raft assumes that there is only one log. That is not true any more if members were started from copied
// or older disks, or were recovered without the others: two histories then continue from a common past,
// and mixing them would corrupt the state. This file finds where two histories part. Members check that
// when they connect, and the salvage of an old disk uses it to tell which messages the cluster knows.

// Term records how a Raft term began. Two histories elect leaders in the same terms, so index and term do
// not identify an entry. The random Nonce tells their terms apart.
type Term struct {
	Term  uint64 `cbor:"1,keyasint" json:"term"`
	Begin uint64 `cbor:"2,keyasint" json:"begin"` // its first log index
	Nonce uint64 `cbor:"3,keyasint" json:"nonce"`
}

// Position is where a member is in the history of its boundary. It is zero for a member that
// has no state yet.
type Position struct {
	Last    Term   `cbor:"1,keyasint" json:"last"` // last term that the state includes
	Applied uint64 `cbor:"2,keyasint" json:"applied"`
	// Term is that of the last applied entry. It is later than Last while the first entries of a
	// term are applied.
	Term uint64 `cbor:"3,keyasint" json:"Term"`
}

// termsMax is for how many terms the rows are kept. Ten thousand last for decades, unless
// the members cannot agree on a leader for days.
const termsMax = 10_000

// Position returns the position of this state.
func (t Tables) Position() Position {
	at := t.Applied()
	p := Position{Applied: at.Index, Term: at.Term}
	for _, b := range t.ScanBack(Tab(tabTerm), Tab(tabTerm).End()) {
		t.Decode(Tab(tabTerm), b, &p.Last)
		break
	}
	return p
}

// Terms iterates over the recorded terms, the oldest first.
func (t Tables) Terms() iter.Seq[Term] { return Rows[Term](t, Tab(tabTerm)) }

// Term returns how a term began, if that is recorded.
func (t Tables) Term(term uint64) (Term, bool) {
	return load[Term](t, Tab(tabTerm).U64(term))
}

// PutTerm records how a term began. It keeps the first record of a term, because a leader
// may open its term twice.
func (t *Tx) PutTerm(n Term) {
	k := Tab(tabTerm).U64(n.Term)
	if t.Has(k) {
		return
	}
	t.Put(k, n)
	var oldest Key // stays empty until there are termsMax records
	rows := 0
	for old := range t.ScanBack(Tab(tabTerm), k) {
		if rows++; rows == termsMax {
			oldest = slices.Clone(old)
			break
		}
	}
	if oldest != nil {
		t.DeleteRange(Tab(tabTerm), oldest)
	}
}

// FindCommon returns the last log index that this history has in common with another one, which has the terms
// other and ends at the index end. That index is in the latest term that both have, where the term ends first. ok is
// false if they have no term in common.
func (t Tables) FindCommon(other []Term, end uint64) (last uint64, ok bool) {
	own := slices.Collect(t.Terms())
	for i, n := range slices.Backward(other) {
		j, found := slices.BinarySearchFunc(own, n.Term, func(o Term, term uint64) int {
			return cmp.Compare(o.Term, term)
		})
		if !found || own[j] != n {
			continue
		}
		last = min(end, t.Applied().Index)
		if i+1 < len(other) {
			last = min(last, other[i+1].Begin-1)
		}
		if j+1 < len(own) {
			last = min(last, own[j+1].Begin-1)
		}
		return last, true
	}
	return 0, false
}

// FindFork compares the history of another member with this one. fork is the first log index
// at which they differ, or zero if this history contains the other one. known is false if the
// other member is ahead, so that only the other one can compare.
func (t Tables) FindFork(p Position) (fork uint64, known bool) {
	if p.Last.Term == 0 {
		return 0, true
	}

	var own, next, oldest Term // in this history: the other member's last term, the one after it, and the first
	for n := range t.Terms() {
		if oldest.Term == 0 {
			oldest = n
		}
		if n.Term == p.Last.Term {
			own = n
		}
		if n.Term > p.Last.Term {
			next = n
			break
		}
	}

	hasTerm := own.Term != 0
	hasLater := next.Term != 0
	switch {
	case p.Last.Term < oldest.Term: // too old to compare; the member may have been rolled back
		return 0, true
	case hasTerm && own != p.Last: // the term began differently
		return min(own.Begin, p.Last.Begin), true
	case hasTerm && hasLater && p.Applied >= next.Begin && p.Term < next.Term: // there the term went on for longer
		return next.Begin, true
	case hasTerm: // the same term, and nothing contradicts it
		return 0, true
	case hasLater: // this history has skipped the term
		return min(next.Begin, p.Last.Begin), true
	case t.Applied().Index >= p.Last.Begin && t.Applied().Term != p.Last.Term: // these entries have another term here
		return p.Last.Begin, true
	}
	return 0, false
}
