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

// This file moves work off members so that they can be stopped without putting
// mail at risk. It applies to members that an administrator is draining
// (emptying while they run, typically for maintenance) and to retired members,
// which have been removed or replaced.
//
// The leader reassigns their messages by making repeated passes over all
// messages (see fsm/queue/drain.go). If the leader is such a member itself, it
// also gives up leadership.

const (
	passRows        = 500             // messages examined per log entry
	minPassInterval = 2 * time.Second // minimum time between passes
)

// pass tracks the current or most recent pass over all messages for one member.
type pass struct {
	took  time.Duration // time spent working, excluding the gaps between rounds
	ended time.Duration // boot time of the latest entry; 0 if none in this term
	index uint64        // log index at the end of the latest round; see isAhead
}

// mustWait reports whether it's too soon to start another pass. We wait ten
// times as long as the last pass took, so that passes use at most a tenth of
// the time.
func (p pass) mustWait(now time.Duration) bool {
	return p.ended != 0 && now-p.ended < max(minPassInterval, 10*p.took)
}

// isAhead reports whether the pass should wait for a running member to apply
// its entries. A delivery lease only takes effect once the entries before it
// are applied, so a slower member would otherwise be unable to accept mail
// until the pass finished. The wait is capped so that a member with a hung disk
// can't block a drain.
func (p pass) isAhead(beats cluster.Heartbeats, now time.Duration) bool {
	for _, beat := range beats {
		if beat.Applied < p.index && now-beat.At < cluster.MaxLease {
			return now-p.ended < cluster.MaxLease
		}
	}
	return false
}

// declareRetiredDown declares removed and replaced members down as soon as
// their last delivery lease expires. They aren't coming back, so there's no
// reason to wait for the usual timeout.
func (d *duties) declareRetiredDown(ctx context.Context) error {
	for _, m := range d.members() {
		retiredButUp := m.Retired != 0 && m.Up
		if !retiredButUp || !d.node.BlockLeases(m.ID) {
			continue
		}
		// We never call AllowLeases, since a retired member must not get another lease.
		a, err := d.propose(ctx, command.KindMemberDown, command.MemberChange{Member: m.ID, Term: d.term})
		if err != nil {
			return err
		}
		if a.Rejected == nil {
			d.log.Info("former member is down, taking over its messages", "member", m.Name, "id", m.ID)
		}
	}
	return nil
}

// emptyMembers moves messages off draining and retired members. Each call
// continues a pass over all messages, and passes are repeated until one finds
// nothing to move. It handles a member if either:
//
//   - The member is being drained. If it goes down during the drain, we wait
//     for the takeover of its undelivered messages to finish first.
//   - The member is retired and its takeover has reached the final phase,
//     PhaseHolders, in which other members replace it in the Safety Net.
func (d *duties) emptyMembers(ctx context.Context) error {
	for _, m := range d.members() {
		drainUnfinished := m.Draining && m.Drained == 0 && m.Retired == 0
		inTakeover := !m.Up && m.Phase != tables.PhaseDone
		draining := drainUnfinished && !inTakeover
		if !draining && m.Phase != tables.PhaseHolders {
			continue
		}

		now := d.node.Boot()
		p := d.passes[m.ID]
		if m.DrainCursor == nil { // the next entry would start a new pass
			// Remaining is the number of messages that still referred to the
			// member in the last pass.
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

// yieldLeadership transfers leadership away from this member if it's draining
// or retired, so that it can be stopped at any time. A witness also yields,
// because it may be a small or distant machine. If no other member can take
// over, this one remains the leader.
func (d *duties) yieldLeadership(context.Context) error {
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
