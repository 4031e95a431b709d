package safetynet

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// These searches explain why a request would select less mail than expected.
// Each gives up once stop returns true, and finds nothing for an invalid command.

// HasMatch reports whether RequestAdd would select any delivery.
func HasMatch(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) bool {
	if r, refusal := parseRequest(t, c, now); refusal == nil {
		for range matchingDeliveries(t, r, stop) {
			return true
		}
	}
	return false
}

// UnmatchedRecipients returns the recipients in c for which no delivery was found.
func UnmatchedRecipients(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) []string {
	r, refusal := parseRequest(t, c, now)
	if refusal != nil || len(r.Recipients) == 0 {
		return nil
	}

	unmatched := slices.Clone(r.Recipients)
	for m, i := range matchingDeliveries(t, r, stop) {
		names := r.NamesFor(t, &m.Recipients[i])
		unmatched = slices.DeleteFunc(unmatched, func(address string) bool { return slices.Contains(names, address) })
		if len(unmatched) == 0 {
			break
		}
	}
	return unmatched
}

// HasRelayedMatch reports whether the filter in c fits mail that was relayed to
// another mail system. Such mail is kept, but never resubmitted.
func HasRelayedMatch(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) bool {
	r, refusal := parseRequest(t, c, now)
	if refusal != nil || r.Database != "" {
		return false
	}

	messages := t.Messages(mail.ID{}) // relayed mail has no index
	switch {
	case len(r.IDs) > 0:
		messages = tables.LoadEach(slices.Values(r.IDs), t.Message)
	case r.MessageID != "":
		messages = t.ByMessageID(r.MessageID)
	}

	for m := range messages {
		if stop() {
			break
		}
		for i := range m.Recipients {
			if rc := &m.Recipients[i]; rc.State == tables.Relayed && passesFilter(t, &r, m, rc) {
				return true
			}
		}
	}
	return false
}

// matchingDeliveries yields the message and recipient index of each delivery
// that the rest of a request's scan would select.
func matchingDeliveries(t tables.Tables, r tables.Request, stop func() bool) iter.Seq2[*tables.Message, int] {
	return func(yield func(*tables.Message, int) bool) {
		for !r.Scanned && !stop() {
			for _, m := range readMessages(t, nextDeliveries(t, &r, planRows)) {
				for i := 0; m != nil && i < len(m.Recipients); i++ {
					if matches(t, &r, m, i) && !yield(m, i) {
						return
					}
				}
			}
		}
	}
}
