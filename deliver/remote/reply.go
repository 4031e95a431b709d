package remote

import (
	"errors"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file classifies server replies. A 5xx reply bounces the message, but
// real servers also send them for transient problems such as greylisting or a
// full disk. We recognize those cases and convert them to 4xx. The codes alone
// aren't enough, so some rules have to match the reply text.

// maxReplyText limits the combined text of a reply's lines. It's generous
// because we search that text.
const maxReplyText = 4000

// replyError is an unexpected or negative reply from the server. Replies that
// we generate ourselves use *mail.Reply as the error type instead.
type replyError struct{ reply mail.Reply }

func (e replyError) Error() string { return "SMTP error " + e.reply.String() }

// serverReply extracts the server's reply from err and reports whether there was one.
func serverReply(err error) (mail.Reply, bool) {
	e, found := errors.AsType[replyError](err)
	return e.reply, found
}

// parseReply joins a reply's lines and extracts the enhanced status code, which
// may be repeated on each line.
func parseReply(code int, lines ...string) mail.Reply {
	r := mail.Reply{Code: code, Text: strings.Join(lines, "\n")}
	if enhanced, rest, found := mail.CutEnhanced(code, r.Text); found && rest != "" {
		r.Enhanced, r.Text = enhanced, strings.ReplaceAll(rest, "\n"+enhanced+" ", "\n")
	}
	r.Text = mail.CleanText(r.Text, maxReplyText)
	return r
}

// isRejection reports whether r is a 4xx or 5xx reply.
func isRejection(r mail.Reply) bool { return r.Temporary() || r.Permanent() }

// isOutOfSync reports whether err shows that the server's replies no longer
// line up with our commands. Either a reply was unsolicited, or it was neither
// the expected one nor a rejection, and so must belong to an earlier command.
func isOutOfSync(err error) bool {
	r, ok := serverReply(err)
	return ok && !isRejection(r) || errors.Is(err, errUnsolicited)
}

// isClosing reports whether the server will close the connection after r (RFC
// 5321 §3.8).
func isClosing(r mail.Reply) bool { return r.Code == 421 }

// requiresAuthOrTLS reports whether r demands authentication (RFC 4954 §6) or
// TLS (RFC 3207 §4). It can come in reply to MAIL, RCPT or DATA. It indicates a
// problem with our settings for the server, so it shouldn't bounce mail.
func requiresAuthOrTLS(r mail.Reply) bool { return r.Code == 530 }

// mayBeDueToReuse reports whether a rejection of RCPT or DATA could be due to
// earlier messages on the connection, making it worth retrying on a new one. An
// example is "452 4.4.5 Maximum number of messages per session exceeded". A 421
// or 503 ("bad sequence of commands") always qualifies.
//
// Address and mailbox statuses (X.1.X and X.2.X, RFC 3463) are taken at face
// value. Any other permanent rejection is suspect, because getting it wrong
// would bounce the message.
func mayBeDueToReuse(r mail.Reply) bool {
	if isClosing(r) || r.Code == 503 {
		return true
	}
	if isAboutAddress(r) {
		return false
	}
	text := strings.ToLower(r.Text)
	return r.Permanent() || strings.Contains(text, "session") || strings.Contains(text, "connection")
}

// isAboutAddress reports whether r has an address or mailbox status (X.1.X or
// X.2.X, RFC 3463).
func isAboutAddress(r mail.Reply) bool {
	return len(r.Enhanced) > 2 && (r.Enhanced[2] == '1' || r.Enhanced[2] == '2')
}

// transientPhrases identify 5xx replies that really mean "try again later".
var transientPhrases = []string{
	"greylist", "graylist", "try again later", "too many connections", "too many concurrent",
	"relay limit", // Google's daily limit, which isn't a denial of relaying
}

// softenRejection converts a permanent rejection to a temporary one if neither
// the message nor the recipient is at fault:
//
//   - A configured server's disk is full.
//   - The server asks us to try again later.
//   - A configured server denies relaying, which means that it's misconfigured
//     or our address has changed. Postfix also defers in this case by default
//     (defer_unauth_destination).
//
// from is the server that sent r. It's "configured" if the administrator gave
// us its address, as opposed to our finding it through MX records.
func softenRejection(r mail.Reply, from target) mail.Reply {
	if !from.isMX() && isDiskFull(r) {
		return *mail.Replyf(452, "4.3.1", "%s", r.String())
	}
	if !r.Permanent() || isAboutAddress(r) {
		return r
	}

	text := strings.ToLower(r.Text)
	if slices.ContainsFunc(transientPhrases, func(s string) bool { return strings.Contains(text, s) }) {
		return *mail.Replyf(451, "4.7.0", "%s", r.String())
	}

	// qmail denies relaying with "that domain isn't in my list of allowed rcpthosts".
	isRelay := func(word string) bool {
		word = strings.Trim(word, ".,:;!()")
		return word == "relay" || word == "relaying" || word == "rcpthosts"
	}
	if !from.isMX() && slices.ContainsFunc(strings.Fields(text), isRelay) {
		const advice = "%s must be configured to accept mail for this domain from this member: %s"
		return *mail.Replyf(451, "4.7.1", advice, from.addr, r.String())
	}
	return r
}

// Postfix uses clientPhrases when it rejects a client's address, hostname or
// HELO name. clientStatuses are the SPF and reverse DNS failures (RFC 7372).
var (
	clientPhrases  = []string{"Client host rejected", "Client host [", "Helo command rejected"}
	clientStatuses = []string{"5.7.23", "5.7.24", "5.7.25"}
)

// softenClientRejection makes r temporary if a mailbox server is rejecting this
// member. r must be the reply to MAIL, RCPT or DATA. Once the server has seen
// the Received headers, it could mean the original client instead.
func (d *delivery) softenClientRejection(r mail.Reply) mail.Reply {
	if !d.isMailboxServer() {
		return r
	}
	return distrustClientRejection(r, d.target)
}

// distrustClientRejection makes r temporary if it says that the server from is
// rejecting this member.
func distrustClientRejection(r mail.Reply, from target) mail.Reply {
	rejectsClient := slices.Contains(clientStatuses, r.Enhanced) ||
		slices.ContainsFunc(clientPhrases, func(s string) bool { return strings.Contains(r.Text, s) })
	if r.Permanent() && !isAboutAddress(r) && rejectsClient {
		return *mail.Replyf(451, "4.7.1", "%s must be configured to trust this member: %s", from.addr, r.String())
	}
	return r
}

// isDiskFull reports whether r means that the server's disk is full, even
// though its code suggests a permanent or per-mailbox problem. When its file
// system quota is exhausted, Dovecot rejects all mail with "552 5.2.2 Not
// enough disk quota". It uses different text for a full mailbox.
func isDiskFull(r mail.Reply) bool {
	return r.Enhanced == "5.3.1" || strings.HasSuffix(r.Enhanced, ".2.2") && strings.Contains(r.Text, "Not enough disk")
}

// isRecipientLimit reports whether a reply to RCPT means "too many recipients",
// in which case the rest can be sent immediately in another transaction. The
// code should be 452, but older servers use 552 (RFC 5321 §4.5.3.1.10), and
// some use 450 or 550.
func isRecipientLimit(r mail.Reply) bool {
	return strings.HasSuffix(r.Enhanced, ".5.3") || r.Enhanced == "" && (r.Code == 452 || r.Code == 552) ||
		strings.Contains(strings.ToLower(r.Text), "too many recipients")
}

// makeRecipientLimitTemporary converts a permanent "too many recipients" reply to a
// temporary one. Other replies are returned unchanged.
func makeRecipientLimitTemporary(r mail.Reply) mail.Reply {
	if r.Permanent() && isRecipientLimit(r) {
		r.Code, r.Enhanced = 452, "4.5.3"
	}
	return r
}
