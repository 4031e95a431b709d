package queue

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A resubmission is a message that sends delivered mail again, because a resubmit request asks for it.
// Package safetynet creates resubmissions, and this package expands and delivers them like other mail. The
// functions here keep the counts and waits of the request right meanwhile. They are not in safetynet,
// because that package imports this one.

// filterExpanded returns those of the next members of a resubmission's groups that the request asks for,
// and counts them. The expansion has already left out recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, next []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and was removed
	}
	next = slices.DeleteFunc(next, func(x directory.Resolved) bool { return !r.Wants(x) })
	if len(next) > 0 {
		const shadow = true // only a shadow server resolves groups again
		CountServed(r.Request, m.Primary, shadow, len(next))
	}
	return next
}

// CountServed adds n to the recipients to which a member sends mail for a request. shadow means that the
// member does so in place of the member that delivered the mail first.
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
