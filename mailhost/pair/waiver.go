package pair

import (
	"context"
	"time"

	"mailraft/mailhost/mailbox"
	"mailraft/mailhost/replication"
)

// A raise of UIDs is most of the cost of a first login. After a planned switch, a mailbox needs none if the former server has given
// out no UID that the new one lacks, and will give out none without raising its own first. All of this must hold:
//
//  1. The last round has ended all sessions on the former server, which has been closed ever since.
//  2. That server knows its next block, so each later login or delivery raises there.
//  3. A look after that finds the mailbox unchanged on both servers, and no delivery under way.
//  4. No user can reach the folders of another one, because a colleague's login raises only her own.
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

// waiveRaises gives the active server the waivers, after the look of that round.
func (p *Pair) waiveRaises(ctx context.Context, all []*account, current round) {
	// If Dovecot trusts its indexes, a comparison can have missed a delivery.
	if p.HasShared || p.TrustsIndexes {
		return
	}

	var waivers []mailbox.Waiver
	p.mu.Lock()
	for _, a := range all {
		w := a.last.Copies[current.active].Waiver
		if w != "" && a.err == nil && a.isUnchanged() {
			waivers = append(waivers, w)
		}
	}
	p.mu.Unlock()

	block := replication.FirstBlock(current.activation, current.active)
	if err := p.reach(current.active).WaiveRaises(ctx, block, waivers); err != nil {
		p.Logger.Warn("cannot spare the first logins the raise of their UIDs", "error", err)
	}
}
