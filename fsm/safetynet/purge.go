package safetynet

import (
	"fmt"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A flood of mail can fill the disks long before its hold time is up, so
// administrators can purge messages from the Safety Net. All we keep is the
// time range of each database's purged deliveries. A later resubmit request
// that overlaps the range reports a gap, since it can't tell whether it would
// have matched those messages.

// Purge applies a command.Purge. It skips messages that don't exist or have a
// KeepReason. The result's Count is the number of messages deleted.
func Purge(t *tables.Tx, c command.Purge) (res command.Result) {
	requests := slices.Collect(t.OpenRequests())
	for _, id := range c.IDs {
		msg := t.OpenMessage(id)

		if msg == nil {
			continue
		}
		if _, isKept := KeepReason(t.Tables, msg.Message, requests); isKept {
			continue
		}

		for i := range msg.Recipients {
			if r := &msg.Recipients[i]; r.InSafetyNet() {
				// Extend the database's purged range to cover this delivery. An
				// existing range that ended by HeldSince is replaced, since its
				// mail would have expired anyway.
				t.RecordPurged(r.Database, r.Done, HeldSince(t.Tables, r.Database, t.Now()))
			} else if r.MayResend {
				t.RecordPurged(tables.AllNextHops, r.Done, HeldSince(t.Tables, AllDatabases, t.Now()))
			}
		}

		t.Drop(msg)
		res.Count++
	}
	return res
}

// KeepReason reports whether m must be kept rather than purged and, if so,
// returns a human-readable reason. requests must be the open resubmit requests.
func KeepReason(t tables.Tables, m *tables.Message, requests []tables.Request) (reason string, isKept bool) {
	// A ResubmitFailed recipient stays in the Safety Net so that a later request
	// can try again. That prevents a purge only during the hold time. Once the
	// delivery is being kept past it (Retained), an administrator may purge it.
	isFailedResubmission := func(r tables.Recipient) bool {
		return r.State == tables.ResubmitFailed && r.InSafetyNet() && !r.Retained
	}
	switch {
	case m.Active():
		return "it is still in the queue", true
	case m.NeedsDSN():
		return "a DSN to its sender is still pending", true
	case t.IsKeptForSender(m):
		return "it has failed, and its sender may not have been told", true
	case t.IsKeptForPieces(m):
		return "some of its recipients are still queued, or failed without the sender being told", true
	case recordsResend(t, m):
		return "it shows that its original or an earlier copy has been resent; purge that first", true
	case slices.ContainsFunc(m.Recipients, isFailedResubmission) && !isDismissed(t, m.Request):
		return "it is missing from a mailbox because resubmission failed", true
	}
	if id := pinningRequest(t, m, requests); id != 0 {
		return fmt.Sprintf("resubmit request %d needs it", id), true
	}
	return "", false
}

// isDismissed reports whether an administrator has dismissed the missing mail
// warning for a request. For a shadow request, it checks the parent.
func isDismissed(t tables.Tables, request uint64) bool {
	r, _ := t.Request(request)
	if r.Parent != 0 {
		r, _ = t.Request(r.Parent)
	}
	return r.Dismissed
}

// purgedGaps returns the parts of r's interval from which mail was purged. It
// ignores the time before heldSince, since that mail would have expired anyway.
func purgedGaps(t tables.Tables, r tables.Request, heldSince mail.Time) (gaps []tables.RequestGap) {
	source := r.Database
	if r.Relay.Relayed {
		source = tables.AllNextHops
	}
	for g := range t.Purged(source) {
		g.Start = max(g.Start, r.Start, heldSince)
		g.End = min(g.End, r.End)
		if g.Start < g.End {
			gaps = append(gaps, g)
		}
	}
	return gaps
}
