package leader

import (
	"context"
	"errors"
	"slices"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file keeps mail moving when a member fails. There are three steps:
// declareDown marks the member as down, takeOver reassigns its messages, and
// readmit returns it to service once it's back.
//
// A member can only deliver mail while it holds a lease from the leader. We
// wait for its last lease to expire before declaring it down, so that two
// members never deliver the same message concurrently.

// takeoverRows is the maximum number of messages reassigned per log entry. New
// mail is held up while an entry is applied, which takes a few milliseconds at
// this size.
const takeoverRows = 250

// declareDown proposes MemberDown for each member that's up but has gone too
// long without a lease. The member mustn't hold a lease when the entry is
// committed, so we block new ones until we know the outcome. After that the
// block isn't needed, because a member that is down is denied leases anyway.
// The block ends with our term, so the entry names the term and is rejected in
// any other.
//
// If a proposal's outcome is unknown, it could still be committed later. The
// block then stays in place, and the member is added to d.maybeDeclaredDown so
// that the next round proposes the entry again. Declaring a member down twice
// is harmless.
func (d *duties) declareDown(ctx context.Context) error {
	v := d.state.View()
	span := v.Params().ShadowResubmitTimeSpan // how long a member can go without a lease
	v.Close()

	for _, id := range append(slices.Clone(d.maybeDeclaredDown), d.node.Overdue(span)...) {
		// BlockLeases sets the block even if a lease is still valid, so undo it
		// and try again in a later round. That can't unblock a member in
		// maybeDeclaredDown. Its leases have expired, so it only gets here if
		// we're no longer the leader, and then AllowLeases does nothing.
		if !d.node.BlockLeases(id) {
			d.node.AllowLeases(id)
			continue
		}

		result, err := d.propose(ctx, command.KindMemberDown, command.MemberChange{Member: id, Term: d.term})
		if err != nil {
			if slices.Contains(d.maybeDeclaredDown, id) {
				return err // keep the block, since an earlier attempt could still be committed
			}
			if noQuorum, ok := errors.AsType[*cluster.NoQuorumError](err); ok && !noQuorum.Unknown {
				d.node.AllowLeases(id) // definitely not committed
			} else {
				d.maybeDeclaredDown = append(d.maybeDeclaredDown, id)
			}
			return err
		}

		d.maybeDeclaredDown = slices.DeleteFunc(d.maybeDeclaredDown, func(u mail.MemberID) bool { return u == id })
		d.node.AllowLeases(id)
		if result.Rejected != nil {
			continue // a new term has started, or the member was removed
		}
		d.downSince[id] = d.node.SinceBoot()
		d.log.Warn("member is down, taking over its messages", "member", id)
	}
	return nil
}

// takeOver reassigns the undelivered messages of members that are down,
// including any takeovers that an earlier leader left unfinished. It runs until
// they're done, regardless of roundBudget.
//
// If the member has been removed or replaced, emptyMembers then moves its
// delivered mail in a final phase, PhaseHolders.
func (d *duties) takeOver(ctx context.Context) error {
	for _, m := range d.members() {
		if m.Up || !m.Phase.MovesActive() {
			continue
		}
		n, err := d.proposeUntilDone(ctx, command.KindTakeover, command.MemberChange{Member: m.ID, Rows: takeoverRows})
		if err != nil {
			return err
		}
		d.log.Info("takeover done", "member", m.Name, "messages", n)
	}
	return nil
}

// readmit proposes MemberUp for each down member that is ready to return. Its
// takeover must be complete, it must have caught up with the log and be
// applying entries fast enough to get a lease, and it must have sent a recent
// heartbeat since being declared down.
func (d *duties) readmit(ctx context.Context) error {
	now := d.node.SinceBoot()
	for _, m := range d.members() {
		if m.Up || m.Phase != tables.PhaseDone || m.IsRetired() {
			continue
		}

		// beat.At is 0 if there's been no heartbeat in this term, and downSince
		// is 0 if the member was declared down in an earlier one.
		beat := d.node.Heartbeats()[m.ID]
		caughtUp := !beat.Stalled && beat.Lag <= cluster.MaxLag
		isBack := now-beat.At <= maxHeartbeatAge && beat.At > d.downSince[m.ID]
		if !caughtUp || !isBack {
			continue
		}

		result, err := d.propose(ctx, command.KindMemberUp, command.MemberChange{Member: m.ID})
		if err != nil {
			return err
		}
		if result.Rejected == nil {
			d.log.Info("member is up", "member", m.Name)
		}
	}
	return nil
}
