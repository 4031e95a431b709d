package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
)

// A resubmission is a message that redelivers mail from the Safety Net on
// behalf of a resubmit request. Its Request field identifies the request, and
// Origin the original message. Package safetynet creates resubmissions, and
// this package expands and delivers them like any other mail. The functions
// here apply the request's recipient filter and keep its bookkeeping up to date
// along the way. They can't live in safetynet, because it imports this package.
//
// An activation creates a request to supply the recent mail that a database's
// new active copy may be missing. If one of its resubmissions fails, the user
// may be left without the message. We flag that recipient as Unrestored so that
// the status can warn about it, and the delivery is retained in the Safety Net
// past its normal expiry (Retained and RetainedFor). A later successful
// resubmission clears these flags.

// filterExpanded takes the next batch of recipients from a resubmission's group
// expansion, and returns those that its request applies to. It filters batch in
// place. The expansion has already skipped recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, batch []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and has been removed
	}
	return slices.DeleteFunc(batch, func(x directory.Resolved) bool { return !r.Wants(t.Tables, x) })
}

// recordUnrestored is called when a resubmission to rc fails or is deleted. It
// marks rc as Unrestored if the request was created by an activation, unless
// the message is known to have been replicated to the new active copy anyway.
func recordUnrestored(t *tables.Tx, m *tables.Message, rc *tables.Recipient) {
	r := t.EditRequest(m.Request)
	fromActivation := r != nil && r.Activation != 0
	if !fromActivation || rc.IsReplicated {
		return
	}

	rc.Unrestored = true
	// An administrator may have dismissed the warning about this request's
	// missing mail. That doesn't cover a new failure, so bring the warning
	// back. The flag is kept on the top-level request.
	if root := t.EditRequest(cmp.Or(r.Parent, r.ID)); root != nil {
		root.Dismissed = false
	}
}

// clearEarlierFailures is called when the resubmission m has been delivered to
// the given recipients. This makes up for any earlier failed resubmissions to
// them, so it clears the flags that those left on the original message and its
// other resubmissions. Callers should pass all the recipients from a report in
// one call, because each row that it reads and writes can have a thousand
// recipients.
func clearEarlierFailures(t *tables.Tx, m *tables.Message, recipients []int) {
	// Skip the search unless some request may have left mail unrestored.
	if len(recipients) == 0 || !t.HasIncomplete() {
		return
	}

	reached := map[string]bool{}
	for _, i := range recipients {
		reached[directory.AddressKey(m.Recipients[i].Address)] = true
	}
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
		e := t.Open(earlier.ID)
		for i := range e.Recipients {
			if rc := &e.Recipients[i]; isNowRestored(*rc) {
				markRestored(rc)
			}
		}
		t.Save(e)
	}
}

// markRestored clears the marks that flag rc as missing mail and retain it past
// the hold time.
func markRestored(rc *tables.Recipient) { rc.Unrestored, rc.Retained, rc.RetainedFor = false, false, 0 }

// cancelResubmitWaits is called when a failed delivery to recipient i turns out
// to have succeeded. An open request may have set that delivery aside until a
// member that can resubmit it is available. There's no longer any need, so we
// remove it from each request's waiting list.
//
// Call it before updating the delivery time, which is part of the keys that it
// deletes.
func cancelResubmitWaits(t *tables.Tx, m *tables.Message, i int) {
	for _, id := range slices.Collect(t.OpenIDs()) {
		r := t.EditRequest(id) // decoded once per log entry, not per recipient
		if r == nil {
			continue
		}
		for _, w := range slices.Clone(r.Waiting) {
			k := tables.WaitingKey(r.ID, w).Bytes(m.DeliverySuffix(i))
			if t.Has(k) {
				t.Delete(k)
				r.ReduceWaiting(w, 1)
			}
		}
	}
}
