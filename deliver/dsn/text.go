package dsn

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file generates the human-readable parts of a DSN: the subject, and a
// plain-text explanation that groups recipients by outcome and quotes the reply
// for each. See status.go for the machine-readable part.

// DelayedSubject is the subject of a delay warning, which is a DSN with delayed
// recipients but no failed ones.
const DelayedSubject = "Delayed mail, still being retried"

func (n *Notification) chooseSubject() string {
	switch {
	case n.hasAction(Failed):
		return "Undelivered mail returned to sender"
	case n.hasAction(Delayed):
		return DelayedSubject
	}
	return "Successful mail delivery report"
}

func (n *Notification) hasAction(a Action) bool {
	return slices.ContainsFunc(n.Recipients, func(r Recipient) bool { return r.Action == a })
}

// introductions lists the paragraph that precedes each group of recipients, in
// output order.
var introductions = []struct {
	action Action
	text   string
}{
	{Failed, "Your message could not be delivered to the following recipients, for the\r\n" +
		"reasons shown. No further delivery attempts will be made.\r\n"},
	{Delayed, "Your message has not yet been delivered to the following recipients. The mail\r\n" +
		"system will keep trying. You do not need to resend your message.\r\n"},
	{Delivered, "Your message was successfully delivered to the following recipients.\r\n"},
	{Relayed, "Your message was relayed to another mail system for the following recipients.\r\n" +
		"You might not receive any further notifications.\r\n"},
	{Expanded, "Your message is being sent to the members of the following groups.\r\n"},
}

// formatText returns the human-readable part of the DSN.
func (n *Notification) formatText() []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "This is the mail system at %s.\r\n", n.Host)
	if n.Subject != "" {
		fmt.Fprintf(&b, "\r\nSubject: %s\r\n", toOneLine(n.Subject))
	}
	for _, intro := range introductions {
		if !n.hasAction(intro.action) {
			continue
		}
		b.WriteString("\r\n" + intro.text)
		for _, r := range n.Recipients {
			if r.Action == intro.action {
				r.writeText(&b)
			}
		}
	}
	fmt.Fprintf(&b, "\r\nQueue ID: %s\r\n", n.ID)
	return []byte(b.String())
}

func (r *Recipient) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "\r\n<%s>", toOneLine(r.Final))
	if r.Reply == (mail.Reply{}) {
		b.WriteString("\r\n")
		return
	}
	if r.Remote != "" {
		fmt.Fprintf(b, "\r\n    Reply from %s:", toOneLine(r.Remote))
	}
	fmt.Fprintf(b, "\r\n    %s\r\n", toOneLine(r.Reply.String()))
}
