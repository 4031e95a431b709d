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
// mail at risk. It applies to members that an administrator is draining, and to
// retired members.
//
// Their messages are reassigned in passes. A pass is a series of Takeover
// entries, each covering one batch of messages, and may span several rounds of
// the control loop. The leader only sets the pace. The state machine
// (fsm/queue/drain.go) does the work and records the progress in the member's
// row. Once a pass leaves nothing to move, it sets DrainedAt or, for a retired
// member, resets Phase to PhaseDone. A maintenance drain leaves delivered mail
// in place, so it also waits until another member has that content.

const (
	passRows        = 500             // messages examined per log entry
	minPassInterval = 2 * time.Second // minimum time between passes
)

// pass holds the timing of a member's current or most recent pass.
type pass struct {
	workTime    time.Duration // time spent working, excluding the gaps between rounds
	lastEntryAt time.Duration // boot time when the latest entry finished; 0 if none in this term
	index       uint64        // log index reached by the entries proposed so far
}

// isTooSoon reports whether it's too soon to start another pass. We wait ten
// times as long as the last pass took, so that passes use at most a tenth of
// the time.
func (p pass) isTooSoon(now time.Duration) bool {
	return p.lastEntryAt != 0 && now-p.lastEntryAt < max(minPassInterval, 10*p.workTime)
}

// isAheadOfMembers reports whether the pass should pause until a running member
// has applied the pass's entries so far. A member can't use a new lease until
// it has applied every entry from before the lease was granted, so a slow one
// would otherwise be unable to accept mail until the pass finished.
//
// A member counts as running if its last heartbeat is more recent than
// MaxLease. The pause is capped at MaxLease too, so that a member with a hung
// disk can't block a drain.
func (p pass) isAheadOfMembers(beats cluster.Heartbeats, now time.Duration) bool {
	for _, beat := range beats {
		if beat.Applied < p.index && now-beat.At < cluster.MaxLease {
			return now-p.lastEntryAt < cluster.MaxLease
		}
	}
	return false
}

// declareRetiredDown declares removed and replaced members down as soon as
// their last delivery lease expires. They aren't coming back, so there's no
// reason to wait for the usual timeout.
func (d *duties) declareRetiredDown(ctx context.Context) error {
	for _, m := range d.members() {
		retiredButUp := m.IsRetired() && m.Up
		if !retiredButUp || !d.node.BlockLeases(m.ID) {
			continue
		}
		// We never call AllowLeases, since a retired member must not get another lease.
		result, err := d.propose(ctx, command.KindMemberDown, command.MemberChange{Member: m.ID, Term: d.term})
		if err != nil {
			return err
		}
		// The command is rejected if our term has ended, in which case the next
		// leader will do this.
		if result.Rejected == nil {
			d.log.Info("former member is down, taking over its messages", "member", m.Name, "id", m.ID)
		}
	}
	return nil
}

// emptyMembers starts or continues a pass for each member that's still
// draining, or is retired and still has mail.
//
// If a member is down, its undelivered messages are more urgent, so we wait for
// takeOver to reassign them. The member's Phase tracks that work. Afterward it's
// PhaseDone, and any drain can continue, or PhaseHolders if the member is retired.
// PhaseHolders means that our passes must now reassign its delivered mail.
func (d *duties) emptyMembers(ctx context.Context) error {
	for _, m := range d.members() {
		// Draining stays set after a drain finishes.
		drainUnfinished := m.Draining && m.DrainedAt == 0 && !m.IsRetired()
		inTakeover := !m.Up && m.Phase != tables.PhaseDone
		draining := drainUnfinished && !inTakeover && !m.CanAccept() // a pass can't complete the drain of a lingering member
		if !draining && m.Phase != tables.PhaseHolders {
			continue
		}

		now := d.node.SinceBoot()
		p := d.passes[m.ID]
		if m.DrainCursor == nil { // no pass is in progress
			// Remaining counts the messages that the last pass couldn't move.
			// Don't retry them right away.
			if m.Remaining > 0 && p.isTooSoon(now) {
				continue
			}
			p.workTime = 0
		} else if p.isAheadOfMembers(d.node.Heartbeats(), now) {
			continue
		}

		// Propose batches until the pass ends or this round's time is up.
		err := d.proposeWithinBudget(ctx, command.KindTakeover, command.MemberChange{Member: m.ID, Rows: passRows})
		p.lastEntryAt, p.index = d.node.SinceBoot(), d.state.LastWorkIndex()
		p.workTime += p.lastEntryAt - now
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
		return m.ID == d.node.ID() && (m.Draining || m.Witness || m.IsRetired())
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
