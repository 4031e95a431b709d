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

// takeoverRows limits the messages in one entry. New mail waits while an entry
// is applied, which takes some milliseconds at this size.
const takeoverRows = 250

// declareDown proposes MemberDown for members without a lease. From then on the
// leader grants such a member no lease. If the result is unknown this stays so,
// and the entry is proposed again: the second answer is valid for both.
func (d *Duties) declareDown(ctx context.Context, term uint64) error {
	v := d.state.View()
	span := v.Params().ShadowResubmitTimeSpan
	v.Close()
	for _, id := range append(slices.Clone(d.undecided), d.node.Overdue(span)...) {
		if !d.node.BlockLeases(id) {
			d.node.AllowLeases(id)
			continue
		}
		a, err := d.propose(ctx, term, command.KindMemberDown, command.MemberChange{Member: id, Term: term})
		if err != nil {
			if nq := new(cluster.NoQuorumError); errors.As(err, &nq) && !nq.Unknown && !slices.Contains(d.undecided, id) {
				d.node.AllowLeases(id) // certainly not committed
			} else if !slices.Contains(d.undecided, id) {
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
		d.log.Warn("member is down, its messages are taken over", "member", id)
	}
	return nil
}

// takeOver moves the messages of members that are down to other members. It
// also completes takeovers that an earlier leader began.
func (d *Duties) takeOver(ctx context.Context, term uint64) error {
	for _, m := range d.members() {
		if m.Up || m.Phase != tables.PhasePrimaries && m.Phase != tables.PhaseShadows {
			continue
		}
		n, err := d.proposeAll(ctx, term, command.KindTakeover, command.MemberChange{Member: m.ID, Rows: takeoverRows})
		if err != nil {
			return err
		}
		d.log.Info("takeover done", "member", m.Name, "messages", n)
	}
	return nil
}

// readmit proposes MemberUp for members that have reported since they were
// declared down, are caught up, and whose takeover is complete.
func (d *Duties) readmit(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	for _, m := range d.members() {
		if m.Up || m.Phase != tables.PhaseDone || m.Retired != 0 {
			continue
		}
		for _, r := range d.node.Heartbeats() {
			if r.Member != m.ID || r.Stalled || r.Lag > cluster.LagMax || now-r.At > freshTime || r.At <= d.downSince[m.ID] {
				continue
			}
			a, err := d.propose(ctx, term, command.KindMemberUp, command.MemberChange{Member: m.ID})
			if err != nil {
				return err
			}
			if a.Refused == nil {
				d.log.Info("member is up", "member", m.Name)
			}
		}
	}
	return nil
}
