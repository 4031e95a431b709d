package leader

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// This file frees members of their work, so that they can be stopped without a risk for mail. It
// concerns members that an operator drains, and retired members (removed or replaced). The leader
// moves their messages to other members in passes (see fsm/queue/drain.go), and does not stay the leader
// if it is such a member itself.
//
// To drain a member means to empty it while it runs, for example before maintenance. A lease is a member's permission
// to deliver mail for a few seconds. A takeover gives the undelivered messages of a member that is down to others.

const (
	passRows  = 500             // messages looked at in one entry
	passPause = 2 * time.Second // least time between two passes
)

// pass describes the last pass over all messages on behalf of one member.
type pass struct {
	took  time.Duration // without the time between its entries
	ended time.Duration // boot time of the last entry; 0 if there was none in this term
	index uint64        // log index at the end of the last round; isAhead waits until the members reach it
}

// mustWait reports whether it is too early for another pass. The pause is ten
// times as long as the last pass, so that passes use at most a tenth of the time.
func (p pass) mustWait(now time.Duration) bool {
	return p.ended != 0 && now-p.ended < max(passPause, 10*p.took)
}

// isAhead reports whether the pass must wait until a running member has applied its entries. A lease counts only once the
// entries before it are applied, so a slower member would otherwise accept no mail until the pass ends. The wait is
// limited, because a member whose disk hangs must not stop a drain.
func (p pass) isAhead(beats cluster.Heartbeats, now time.Duration) bool {
	for _, beat := range beats {
		if beat.Applied < p.index && now-beat.At < cluster.LeaseMax {
			return now-p.ended < cluster.LeaseMax
		}
	}
	return false
}

// endRetired declares removed and replaced members down as soon as their last
// lease has ended. The boundary does not wait for their return.
func (d *duties) endRetired(ctx context.Context) error {
	for _, m := range d.members() {
		retiredButUp := m.Retired != 0 && m.Up
		if !retiredButUp || !d.node.BlockLeases(m.ID) {
			continue
		}
		// AllowLeases is not called afterwards: the member must never get a lease again.
		a, err := d.propose(ctx, command.KindMemberDown, command.MemberChange{Member: m.ID, Term: d.term})
		if err != nil {
			return err
		}
		if a.Refused == nil {
			d.log.Info("former member is down, taking over its messages", "member", m.Name, "id", m.ID)
		}
	}
	return nil
}

// emptyMembers moves the messages of drained and retired members to other
// members. Each round does a part of a pass over all messages. Passes are
// repeated until one finds nothing to move.
//
// A member gets passes in two cases:
//
//  1. It is being drained. If it goes down meanwhile, the passes wait until its takeover is done.
//  2. It is retired, and its takeover has reached the last phase (PhaseHolders), in which other members replace it in
//     the Safety Net.
func (d *duties) emptyMembers(ctx context.Context) error {
	for _, m := range d.members() {
		drainUnfinished := m.Draining && m.Drained == 0 && m.Retired == 0
		takeoverRuns := !m.Up && m.Phase != tables.PhaseDone
		draining := drainUnfinished && !takeoverRuns
		if !draining && m.Phase != tables.PhaseHolders {
			continue
		}

		now := d.node.Boot()
		p := d.passes[m.ID]
		if m.DrainCursor == nil { // the next entry begins a new pass
			// Remaining counts the messages that still referred to the member in the last pass.
			if m.Remaining > 0 && p.mustWait(now) {
				continue
			}
			p.took = 0
		} else if p.isAhead(d.node.Heartbeats(), now) {
			continue
		}

		err := d.proposeForRound(ctx, command.KindTakeover, command.MemberChange{Member: m.ID, Rows: passRows})
		p.ended, p.index = d.node.Boot(), d.state.LastWork()
		p.took += p.ended - now
		d.passes[m.ID] = p
		if err != nil {
			return err
		}
	}
	return nil
}

// yield makes another member the leader while this one is drained or removed, so that it can be
// stopped at any moment. A witness yields too, because it may be small and far away. If no other member can lead, this one continues.
func (d *duties) yield(context.Context) error {
	mustYield := slices.ContainsFunc(d.members(), func(m tables.Member) bool {
		return m.ID == d.node.ID() && (m.Draining || m.Witness || m.Retired != 0)
	})
	if !mustYield {
		return nil
	}
	err := d.node.TransferLeadership(cluster.AnySuccessor)
	if errors.Is(err, cluster.ErrNoSuccessor) {
		return nil
	}
	return err
}
