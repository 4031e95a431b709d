package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// A resubmit request sends delivered mail again by creating new messages, its resubmissions. Its counts
// show the progress, and decide when it is complete. No command updates them: Save compares what a
// resubmission contributes before and after each change, so the counts are right whichever command has
// changed the message.

// outcomes are the numbers that a resubmission contributes to its request; see RequestCounts.
type outcomes struct {
	messages, expanding int // each is 0 or 1, so that it can be added to the request's counts
	bytes               int64
	server              mail.MemberID // its primary server

	sent, delivered, duplicates, missing, failed, deferred, unrestored, awaited int // these count recipients
}

// outcomes returns the zero value for a message that is no resubmission.
func (m *Message) outcomes() (o outcomes) {
	if m.Request == 0 {
		return o
	}

	o.server = m.Primary
	if m.Status == StatusExpanding {
		o.expanding = 1
	}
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
			if !rc.IsCopied {
				o.awaited++
			}
		case Delivered:
			o.delivered++
			if rc.Duplicate {
				o.duplicates++
			}
			if rc.Missing {
				o.missing++
			}
		default: // given up, or deleted by an operator
			o.failed++
			if rc.Unrestored {
				o.unrestored++
			}
		}
	}
	return o
}

// countOutcomes changes the counts of a message's request by the difference between
// its outcomes now and before.
func (t *Tx) countOutcomes(m *Message, before outcomes) {
	now := m.outcomes()
	if now == before {
		return
	}
	r := t.EditRequest(m.Request)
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
	c.Missing += now.missing - before.missing
	c.Failed += now.failed - before.failed
	c.Unrestored += now.unrestored - before.unrestored
	c.Awaited += now.awaited - before.awaited
	c.Deferred += now.deferred - before.deferred

	// After a takeover, the new primary server sends to the recipients that were pending.
	if now.server != before.server {
		pending := before.sent - before.delivered - before.failed
		r.CountServed(before.server, -pending)
		r.CountServed(now.server, pending)
	}
	r.CountServed(now.server, now.sent-before.sent)
}

// CountServed adds n to the recipients to which a member sends mail for the request. A member
// without recipients is not listed.
func (r *Request) CountServed(by mail.MemberID, n int) {
	i := slices.IndexFunc(r.ServedBy, func(s RequestServer) bool { return s.Member == by })
	if i < 0 {
		i = len(r.ServedBy)
		r.ServedBy = append(r.ServedBy, RequestServer{Member: by, Shadow: r.OnBehalfOf != 0})
	}
	r.ServedBy[i].Count += n
	if r.ServedBy[i].Count == 0 {
		r.ServedBy = slices.Delete(r.ServedBy, i, i+1)
	}
}
