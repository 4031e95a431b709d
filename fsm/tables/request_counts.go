package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// This file maintains a resubmit request's counts, which show its progress and
// determine when it's complete. Each resubmission counts toward only the
// request in its Request field, so a parent's counts exclude those of its
// shadow requests.
//
// Commands don't update the counts when they change a message. Instead, Save
// compares the message's contribution before and after each change, so the
// counts are correct whichever command made it. Deleting a message's row with
// Drop doesn't change them.

// outcomes is one resubmission's contribution to its request's counts.
type outcomes struct {
	messages, expanding int // 0 or 1; expanding means that its groups are still being expanded
	bytes               int64
	server              mail.MemberID // primary server

	// The remaining fields count recipients, like those of RequestCounts. Each
	// one that was sent is delivered, failed or still pending.
	sent, delivered, duplicates, stored, failed, deferred, unrestored, awaited int
	needed                                                                     int // subset of awaited that has IsNeeded set
}

// outcomes returns m's contribution, or the zero value if m isn't a resubmission.
func (m *Message) outcomes() (o outcomes) {
	if m.Request == 0 {
		return o
	}

	o.server = m.Primary
	if m.Status == StatusExpanding {
		o.expanding = 1
	}
	// A resubmission may have no recipients of its own, only large groups that
	// remain to be expanded. It then doesn't count as a message, but the
	// messages that the expansion creates do.
	if len(m.Recipients) > 0 {
		o.messages = 1
		o.bytes = m.Content.Size
		o.sent = len(m.Recipients)
	}

	for i := range m.Recipients {
		switch rc := &m.Recipients[i]; rc.State {
		case Pending:
			if rc.Attempts > 0 {
				o.deferred++
			}
			// The recipient is awaited unless the active copy is known to have
			// the message already. The status warns about such mail if it's
			// overdue.
			if !rc.IsReplicated {
				o.awaited++
			}
			if rc.IsNeeded {
				o.needed++
			}
		case Delivered, Relayed:
			o.delivered++
			if rc.Duplicate {
				o.duplicates++
			}
			if rc.Missing {
				o.stored++
			}
		default: // failed, or deleted by an administrator
			o.failed++
			if rc.Unrestored {
				o.unrestored++
			}
		}
	}
	return o
}

// countOutcomes updates the counts of m's request by the difference between m's
// current outcomes and before.
func (t *Tx) countOutcomes(m *Message, before outcomes) {
	now := m.outcomes()
	if now == before {
		return
	}
	r := t.EditRequest(m.Request)
	// A message can outlive its request, which is deleted some time after it ends.
	if r == nil {
		return
	}
	r.Expanding += now.expanding - before.expanding
	c := &r.Counts
	c.Messages += now.messages - before.messages
	c.Bytes += now.bytes - before.bytes
	c.Sent += now.sent - before.sent
	c.Delivered += now.delivered - before.delivered
	c.Duplicates += now.duplicates - before.duplicates
	c.Stored += now.stored - before.stored
	c.Failed += now.failed - before.failed
	c.Unrestored += now.unrestored - before.unrestored
	c.Deferred += now.deferred - before.deferred
	if r.IsAutomatic() {
		c.Awaited += now.awaited - before.awaited
	} else {
		c.Awaited += now.needed - before.needed
	}

	// r.ServedBy counts recipients by the member that sends to them. If the
	// message has a new primary server, move its pending recipients to that
	// member. For a new message, before is zero and nothing moves.
	if now.server != before.server {
		pending := before.sent - before.delivered - before.failed
		r.AddServed(before.server, -pending)
		r.AddServed(now.server, pending)
	}
	r.AddServed(now.server, now.sent-before.sent)
}

// AddServed adds n, which may be negative, to a member's recipient count in
// r.ServedBy. A member whose count drops to zero is removed from the list.
func (r *Request) AddServed(member mail.MemberID, n int) {
	i := slices.IndexFunc(r.ServedBy, func(s RequestServer) bool { return s.Member == member })
	if i < 0 {
		i = len(r.ServedBy)
		r.ServedBy = append(r.ServedBy, RequestServer{Member: member, Shadow: r.OnBehalfOf != 0})
	}
	r.ServedBy[i].Count += n
	if r.ServedBy[i].Count == 0 {
		r.ServedBy = slices.Delete(r.ServedBy, i, i+1)
	}
}
