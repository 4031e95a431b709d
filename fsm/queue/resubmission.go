package queue

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A resubmission is a message that sends delivered mail again, because a resubmit request asks for it.
// Package safetynet creates resubmissions, and this package delivers them like other mail. Meanwhile, the
// request must show for how many recipients each server sends mail, and which deliveries it still waits for.
// The functions here update that. They are not in safetynet, because that package imports this one.

// filterExpanded is called while a large group address of a resubmission is expanded piece by piece. It
// returns the recipients in the next piece that the request asks for, and counts them in the request.
// The expansion has already left out recipients that have the message.
func filterExpanded(t *tables.Tx, m *tables.Message, next []directory.Resolved) []directory.Resolved {
	r := t.EditRequest(m.Request)
	if r == nil {
		return nil // the request ended long ago and was removed
	}
	next = slices.DeleteFunc(next, func(x directory.Resolved) bool { return !r.Wants(x) })
	if len(next) > 0 {
		// The server that first delivered a message sends it again to the recipients that it has recorded.
		// Groups are expanded again only if another server stands in, and that server owns m now.
		const shadow = true
		CountServed(r.Request, m.Primary, shadow, len(next))
	}
	return next
}

// CountServed records in a request that the server by sends mail to n more recipients. shadow means that
// this server stands in for the server that delivered the mail first.
func CountServed(r *tables.Request, by mail.MemberID, shadow bool, n int) {
	for i := range r.ServedBy {
		if s := &r.ServedBy[i]; s.Member == by && s.Shadow == shadow {
			s.Count += n
			return
		}
	}
	r.ServedBy = append(r.ServedBy, tables.RequestServer{Member: by, Shadow: shadow, Count: n})
}

// stopWaiting is called when recipient i has got the message after all, so that no open request keeps waiting
// for a server that could send it again. It must be called before the delivery time changes, because the
// keys of waiting deliveries contain that time.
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
