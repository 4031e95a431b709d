package leader

import (
	"cmp"
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/resubmit"
)

// Package resubmit paces resubmit requests, and this file gives it access to
// the replicated state and the log by implementing resubmit.Requests on Term.

// ListOpen implements resubmit.Requests. It returns the unfinished resubmit
// requests, their combined rate limit in messages per second, and a channel
// that is closed when the state changes.
//
// Shadow requests aren't listed separately, but are included in their parent's
// counts.
func (t *Term) ListOpen() (list []resubmit.Request, rate int, changed <-chan struct{}) {
	changed = t.state.Changed() // get this before the view so we can't miss a new request
	v := t.state.View()
	defer v.Close()
	now, _ := t.node.ClusterTime()

	sums := map[uint64]tables.RequestCounts{} // by request ID, including shadow requests
	for r := range v.OpenRequests() {
		id := cmp.Or(r.Parent, r.ID)
		c := sums[id]
		c.Sent += r.Counts.Sent
		c.Delivered += r.Counts.Delivered
		c.Failed += r.Counts.Failed
		c.Deferred += r.Counts.Deferred
		sums[id] = c

		if r.Parent != 0 {
			continue
		}
		list = append(list, resubmit.Request{
			ID:          r.ID,
			IsAutomatic: r.IsAutomatic(),
			// OwnMail is set on all requests from the helpdesk role.
			ForHelpdesk:         r.OwnMail,
			Rate:                r.Rate,
			Suspended:           r.State == tables.RequestSuspended,
			SuspendedByPressure: r.ByBackPressure,
			// Ready means that Advance has work to do. An activation's request
			// first retries the database's queued mail, and has a RetryCursor
			// until that's done.
			Ready:         safetynet.CanAdvance(v.Tables, &r, now),
			RetriesQueued: r.RetryCursor != nil,
		})
	}

	for i := range list {
		c := sums[list[i].ID]
		list[i].Sent = c.Sent
		list[i].Pending = c.Pending()
		list[i].Deferred = c.Deferred
	}
	return list, v.Params().ResubmitRate, changed
}

// Advance implements resubmit.Requests. It processes a request's next batch,
// examining at most rows deliveries from its next match on, and returns an error
// if the command can't be committed or is rejected. The command lists the members
// that aren't responding, so that it can avoid giving mail to a dead member that
// the state still has marked as up.
func (t *Term) Advance(ctx context.Context, id uint64, rows int) (resubmit.Batch, error) {
	start := time.Now()
	skip := t.findSkip(id)
	searched := time.Since(start)

	advance := command.Advance{Request: id, Rows: rows, Unresponsive: t.node.Unresponsive(), Skip: skip}
	result, err := t.submitChecked(ctx, command.KindAdvance, advance)
	return resubmit.Batch{Messages: result.Count, More: result.More, Searched: searched}, err
}

func (t *Term) findSkip(id uint64) *command.Skip {
	v := t.state.View()
	defer v.Close()
	r, ok := v.Request(id)
	if !ok {
		return nil
	}
	return safetynet.FindSkip(v.Tables, r, v.Applied().Time)
}

// Suspend implements resubmit.Requests. It suspends a request because of back
// pressure, or resumes it if suspend is false.
func (t *Term) Suspend(ctx context.Context, id uint64, suspend bool, reason string) error {
	op := ops.Resume
	if suspend {
		op = ops.Suspend
	}
	_, err := t.submitChecked(ctx, command.KindRequestChange, command.RequestChange{
		Op:             op,
		Request:        id,
		ByBackPressure: true,
		Reason:         reason,
		By:             t.leaderName,
	})
	return err
}
