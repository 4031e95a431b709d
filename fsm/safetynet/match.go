package safetynet

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// These read-only searches help explain why a resubmit request would select
// less mail than the administrator expects. Each takes the command c that would
// create the request, and finds nothing if c is invalid. A search can be slow,
// so it polls the caller's stop function and gives up once that returns true,
// in which case it may miss a match.

// HasMatch reports whether the request described by c would select any delivery.
func HasMatch(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) bool {
	if r, rejection := parseRequest(t, c, now); rejection == nil {
		for range matchingDeliveries(t, r, stop) {
			return true
		}
	}
	return false
}

// UnmatchedRecipients returns the recipients in c that match no delivery, in
// normalized form.
func UnmatchedRecipients(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) []string {
	r, rejection := parseRequest(t, c, now)
	if rejection != nil || len(r.Recipients) == 0 {
		return nil
	}

	unmatched := slices.Clone(r.Recipients)
	for m, i := range matchingDeliveries(t, r, stop) {
		// A delivery can match under several addresses: the mailbox's or the
		// envelope's, with or without a subaddress such as "+shop".
		addresses := r.SelectingAddresses(t, &m.Recipients[i])
		unmatched = slices.DeleteFunc(unmatched, func(address string) bool { return slices.Contains(addresses, address) })
		if len(unmatched) == 0 {
			break
		}
	}
	return unmatched
}

// matchingDeliveries iterates over the deliveries that match r, meaning that
// they pass its filter and are still in the Safety Net (or bounced, if
// r.Bounced is set). It starts at r's cursor, and yields the message and the
// recipient's index.
func matchingDeliveries(t tables.Tables, r tables.Request, stop func() bool) iter.Seq2[*tables.Message, int] {
	return func(yield func(*tables.Message, int) bool) {
		for !r.Scanned && !stop() {
			for _, m := range readMessages(t, nextDeliveries(t, &r, planBatchSize)) {
				for i := 0; m != nil && i < len(m.Recipients); i++ {
					if matches(t, &r, m, i) && !yield(m, i) {
						return
					}
				}
			}
		}
	}
}

// CountUnsent returns the number of matching deliveries that the open request r has
// yet to reach, or that are waiting for a member. It's a lower bound if stop returns
// true.
func CountUnsent(t tables.Tables, r tables.Request, now mail.Time, stop func() bool) (n int) {
	for _, w := range r.Waiting {
		n += w.Count
	}

	d, rejection := newDecider(t, &r, now)
	for rejection == nil && !r.Scanned && !stop() {
		found := nextDeliveries(t, &r, planBatchSize)
		for i, m := range readMessages(t, found) {
			if m != nil {
				n += len(d.matchingIndexes(m, found[i].recipientIndexes))
			}
		}
	}
	return n
}
