package leader

import (
	"cmp"
	"context"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/resubmit"
)

// Open implements resubmit.Requests.
func (t *Term) Open() (list []resubmit.Request, rate int) {
	v := t.state.View()
	defer v.Close()
	now, _ := t.node.Time()
	sums := map[uint64]tables.RequestCounts{} // by request, including its shadow requests
	for r := range v.OpenRequests() {
		id := cmp.Or(r.Parent, r.ID)
		c := sums[id]
		c.Sent, c.Delivered, c.Failed, c.Deferred = c.Sent+r.Counts.Sent, c.Delivered+r.Counts.Delivered, c.Failed+r.Counts.Failed, c.Deferred+r.Counts.Deferred
		sums[id] = c
		if r.Parent != 0 {
			continue
		}
		list = append(list, resubmit.Request{ID: r.ID, Activation: r.Activation != 0, Rate: r.Rate, Suspended: r.State == tables.RequestSuspended,
			BackPressure: r.ByBackPressure, Ready: safetynet.CanAdvance(v.Tables, &r, now), RetriesQueued: r.RetryCursor != nil})
	}
	for i := range list {
		c := sums[list[i].ID]
		list[i].Sent, list[i].Pending, list[i].Deferred = c.Sent, c.Pending(), c.Deferred
	}
	return list, v.Params().ResubmitRate
}

// Advance implements resubmit.Requests.
func (t *Term) Advance(ctx context.Context, id uint64, rows int) (resubmit.Piece, error) {
	a, err := t.propose(ctx, command.KindAdvance, command.Advance{Request: id, Rows: rows})
	return resubmit.Piece{Messages: a.Count, More: a.More}, err
}

// Suspend implements resubmit.Requests.
func (t *Term) Suspend(ctx context.Context, id uint64, on bool, reason string) error {
	op := ops.Resume
	if on {
		op = ops.Suspend
	}
	_, err := t.propose(ctx, command.KindRequestChange, command.RequestChange{Op: op, Request: id, ByBackPressure: true, Reason: reason, By: t.member})
	return err
}
