package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// The functions here apply a resubmit request's recipient filter to its
// resubmissions, and update its bookkeeping. They can't live in package
// safetynet, because it imports this package.
//
// Activating a database copy creates a request to supply the recent mail that
// the copy may be missing. If the request fails to redeliver a message, the
// user may be left without it. Three fields of tables.Recipient track this, and
// a later successful resubmission clears them all:
//
//   - Unrestored is set on a failed resubmission, and makes the status warn
//     about the recipient.
//   - Retained keeps the delivery in the Safety Net past its hold time. Package
//     safetynet sets it when that time is up, on the failed resubmission or, if
//     none was sent, on the original.
//   - RetainedFor identifies the request that failed. It's zero if the delivery
//     is only retained because of a database outage.

// filterExpanded takes the next batch of recipients from a resubmission's group
// expansion, and returns those that its request applies to. It filters batch in
// place. The expansion has already skipped recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, batch []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and has been removed
	}
	return slices.DeleteFunc(batch, func(x directory.Resolved) bool { return !r.SelectsResolved(t.Tables, x) })
}

// MarkNeeded is called when the automatic request r skips mailboxes that may
// be missing a message, because an earlier resubmission covers them. That one
// may have been manual or only a precaution, but its failure now has to be
// reported. mailboxes is keyed by directory.AddressKey.
func MarkNeeded(t *tables.Tx, r *tables.Request, origin mail.ID, mailboxes map[string]bool) {
	for _, m := range slices.Collect(t.Resubmissions(origin)) {
		isReliedOn := func(rc tables.Recipient) bool {
			hasFailed := rc.State == tables.ResubmitFailed && r.HasCreated(m)
			return (rc.State == tables.Pending || hasFailed) && mailboxes[directory.AddressKey(rc.Address)]
		}
		if !slices.ContainsFunc(m.Recipients, isReliedOn) {
			continue
		}

		e := t.OpenMessage(m.ID)
		for i := range e.Recipients {
			if rc := &e.Recipients[i]; isReliedOn(*rc) {
				rc.IsNeeded, rc.IsReplicated = true, false
				rc.Unrestored = rc.State == tables.ResubmitFailed
			}
		}
		t.Save(e)
	}
}

// recordUnrestored is called when a resubmission to rc fails or is deleted. It
// marks rc as Unrestored if an automatic request created it or relies on it,
// unless the active copy is known to have the message anyway.
func recordUnrestored(t *tables.Tx, m *tables.Message, rc *tables.Recipient) {
	r := t.EditRequest(m.Request)
	isMonitored := r != nil && (r.IsAutomatic() || rc.IsNeeded)
	if !isMonitored || rc.IsReplicated {
		return
	}

	rc.Unrestored = true
	// An administrator may have dismissed the warning about this request's
	// missing mail. That doesn't cover a new failure, so bring the warning
	// back. A shadow request only keeps counts, so the flag is on its parent.
	if root := t.EditRequest(cmp.Or(r.Parent, r.ID)); root != nil {
		root.Dismissed = false
	}
}

// clearEarlierFailures is called when the resubmission m has been delivered to
// the given recipients, which are indexes into m.Recipients. This makes up for
// any earlier failed resubmissions to them, so it clears the flags that those
// left on the original message (m.Origin) and its other resubmissions. Callers
// should pass all the recipients from a report in one call, because each row
// that it reads and writes can have a thousand recipients.
func clearEarlierFailures(t *tables.Tx, m *tables.Message, recipients []int) {
	// Skip the search unless some request is incomplete, meaning that it may
	// have left mail unrestored.
	if len(recipients) == 0 || !t.HasIncompleteRequests() {
		return
	}

	reached := map[string]bool{}
	for _, i := range recipients {
		reached[directory.AddressKey(m.Recipients[i].Address)] = true
	}
	// Retained isn't enough on its own, because without RetainedFor it's due to
	// an outage rather than a failure.
	isNowRestored := func(earlier tables.Recipient) bool {
		return (earlier.Unrestored || earlier.RetainedFor != 0) && reached[directory.AddressKey(earlier.Address)]
	}

	related := slices.Collect(t.Resubmissions(m.Origin))
	if original, ok := t.Message(m.Origin); ok {
		related = append(related, original)
	}
	for _, earlier := range related {
		if earlier.ID == m.ID || !slices.ContainsFunc(earlier.Recipients, isNowRestored) {
			continue
		}
		e := t.OpenMessage(earlier.ID)
		for i := range e.Recipients {
			if rc := &e.Recipients[i]; isNowRestored(*rc) {
				markRestored(rc)
			}
		}
		t.Save(e)
	}
}

func markRestored(rc *tables.Recipient) { rc.Unrestored, rc.Retained, rc.RetainedFor = false, false, 0 }

// cancelResubmitWaits is called when a failed delivery to m.Recipients[i] turns
// out to have succeeded. An open request may be waiting for a member to come
// back so that it can resend the failed delivery, which is no longer necessary.
//
// We don't know which member the delivery is waiting for, so we try them all.
// Call cancelResubmitWaits before updating the recipient's Done time, which is
// part of the delivery's key.
func cancelResubmitWaits(t *tables.Tx, m *tables.Message, i int) {
	for _, id := range slices.Collect(t.OpenRequestIDs()) {
		r := t.EditRequest(id)
		if r == nil {
			continue
		}
		// ReduceWaiting removes an entry when its count reaches zero, so
		// iterate over a copy.
		for _, w := range slices.Clone(r.Waiting) {
			k := tables.WaitingKey(r.ID, w).Bytes(m.DeliverySuffix(i))
			if t.Has(k) {
				t.Delete(k)
				r.ReduceWaiting(w, 1)
			}
		}
	}
}
