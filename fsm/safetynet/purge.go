package safetynet

import (
	"fmt"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A flood of mail can fill the disks long before its hold time is over, so an operator can purge messages from the
// Safety Net. The state keeps only the interval of the purged deliveries for each database. A later resubmit request
// that overlaps this interval reports a gap, because it cannot know whether it would have sent these messages.

// Purge applies Purge. It skips the messages for which WhyKept has a reason.
func Purge(t *tables.Tx, c command.Purge) (a command.Answer) {
	requests := slices.Collect(t.OpenRequests())
	for _, id := range c.IDs {
		e := t.Open(id)

		if e == nil {
			continue
		}
		if _, isKept := WhyKept(t.Tables, e.Message, requests); isKept {
			continue
		}

		for i := range e.Recipients {
			if r := &e.Recipients[i]; r.Held() {
				t.RecordPurged(r.Database, r.Done, HeldSince(t.Tables, r.Database, t.Now()))
			}
		}

		t.Drop(e)
		a.Count++
	}
	return a
}

// WhyKept returns why a message must not be purged, or false if it may be. requests are the open resubmit requests.
func WhyKept(t tables.Tables, m *tables.Message, requests []tables.Request) (reason string, isKept bool) {
	isMissing := func(r tables.Recipient) bool { return r.State == tables.Undelivered && r.Held() && !r.Retained }
	switch {
	case m.Active():
		return "it is still in the queue", true
	case m.NeedsNotice():
		return "a DSN to its sender is still pending", true
	case slices.ContainsFunc(m.Recipients, isMissing) && !isDismissed(t, m.Request):
		return "it is missing from a mailbox because resubmission failed", true
	}
	if id := findPinning(t, m, requests); id != 0 {
		return fmt.Sprintf("resubmit request %d needs it", id), true
	}
	return "", false
}

// isDismissed reports whether the warning about a request, or about its parent, was dismissed.
func isDismissed(t tables.Tables, request uint64) bool {
	r, _ := t.Request(request)
	if r.Parent != 0 {
		r, _ = t.Request(r.Parent)
	}
	return r.Dismissed
}

// purgedGaps returns the parts of a request's interval from which an operator has purged mail. It leaves out
// the time before held, whose mail has expired anyway.
func purgedGaps(t tables.Tables, r tables.Request, held mail.Time) (gaps []tables.RequestGap) {
	for g := range t.Purged(r.Database) {
		g.Start = max(g.Start, r.Start, held)
		g.End = min(g.End, r.End)
		if g.Start < g.End {
			gaps = append(gaps, g)
		}
	}
	return gaps
}
