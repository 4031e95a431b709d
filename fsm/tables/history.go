package tables

import (
	"cmp"
	"iter"
	"slices"
)

// Raft assumes there's only one log. If members are started from cloned or
// outdated disks, or recovered without the others, the log can fork into two
// histories, and mixing them would corrupt the state. This file finds the point
// where two histories diverge. Members check for a fork when they connect, and
// "mailraft salvage" uses the fork point to tell which messages on an old disk
// the cluster already knows about.

// Term records the start of a Raft term. It's written by a new leader's first
// command, which follows the no-op entry that Raft begins the term with, or by
// a recovery or restore.
//
// Diverged histories reuse the same term numbers, so an index and term aren't
// enough to identify an entry. The random nonce tells them apart.
type Term struct {
	Term  uint64 `cbor:"1,keyasint" json:"term"`
	Begin uint64 `cbor:"2,keyasint" json:"begin"` // first log index in the term
	Nonce uint64 `cbor:"3,keyasint" json:"nonce"`
}

// Position is a member's position in the cluster's history. It's the zero value
// for a member that has no state yet.
type Position struct {
	Last    Term   `cbor:"1,keyasint" json:"last"` // the latest term recorded in the state
	Applied uint64 `cbor:"2,keyasint" json:"applied"`
	// Term is the term of the last applied entry. It's ahead of Last.Term until
	// that term has been recorded.
	Term uint64 `cbor:"3,keyasint" json:"Term"`
}

// maxTerms is the number of term records to keep. It's enough for decades,
// unless elections keep failing for days.
const maxTerms = 10_000

// Position returns this state's position in its history.
func (t Tables) Position() Position {
	at := t.Applied()
	p := Position{Applied: at.Index, Term: at.Term}
	for _, b := range t.ScanBack(Tab(tabTerm), Tab(tabTerm).End()) {
		t.Decode(Tab(tabTerm), b, &p.Last)
		break
	}
	return p
}

// Terms iterates over the recorded terms, oldest first.
func (t Tables) Terms() iter.Seq[Term] { return Rows[Term](t, Tab(tabTerm)) }

// Term returns the record for a term, or false if there isn't one.
func (t Tables) Term(term uint64) (Term, bool) {
	return load[Term](t, Tab(tabTerm).U64(term))
}

// PutTerm records the start of a term and prunes the oldest records. A leader
// that retries its TermStart may commit it twice, in which case the first
// record is kept.
func (t *Tx) PutTerm(n Term) {
	k := Tab(tabTerm).U64(n.Term)
	if t.Has(k) {
		return
	}
	t.Put(k, n)
	var oldest Key // nil until there are maxTerms earlier records
	rows := 0
	for old := range t.ScanBack(Tab(tabTerm), k) {
		if rows++; rows == maxTerms {
			oldest = slices.Clone(old)
			break
		}
	}
	if oldest != nil {
		t.DeleteRange(Tab(tabTerm), oldest)
	}
}

// LastCommonIndex returns the last log index that this history shares with
// another, given the other history's terms (oldest first) and its last index,
// end. It finds the latest term they have in common. That term may have run
// longer in one history than in the other, so the result is the earlier of its
// two ends. ok is false if they have no term in common.
func (t Tables) LastCommonIndex(other []Term, end uint64) (last uint64, ok bool) {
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

// FindFork compares this history with that of a peer at position p. fork is the
// first log index at which they differ, or zero if no fork was found. known is
// false if the peer is ahead, in which case only the peer can make the
// comparison.
func (t Tables) FindFork(p Position) (fork uint64, known bool) {
	if p.Last.Term == 0 {
		return 0, true
	}

	var own, next, oldest Term // our records of the peer's last term, the next term we know of, and our oldest term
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
	case p.Last.Term < oldest.Term: // too old for our records, so there's nothing to compare
		return 0, true
	case hasTerm && own != p.Last: // same term number, but a different start
		return min(own.Begin, p.Last.Begin), true
	case hasTerm && hasLater && p.Applied >= next.Begin && p.Term < next.Term: // the peer was still in that term after our next one began
		return next.Begin, true
	case hasTerm: // same term, with no sign of a fork
		return 0, true
	case hasLater: // we have a later term, but never had the peer's
		return min(next.Begin, p.Last.Begin), true
	// We've reached the index where the peer's term begins, but under a
	// different term. If the terms were equal, we might just not have recorded
	// it yet.
	case t.Applied().Index >= p.Last.Begin && t.Applied().Term != p.Last.Term:
		return p.Last.Begin, true
	}
	return 0, false
}
