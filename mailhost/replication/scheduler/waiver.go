package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// A raise of UIDs is most of the cost of a first login. After a planned switch, a mailbox needs none if the former server has given
// out no UID that the new one lacks, and will give out none without raising its own first. All of this must hold:
//
//  1. The last round has ended all sessions on the former server, which has been closed ever since.
//  2. That server knows its next block, so each later login or delivery raises there.
//  3. A look after that finds the mailbox unchanged on both servers, and no delivery under way.
//  4. That server has claimed the mailbox in its own activation, or still has the counters of its own waiver. Otherwise the raise
//     of an earlier failover is still due, because the UIDs of a lost disk are known only to mail programs.
//  5. No user can reach the folders of another one, because a colleague's login raises only her own.
//
// Only the first round of an activation can show this. In any doubt there is no waiver, and the hook raises.

// closedRound describes a round that has found the active server closed and without sessions. The zero value allows no waiver.
type closedRound struct {
	activation  uint64
	from        side
	closedUntil time.Time
}

// precedes reports whether a round that has just announced the roles is the first one of the next activation,
// and the former server is still closed.
func (c closedRound) precedes(current round) bool {
	return c.activation+1 == current.activation && c.from == current.passive && current.began.Before(c.closedUntil)
}

// waiversFile has the last grant.
const waiversFile = "waivers"

// grant has the waivers that a server has got for an activation.
type grant struct {
	Activation uint64           `json:"Activation"`
	Waivers    []mailbox.Waiver `json:"Waivers"` // sorted
}

func (g grant) has(activation uint64, w mailbox.Waiver) bool {
	_, isFound := slices.BinarySearch(g.Waivers, w)
	return isFound && g.Activation == activation
}

// checkSettings decides whether the settings allow waivers. It reads them anew, because a site can add a namespace at any time.
func (p *Pair) checkSettings(ctx context.Context) {
	l, err := dovecot.ReadLayout(ctx, p.Local)

	// If Dovecot trusts its indexes, a comparison can have missed a delivery.
	p.forbidsWaivers = err != nil || l.MayShare || l.TrustsIndexes
}

// waiveRaises gives the active server the waivers, after the look of that round.
func (p *Pair) waiveRaises(ctx context.Context, all []*account, current round) {
	earlier, next := statedir.Load[grant](p.files, waiversFile), grant{Activation: current.activation}
	former := current.activation - 1

	p.mu.Lock()
	for _, a := range all {
		w := a.last.Copies[current.active].Waiver
		isEqual := w != "" && a.err == nil && a.isUnchanged()
		owesNoRaise := a.last.Claimed == former || earlier.has(former, a.last.Copies[current.passive].Waiver)
		if isEqual && owesNoRaise {
			next.Waivers = append(next.Waivers, w)
		}
	}
	p.mu.Unlock()
	slices.Sort(next.Waivers)

	block := replication.FirstBlock(current.activation, current.active)
	err := p.reach(current.active).WaiveRaises(ctx, block, next.Waivers)
	if err := errors.Join(err, statedir.Store(p.files, waiversFile, next)); err != nil {
		p.Logger.Warn("cannot update UID bump exemptions", "error", err)
	}
}
