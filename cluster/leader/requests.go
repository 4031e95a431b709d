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

// A resubmit request sends delivered mail again, for example after a mailbox database has lost
// its newest mail in a failover. Package resubmit decides how fast each request advances. The
// methods here implement resubmit.Requests for it, with the replicated state and the log.
//
// A request is suspended by an operator, or by back pressure: a member is short of disk space or memory, or the queue
// is long.

// Open returns the requests that have not ended, and the parameter that limits their rate. A
// request can have parts of its own (shadow requests), whose counts are added to their parent's.
func (t *Term) Open() (list []resubmit.Request, rate int, changed <-chan struct{}) {
	changed = t.state.Changed() // before the view is opened, so that no new request is missed
	v := t.state.View()
	defer v.Close()
	now, _ := t.node.Time()

	sums := map[uint64]tables.RequestCounts{} // by request, including its shadow requests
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
			ID:            r.ID,
			Activation:    r.Activation != 0,
			OwnMail:       r.OwnMail,
			Rate:          r.Rate,
			Suspended:     r.State == tables.RequestSuspended,
			BackPressure:  r.ByBackPressure,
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

// Advance lets a request handle its next messages, and looks at no more than rows deliveries.
func (t *Term) Advance(ctx context.Context, id uint64, rows int) (resubmit.Piece, error) {
	a, err := t.apply(ctx, command.KindAdvance, command.Advance{Request: id, Rows: rows, Silent: t.node.Silent()})
	return resubmit.Piece{Messages: a.Count, More: a.More}, err
}

// Suspend suspends a request because of back pressure if on is true, and resumes it otherwise.
func (t *Term) Suspend(ctx context.Context, id uint64, on bool, reason string) error {
	op := ops.Resume
	if on {
		op = ops.Suspend
	}
	_, err := t.apply(ctx, command.KindRequestChange, command.RequestChange{
		Op:             op,
		Request:        id,
		ByBackPressure: true,
		Reason:         reason,
		By:             t.member,
	})
	return err
}
