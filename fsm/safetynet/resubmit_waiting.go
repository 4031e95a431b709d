package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request cannot send a message again while the member that keeps it is down, or while no
// running member has its content. That must not delay the other mail. So such deliveries are set aside,
// each with a key in the table TabWaiting, and the request counts them in one wait (tables.RequestWait) for each member.
// This file adds deliveries to a wait, and decides when a wait is over. Then the request decides about its deliveries anew.
//
//  1. A wait for the member that keeps the message is over when the member is up, or has been down for the parameter
//     unresponsive-primary-timeout. After that time, another member sends the message instead.
//  2. A wait for the content (ContentMissing) is over when a member has the content, or when the awaited member has
//     been running for that time without fetching it. While the member is down, the wait has no limit, because the
//     member may be the last one that has it. There is no limit either while only a witness has the content. A witness
//     is a member that stores some mail, but cannot deliver it.
//  3. Any wait is over if the member was removed. The exception is a member that "boundary recover" has shut out, because
//     its disk may be intact. A wait for its content lasts until another member has the content, the content is marked
//     as lost, or an operator gives the member up.

// nextServable returns the first wait of a request that is over. It returns false
// if there is none.
func nextServable(t tables.Tables, r *tables.Request, now mail.Time) (w tables.RequestWait, ok bool) {
	for _, w := range r.Waiting {
		if isServable(t, r, w, now) {
			return w, true
		}
	}
	return tables.RequestWait{}, false
}

// isServable reports whether a wait is over: the member can serve the deliveries
// now, or it is time to decide about them without it.
func isServable(t tables.Tables, r *tables.Request, w tables.RequestWait, now mail.Time) bool {
	if w.ContentMissing {
		return isContentWaitOver(t, r, w, now)
	}

	s := t.Settings()
	switch m := s.Member(w.Member); {
	case m == nil || m.Retired != 0: // it was removed, and will not come back
		return true
	case m.Up: // it is back
		return true
	case m.Draining: // it is off for maintenance, and another member takes its part
		return true
	default:
		return now >= m.Since.Add(s.Params.UnresponsivePrimaryTimeout)
	}
}

// isContentWaitOver reports whether a wait for missing content is over. It looks only at the first message of the wait.
func isContentWaitOver(t tables.Tables, r *tables.Request, w tables.RequestWait, now mail.Time) bool {
	first, ok := firstWaiting(t, r, w)
	if !ok {
		return true
	}

	s := t.Settings()
	m := s.Member(w.Member)
	former, isFormer := t.Former(w.Member)
	canSend := func(mb tables.Member) bool { return mb.CanDeliver() && mb.Has(first) }

	switch {
	case slices.ContainsFunc(s.Members, canSend): // the content is back
		return true
	case isFormer || m == nil: // the member has left
		// MayHave is true only for a member that a recovery has shut out, and that may join again with its old disk. If the
		// member is unknown (isFormer is false), former is the zero value, so MayHave is false and the wait is over.
		return !former.MayHave(first)
	case !m.Up: // it may be the last member that has the content
		return false
	default: // it is running, and gets a limited time to fetch the content
		return now >= fetchDeadline(s, w, m) && !isOnlyOnWitness(s, first)
	}
}

// fetchDeadline returns until when a running member may fetch content that it lacks
// and that deliveries wait for.
func fetchDeadline(s *tables.Settings, w tables.RequestWait, m *tables.Member) mail.Time {
	return max(w.Since, m.Since).Add(s.Params.UnresponsivePrimaryTimeout)
}

// firstWaiting returns the message of the first delivery that w counts. It returns false if that message was
// removed meanwhile.
func firstWaiting(t tables.Tables, r *tables.Request, w tables.RequestWait) (*tables.Message, bool) {
	for k := range t.ScanPrefix(tables.WaitingKey(r.ID, w)) {
		return t.Message(tables.DeliveryOf(k).ID)
	}
	return nil, false
}

// isOnlyOnWitness reports whether a witness has the content of a message, and no other running member does. The witness
// cannot send the message, but the message is not lost: the other members fetch it, which may take hours over a slow link.
func isOnlyOnWitness(s *tables.Settings, m *tables.Message) bool {
	has := func(mb tables.Member) bool { return mb.Up && mb.Retired == 0 && mb.Has(m) }
	hasAndSends := func(mb tables.Member) bool { return has(mb) && !mb.Witness }
	return slices.ContainsFunc(s.Members, has) && !slices.ContainsFunc(s.Members, hasAndSends)
}

// findOldDisk returns a member that a recovery has shut out and whose disk may have the content of a message, or zero.
// The content comes back if the member joins again with its old disk.
func findOldDisk(t tables.Tables, m *tables.Message) mail.MemberID {
	for f := range t.Formers() {
		if f.MayHave(m) {
			return f.ID
		}
	}
	return 0
}

// addWaiting lets the deliveries of one message wait for the member that is to send them, c.source.member. Only those wait
// that are to be sent again (c.selected). The deliveries that the request skips are counted now.
func addWaiting(t *tables.Tx, r *tables.RequestEdit, c choice) {
	countSkipped(r.Request, c)
	w := countWaiting(r.Request, c, t.Now())
	for _, i := range c.selected {
		t.Set(tables.WaitingKey(r.ID, w).Bytes(c.message.DeliverySuffix(i)), nil)
	}
}

// countWaiting adds the selected deliveries to Waiting, and returns the entry that
// counts them.
func countWaiting(r *tables.Request, c choice, now mail.Time) tables.RequestWait {
	contentMissing := c.source.state == waitsForContent
	i := slices.IndexFunc(r.Waiting, func(w tables.RequestWait) bool {
		return w.Member == c.source.member && w.ContentMissing == contentMissing
	})
	if i < 0 {
		i = len(r.Waiting)
		r.Waiting = append(r.Waiting, tables.RequestWait{
			Member:         c.source.member,
			Since:          now,
			ContentMissing: contentMissing,
		})
	}
	r.Waiting[i].Count += len(c.selected)
	return r.Waiting[i]
}

// isWaiting reports whether a delivery waits for a member.
func isWaiting(t tables.Tables, r *tables.Request, m *tables.Message, i int) bool {
	return slices.ContainsFunc(r.Waiting, func(w tables.RequestWait) bool {
		return t.Has(tables.WaitingKey(r.ID, w).Bytes(m.DeliverySuffix(i)))
	})
}
