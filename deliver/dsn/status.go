package dsn

import (
	"fmt"
	"strings"

	"mailraft/internal/mail"
)

// formatStatus returns the machine-readable part of the DSN, which mailing
// lists use to remove dead addresses, for example. It consists of the
// per-message fields followed by a block for each recipient (RFC 3464 §2.2 and
// §2.3).
func (n *Notification) formatStatus() []byte {
	var b strings.Builder
	if n.EnvelopeID != "" {
		fmt.Fprintf(&b, "Original-Envelope-Id: %s\r\n", toASCII(n.EnvelopeID))
	}
	fmt.Fprintf(&b, "Reporting-MTA: dns; %s\r\n", n.Host)
	fmt.Fprintf(&b, "X-Mailraft-Queue-ID: %s\r\n", n.ID)
	fmt.Fprintf(&b, "Arrival-Date: %s\r\n", n.Arrival.HeaderDate())
	for i := range n.Recipients {
		b.WriteString("\r\n")
		n.writeRecipient(&b, &n.Recipients[i])
	}
	return truncateLines(b.String()) // this part can't be encoded, so lines must fit as they are
}

func (n *Notification) writeRecipient(b *strings.Builder, r *Recipient) {
	if kind, address, ok := strings.Cut(r.ORCPT, ";"); ok { // only if the sender gave ORCPT (RFC 3461 §6.3)
		fmt.Fprintf(b, "Original-Recipient: %s; %s\r\n", toASCII(kind), n.formatAddress(address))
	}

	kind := "rfc822"
	if !mail.IsASCII(r.Final) {
		kind = "utf-8"
	}
	fmt.Fprintf(b, "Final-Recipient: %s; %s\r\n", kind, n.formatAddress(r.Final))

	fmt.Fprintf(b, "Action: %s\r\nStatus: %s\r\n", r.Action, r.enhancedCode())
	if r.Remote != "" {
		fmt.Fprintf(b, "Remote-MTA: dns; %s\r\n", toASCII(r.Remote))
	}

	if r.Reply.Code != 0 && (r.Action == Failed || r.Action == Delayed) {
		// Only label the reply as SMTP if it came from a delivery attempt.
		// Otherwise we generated it, as when an address isn't in the directory.
		kind := "x-mailraft"
		if r.Tried {
			kind = "smtp"
		}
		fmt.Fprintf(b, "Diagnostic-Code: %s; %s\r\n", kind, foldValue(toASCII(r.Reply.String())))
	}

	if r.Tried && r.LastAttempt != 0 {
		fmt.Fprintf(b, "Last-Attempt-Date: %s\r\n", r.LastAttempt.HeaderDate())
	}
	if r.Action == Delayed && n.Expires != 0 {
		fmt.Fprintf(b, "Will-Retry-Until: %s\r\n", n.Expires.HeaderDate())
	}
}

// enhancedCode returns the enhanced status code (RFC 3463) from r.Reply. It
// falls back to a generic X.0.0 code if the reply's is missing or contradicts
// r.Action. A failure can have a temporary (4.X.X) code if the message expired
// while being retried.
func (r *Recipient) enhancedCode() string {
	var class, subject, detail int
	n, _ := fmt.Sscanf(r.Reply.Enhanced, "%d.%d.%d", &class, &subject, &detail)
	matchesAction := class == 2
	switch r.Action {
	case Failed:
		matchesAction = class == 4 || class == 5
	case Delayed:
		matchesAction = class == 4
	}
	switch {
	case n == 3 && matchesAction && subject >= 0 && detail >= 0:
		return fmt.Sprintf("%d.%d.%d", class, subject, detail)
	case r.Action == Failed && !r.Reply.Temporary():
		return "5.0.0"
	case r.Action == Failed || r.Action == Delayed:
		return "4.0.0"
	}
	return "2.0.0"
}

// formatAddress returns an address in a form that's safe for the status part.
// Non-ASCII characters are kept if the DSN may contain UTF-8, and escaped if
// not. Control characters are always replaced with '?'.
func (n *Notification) formatAddress(s string) string {
	switch {
	case n.isInternational():
		return toOneLine(s)
	case !mail.IsASCII(s):
		return EscapeAddress(s, false /* keepUTF8 */)
	}
	return toASCII(s)
}
