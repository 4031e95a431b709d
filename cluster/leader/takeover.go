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

// This file keeps mail moving when a member fails. It has three steps: declareDown records that the
// member is down, takeOver gives its messages to other members, and readmit lets it work again when
// it is back. A member delivers only while it has a lease from the leader. So the leader declares
// it down only after its last lease has ended, and no message is delivered by two members at once.

// takeoverRows limits the messages in one entry. New mail waits while an entry
// is applied, which takes some milliseconds at this size.
const takeoverRows = 250

// declareDown proposes MemberDown for members that have had no lease for too long. It blocks a
// member's leases until the result is known. If the result is unknown, the leases stay blocked and
// the next round proposes the entry again, because the first entry may still be committed.
func (d *duties) declareDown(ctx context.Context) error {
	v := d.state.View()
	span := v.Params().ShadowResubmitTimeSpan // how long a member may be without a lease
	v.Close()

	for _, id := range append(slices.Clone(d.undecided), d.node.Overdue(span)...) {
		if !d.node.BlockLeases(id) {
			d.node.AllowLeases(id) // a lease is still valid
			continue
		}

		a, err := d.propose(ctx, command.KindMemberDown, command.MemberChange{Member: id, Term: d.term})
		if err != nil {
			if slices.Contains(d.undecided, id) {
				return err // an earlier entry may still be committed
			}
			if noQuorum, ok := errors.AsType[*cluster.NoQuorumError](err); ok && !noQuorum.Unknown {
				d.node.AllowLeases(id) // certainly not committed
			} else {
				d.undecided = append(d.undecided, id)
			}
			return err
		}

		d.undecided = slices.DeleteFunc(d.undecided, func(u mail.MemberID) bool { return u == id })
		d.node.AllowLeases(id)
		if a.Refused != nil {
			continue // a newer term has begun, or the member was removed
		}
		d.downSince[id] = d.node.Boot()
		d.log.Warn("member is down, taking over its messages", "member", id)
	}
	return nil
}

// takeOver moves the messages of members that are down to other members. It
// also completes takeovers that an earlier leader began.
//
// A takeover has phases. In PhasePrimaries, the messages that the member had to deliver get another owner. In
// PhaseShadows, the messages for which it was the shadow server get another one. The last phase, PhaseHolders, is only
// for members that were removed or replaced (retired), and emptyMembers does it.
func (d *duties) takeOver(ctx context.Context) error {
	for _, m := range d.members() {
		if m.Up || !m.Phase.MovesActive() {
			continue
		}
		n, err := d.proposeAll(ctx, command.KindTakeover, command.MemberChange{Member: m.ID, Rows: takeoverRows})
		if err != nil {
			return err
		}
		d.log.Info("takeover done", "member", m.Name, "messages", n)
	}
	return nil
}

// readmit proposes MemberUp for members that have reported since they were
// declared down, are caught up, and whose takeover is complete.
// A member reports by a heartbeat, which it sends with each request for a lease.
func (d *duties) readmit(ctx context.Context) error {
	now := d.node.Boot()
	for _, m := range d.members() {
		if m.Up || m.Phase != tables.PhaseDone || m.Retired != 0 {
			continue
		}

		beat := d.node.Heartbeats()[m.ID]
		caughtUp := !beat.Stalled && beat.Lag <= cluster.LagMax
		isBack := now-beat.At <= freshTime && beat.At > d.downSince[m.ID] // At is 0 if the member has not reported
		if !caughtUp || !isBack {
			continue
		}

		a, err := d.propose(ctx, command.KindMemberUp, command.MemberChange{Member: m.ID})
		if err != nil {
			return err
		}
		if a.Refused == nil {
			d.log.Info("member is up", "member", m.Name)
		}
	}
	return nil
}
