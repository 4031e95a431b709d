package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Besides failures, a sender is notified of delays, and on request of successful deliveries and the expansion of
// groups (RFC 3461). Such a notice, a DSN, is sent exactly once:
//
//  1. The log entry that makes the notice necessary marks it as pending. Recipient.PendingNotices has the
//     notices about a recipient, and Message.Expanded has those about groups.
//  2. The primary server writes the notice, and includes it in the command Report.
//  3. Report accepts the notice as a new message and removes the mark, both in one entry.
//
// Silent messages cause no notices. They have no sender, or they repeat mail that was delivered before.

// addExpansionNotices adds a pending notice for each group of the envelope whose success the sender has asked for
// (RFC 3461 §5.2.7.3 (c)). An envelope recipient is a group if it is in rest, the groups that are still to be expanded,
// or if a recipient of m was found through it (Via).
func addExpansionNotices(m *tables.Message, rest []directory.GroupRef) {
	if m.Silent() {
		return
	}
	for i, text := range m.Envelope.Recipients {
		if !m.Envelope.DSNParamsOf(i).Notify.Wants(mail.NotifySuccess) {
			continue
		}

		position := i + 1 // see indexAsked
		isThisGroup := func(g directory.GroupRef) bool { return g.Original == text }
		isGroupMember := func(r tables.Recipient) bool { return len(r.Via) > 0 && r.DSNPosition == position }
		if slices.ContainsFunc(rest, isThisGroup) || slices.ContainsFunc(m.Recipients, isGroupMember) {
			m.Expanded = append(m.Expanded, i)
		}
	}
}

// Delays applies the command Delays: the senders of the listed messages must be told that their mail is late.
func Delays(t *tables.Tx, c command.Delays) command.Answer {
	acceptedBy := t.Now().Add(-t.Params().DelayNotificationTimeout)
	return changeMessages(t, c.IDs, func(e *tables.Edit) bool { return addDelayNotices(e.Message, acceptedBy) })
}

// NeedsDelayNotice reports whether the command Delays would change the message.
func NeedsDelayNotice(m *tables.Message, p *params.Params, now mail.Time) bool {
	trial := *m // a copy, because m must not change
	trial.Recipients = slices.Clone(m.Recipients)
	return addDelayNotices(&trial, now.Add(-p.DelayNotificationTimeout))
}

// addDelayNotices adds pending notices about the delay of each pending recipient, if the message
// was accepted at or before the given time. It reports whether it has added any.
func addDelayNotices(m *tables.Message, acceptedBy mail.Time) (added bool) {
	isLate := m.Active() && m.Accepted <= acceptedBy
	if !isLate || m.Silent() {
		return false
	}

	for r := range m.PendingRecipients() {
		if !r.DelayNotified && m.Asked(r).Notify.Wants(mail.NotifyDelay) {
			r.DelayNotified = true
			r.PendingNotices |= mail.NotifyDelay
			added = true
		}
	}
	return added
}

// applyNotices accepts the notice in a report (r.Notice), and removes the marks of the events that it covers (r.Notified). If one
// of these events is not pending, or the notice cannot be accepted, nothing changes. If the sender cannot be notified, the report
// has no notice, but still removes the marks.
func applyNotices(t *tables.Tx, m *tables.Message, r mail.AttemptResult) *mail.Reply {
	for _, x := range r.Notified {
		if !isNoticePending(m, x) {
			return mail.Replyf(451, "4.3.0", "the DSN is no longer pending")
		}
	}

	var adm admission
	if r.Notice != nil {
		var refusal *mail.Reply
		if adm, refusal = admitDSN(t, *r.Notice); refusal != nil {
			return refusal
		}
	}

	for _, x := range r.Notified {
		if isAboutGroup(x) {
			m.Expanded = slices.DeleteFunc(m.Expanded, func(i int) bool { return i == x.Recipient })
		} else {
			m.Recipients[x.Recipient].PendingNotices &^= x.Event
		}
	}

	if r.Notice != nil {
		createDSN(t, m, *r.Notice, adm)
	}
	return nil
}

// isAboutGroup reports whether a notice is about the expansion of a group. Then x.Recipient is the position of the group
// in the envelope, and not that of a recipient.
func isAboutGroup(x mail.NoticeEvent) bool { return x.Event == 0 }

// isNoticePending reports whether a notice must still be sent.
func isNoticePending(m *tables.Message, x mail.NoticeEvent) bool {
	if isAboutGroup(x) {
		return slices.Contains(m.Expanded, x.Recipient)
	}
	return hasRecipient(m, x.Recipient) && m.Recipients[x.Recipient].PendingNotices&x.Event == x.Event
}

// dropNotices removes all pending notices of a message.
func dropNotices(m *tables.Message) {
	m.Expanded = nil
	for i := range m.Recipients {
		m.Recipients[i].PendingNotices = 0
	}
}

// The sender's requests for notices (RFC 3461) are stored once, in Envelope.DSNParams. Each
// recipient has the number of its entry there, so a group of a thousand members does not need
// a thousand duplicates.

// indexAsked returns the entry of Envelope.DSNParams for each envelope recipient that has one,
// counted from 1. If the sender named an address twice, the first request counts.
func indexAsked(m *tables.Message) map[string]int {
	if len(m.Envelope.DSNParams) == 0 {
		return nil
	}
	asked := make(map[string]int, len(m.Envelope.Recipients))
	for i, text := range m.Envelope.Recipients {
		if _, again := asked[text]; !again && !m.Envelope.DSNParamsOf(i).IsZero() {
			asked[text] = i + 1
		}
	}
	return asked
}

// copyAsked returns the entries of Envelope.DSNParams that the recipients of m refer to, under the same numbers.
// The other entries are empty. m is a piece: one of the messages into which mail to a large group is split.
func copyAsked(m *tables.Message) (asked []mail.DSNParams) {
	for i := range m.Recipients {
		n := m.Recipients[i].DSNPosition
		for len(asked) < n {
			asked = append(asked, mail.DSNParams{})
		}
		if n > 0 {
			asked[n-1] = m.Envelope.DSNParamsOf(n - 1)
		}
	}
	return asked
}
