package queue

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Package safetynet creates resubmissions. The functions here update their requests while
// the messages are expanded and delivered.

// filterExpanded gets the recipients to which the next part of a resubmission's groups
// leads. It returns those that the request asks for, and counts them. The expansion has
// already left out recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, next []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and was removed
	}
	next = slices.DeleteFunc(next, func(x directory.Resolved) bool { return !r.Wants(x) })
	if len(next) > 0 {
		CountServed(r.Request, m.Primary, true, len(next)) // only Shadow Safety Nets resolve groups again
	}
	return next
}

// CountServed adds n to the recipients to which a member sends mail for a request. shadow means
// that it does so in place of the member with the Primary Safety Net.
func CountServed(r *tables.Request, by mail.MemberID, shadow bool, n int) {
	for i := range r.ServedBy {
		if s := &r.ServedBy[i]; s.Member == by && s.Shadow == shadow {
			s.Count += n
			return
		}
	}
	r.ServedBy = append(r.ServedBy, tables.RequestServer{Member: by, Shadow: shadow, Count: n})
}

// stopWaiting is called when recipient i has got the message after all. Open requests that
// wait for a member to send it again give that up. It must be called before the delivery
// time changes, because the keys of waiting deliveries contain it.
func stopWaiting(t *tables.Tx, m *tables.Message, i int) {
	for _, r := range t.EditOpenRequests() {
		for _, w := range slices.Clone(r.Waiting) {
			k := tables.WaitingKey(r.ID, w).Bytes(m.DeliverySuffix(i))
			if t.Has(k) {
				t.Delete(k)
				r.ReduceWaiting(w, 1)
			}
		}
	}
}
