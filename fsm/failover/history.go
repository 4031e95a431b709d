package failover

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// Each mailbox database has a history, in which operators see which copy was active when, and why. The
// history is one row, so its length is limited. Frequent events, such as changes of health, are dropped
// first. So are reports, with which the replication of the mailboxes says up to when a copy is complete.

// Limits of a database's history, in events.
const (
	// historyFirst is the number of events at the beginning that are only dropped if they
	// are about health, or reports. They show how the database was created.
	historyFirst = 16
	HistoryMax   = 200
)

// addHistory adds events to the history of a database. The history also keeps the last
// activation number, so that numbers are not reused after the database was removed.
func addHistory(t *tables.Tx, d tables.Database, events ...tables.HistoryEvent) {
	h, _ := t.History(d.Name)
	h.Name, h.Activation = d.Name, max(h.Activation, d.Activation)
	for _, e := range events {
		e.At = t.Now()
		appendEvent(&h, e)
		reportEvent(t, d.Name, e)
	}
	t.PutHistory(h)
}

// reportEvent also adds changes of health and activations to the audit trail of the whole cluster. The
// other kinds of events get there through the record of the administrator's command.
func reportEvent(t *tables.Tx, database string, e tables.HistoryEvent) {
	copy := tables.BoundaryEvent{Object: ops.Copy, Name: database + "/" + e.Copy, Reason: tables.Short(e.Text)}
	activation := tables.BoundaryEvent{
		Kind:   tables.BoundaryActivate,
		Object: ops.Database,
		Name:   database,
		From:   e.From,
		To:     e.Copy,
		Count:  int(e.Request),
		By:     tables.Short(e.By),
		Reason: tables.Short(e.Reason),
	}
	switch e.Kind {
	case tables.HistoryUnhealthy:
		copy.Kind = tables.BoundaryCopyDown
		t.AddEvent(copy)
	case tables.HistoryHealthy:
		copy.Kind = tables.BoundaryCopyUp
		t.AddEvent(copy)
	case tables.HistoryFailover:
		activation.By = "Active Manager" // the part of the leader that fails over automatically
		t.AddEvent(activation)
	case tables.HistoryActivate:
		t.AddEvent(activation)
	}
}

// appendEvent appends an event. A report replaces the previous one about the same copy if
// there were only reports since, because replication tools may report every few seconds.
func appendEvent(h *tables.History, e tables.HistoryEvent) {
	e.By, e.Reason, e.Text = tables.Short(e.By), tables.Short(e.Reason), tables.Short(e.Text)
	if e.Kind == tables.HistoryReport {
		for i := len(h.Events) - 1; i >= 0 && h.Events[i].Kind == tables.HistoryReport; i-- {
			if was := h.Events[i]; was.Copy == e.Copy {
				e.Times = max(was.Times, 1) + 1
				h.Events = slices.Delete(h.Events, i, i+1)
				break
			}
		}
	}
	if len(h.Events) >= HistoryMax {
		dropEvent(h)
	}
	h.Events = append(h.Events, e)
}

// dropEvent removes one event from a full history: the oldest health event or report of the
// older half, so that these frequent events do not displace the decisions of
// operators. If there is none, it removes the oldest event after the first historyFirst.
func dropEvent(h *tables.History) {
	i := slices.IndexFunc(h.Events[:HistoryMax/2], func(e tables.HistoryEvent) bool {
		return e.Kind.OfHealth() || e.Kind == tables.HistoryReport
	})
	if i < 0 {
		i = historyFirst
	}
	h.Events = slices.Delete(h.Events, i, i+1)
}
