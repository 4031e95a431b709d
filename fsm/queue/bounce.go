package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// bounceMessage returns a queued message to its sender, because an operator has ordered that. The state machine cannot write the
// delivery status notification (DSN) itself. So it only marks the pending recipients, which puts them into the queue "fail".
// There the primary server gives them up and sends the DSN. A delivery that has already begun may still succeed.
//
// The sender reads the reply in the DSN, so the reply has neither the name nor the reason of the operator.
// bounceMessage returns false if there was nothing to bounce.
func bounceMessage(t *tables.Tx, e *tables.Edit, c command.MessageChange) bool {
	if e.Request != 0 { // the message repeats delivered mail for a resubmit request
		return false // senders are never notified of resubmissions
	}

	reply := mail.Replyf(550, "5.7.1", "Message bounced by the administrator")
	if c.Text != "" {
		reply.Text += ": " + tables.Short(c.Text)
	}

	// Mail to large groups is expanded over many log entries into further messages, which wait until the
	// expansion ends. The bounce stops the expansion, and Abort bounces these messages when they are queued.
	expanding := e.Status == tables.StatusExpanding
	if expanding {
		addGroupsAsRecipients(e.Message)
		e.PendingGroups = nil
		e.Abort = &tables.Abort{Bounce: true, Reply: reply} // for the recipients that were expanded already
	}

	endSuspension(e.Message) // the bounce also ends a suspension or a quarantine
	return bouncePending(t, e.Message, reply) || expanding
}

// addGroupsAsRecipients adds a recipient for each group whose expansion the bounce has
// stopped. Its remaining members are not looked up, so the DSN names the group itself.
func addGroupsAsRecipients(m *tables.Message) {
	asked := indexAsked(m)
	for _, g := range m.PendingGroups {
		isGroup := func(r tables.Recipient) bool { return r.Address == g.Original }
		if !g.Expanded() && !slices.ContainsFunc(m.Recipients, isGroup) {
			m.Recipients = append(m.Recipients, tables.Recipient{Address: g.Original, DSNPosition: asked[g.Original]})
		}
	}
}

// bouncePending moves the pending recipients of a message to the queue "fail". It returns
// false if no recipient is pending, or all pending ones were bounced before.
func bouncePending(t *tables.Tx, m *tables.Message, reply *mail.Reply) (done bool) {
	for r := range m.PendingRecipients() {
		if !r.BouncedByOperator {
			r.BouncedByOperator = true
			r.Reply, r.Remote = reply, ""
			r.Next = t.Now()
			done = true
		}
	}
	return done
}
