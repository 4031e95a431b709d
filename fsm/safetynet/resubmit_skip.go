package safetynet

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Most requests select a small part of the deliveries that they scan, such as one
// mailbox's. If every member read the rest, a batch at a time, a large Safety Net
// would take thousands of log entries. The leader therefore looks ahead by itself,
// and the next Advance starts at the first match.

// maxSkip limits the recipients in the messages that FindSkip reads. That takes about
// a second, during which no other request advances.
const maxSkip = 50_000

// FindSkip returns the stretch of r's scan that comes before its next match, or nil
// if the scan isn't what r does next. t must come from a View.
func FindSkip(t tables.Tables, r tables.Request, now mail.Time) *command.Skip {
	_, hasFinishedWait := nextFinishedWait(t, &r, now)
	if !t.Settings().Boundary.UsesFormat(2) || r.Scanned || r.RetryCursor != nil || hasFinishedWait {
		return nil
	}
	d, rejection := newDecider(t, &r, now)
	if rejection != nil {
		return nil
	}

	// Start with small batches, since the very next delivery often matches.
	skip := &command.Skip{From: r.Cursor, To: r.Cursor}
	for read, batch := 0, 1; read < maxSkip && !r.Scanned; batch = min(2*batch, planBatchSize) {
		found := nextDeliveries(t, &r, batch)
		for i, m := range readMessages(t, found) {
			if m == nil {
				continue
			}
			if len(d.matchingIndexes(m, found[i].recipientIndexes)) > 0 {
				return skip
			}
			skip.To, read = found[i].cursor, read+len(m.Recipients)
		}
		skip.To, skip.IsEnd = r.Cursor, r.Scanned
	}
	return skip
}
