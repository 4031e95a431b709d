package replica

import (
	"cmp"
	"slices"

	"mailraft/internal/mail"
)

// The members of this member's shard get every upload. If too few of them can store it, members outside of the
// shard "stand in", so that mail is still accepted, and still on enough disks. This file chooses them.
//
// An upload asks for stand-ins at its first frame, so that they get the content while the client is sending it. It
// asks again in Close, if a peer has dropped out meanwhile. Then the stand-in gets the content from the own disk.
// A peer whose syncs are slow or hang stays connected, so it also counts as missing if its answer is ExtraWait overdue.

// Rank says in which order peers are asked to store or to send a content.
type Rank byte

// The ranks. Peers of another rank than OwnShard are stand-ins.
const (
	OwnShard Rank = iota
	OtherShard
	Witness // the last choice, because its disk is small and its link may be slow
)

// chooseStandIns returns the spare targets that the upload needs besides the voters that take part, so that
// Config.Suffice is met. It returns the same ones until a connection or a target changes. The caller holds u.mu.
func (u *Upload) chooseStandIns() (chosen []*target) {
	if !slices.ContainsFunc(u.targets, (*target).isSpare) {
		return nil
	}

	takingPart := append(make([]mail.MemberID, 0, 8), u.r.Self)
	for _, t := range u.targets {
		if t.peer.Voter && (t.state == streaming && !t.isOverdue || t.state == confirmed) {
			takingPart = append(takingPart, t.peer.ID)
		}
	}
	if u.r.Suffice(takingPart) {
		return nil
	}

	// Add candidates in their order, until one more is enough.
	candidates := u.listCandidates()
	for len(candidates) > 0 {
		isLastOne := func(t *target) bool { return u.r.Suffice(append(takingPart, t.peer.ID)) }
		if i := slices.IndexFunc(candidates, isLastOne); i >= 0 {
			return append(chosen, candidates[i])
		}
		chosen = append(chosen, candidates[0])
		takingPart = append(takingPart, candidates[0].peer.ID)
		candidates = candidates[1:]
	}
	return chosen
}

// markOverdue lets stand-ins replace the peers that have not answered yet. If such a peer answers first, it still counts.
func (u *Upload) markOverdue() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, t := range u.targets {
		t.isOverdue = t.state == streaming
	}
}

// listCandidates returns the spare voters that are connected, by rank. Within a rank, the order depends on the
// random end of the content ID, so that the stand-ins share the load.
func (u *Upload) listCandidates() (candidates []*target) {
	for _, t := range u.targets {
		if t.isSpare() && t.peer.Voter && t.link.session() != nil {
			candidates = append(candidates, t)
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	first := int(u.id[len(u.id)-1]) % len(candidates)
	candidates = slices.Concat(candidates[first:], candidates[:first])
	slices.SortStableFunc(candidates, func(a, b *target) int { return cmp.Compare(a.peer.Rank, b.peer.Rank) })
	return candidates
}

func (t *target) isSpare() bool { return t.state == spare }
