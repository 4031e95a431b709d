package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
)

// A resubmission is a message that sends delivered mail again, because a resubmit request asks for it.
// Package safetynet creates resubmissions, and this package expands and delivers them like other mail. The
// functions here keep the recipients and waits of the request right meanwhile. They are not in safetynet,
// because that package imports this one.

// filterExpanded is called while a large group address of a resubmission is expanded piece by piece. It
// returns the recipients in the next piece that the request asks for.
// The expansion has already left out recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, next []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and was removed
	}
	return slices.DeleteFunc(next, func(x directory.Resolved) bool { return !r.Wants(t.Tables, x) })
}

// noteUnrestored is called when the resubmission to a recipient has failed. It records if the user may lack the message
// because of an activation. An earlier dismissal does not cover this failure.
func noteUnrestored(t *tables.Tx, m *tables.Message, rc *tables.Recipient) {
	r := t.EditRequest(m.Request)
	isOfActivation := r != nil && r.Activation != 0
	if !isOfActivation || rc.IsCopied {
		return
	}

	rc.Unrestored = true
	if root := t.EditRequest(cmp.Or(r.Parent, r.ID)); root != nil {
		root.Dismissed = false
	}
}

// noteRestored is called when a resubmission has reached the given recipients. That makes up for all earlier ones that
// have failed. It takes a whole report at once, because it reads and writes rows that may have a thousand recipients.
func noteRestored(t *tables.Tx, m *tables.Message, recipients []int) {
	if len(recipients) == 0 || !t.HasIncomplete() {
		return
	}

	reached := map[string]bool{}
	for _, i := range recipients {
		reached[directory.AddressKey(m.Recipients[i].Address)] = true
	}
	isMadeUpFor := func(earlier tables.Recipient) bool {
		return (earlier.Unrestored || earlier.RetainedFor != 0) && reached[directory.AddressKey(earlier.Address)]
	}

	related := slices.Collect(t.Resubmissions(m.Origin))
	if original, ok := t.Message(m.Origin); ok {
		related = append(related, original)
	}
	for _, earlier := range related {
		if earlier.ID == m.ID || !slices.ContainsFunc(earlier.Recipients, isMadeUpFor) {
			continue
		}
		e := t.Open(earlier.ID)
		for i := range e.Recipients {
			if rc := &e.Recipients[i]; isMadeUpFor(*rc) {
				markRestored(rc)
			}
		}
		t.Save(e)
	}
}

func markRestored(rc *tables.Recipient) { rc.Unrestored, rc.Retained, rc.RetainedFor = false, false, 0 }

// stopWaiting is called when recipient i has got the message after all, so that no open request keeps waiting
// for a server that could send it again. It must be called before the delivery time changes, because the
// keys of waiting deliveries contain that time.
func stopWaiting(t *tables.Tx, m *tables.Message, i int) {
	for _, id := range slices.Collect(t.OpenIDs()) {
		r := t.EditRequest(id) // decodes the request once for all recipients of the entry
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
