package remote

import (
	"errors"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file decides what a reply of a server really means. A permanent refusal returns the
// message to its sender, but real servers also give one for passing problems, such as
// greylisting or a full disk. Such refusals are recognized here and made temporary. Their codes
// do not tell them apart, so some rules must look at the text of the server.

// replyTextMax limits the text of all lines of a reply. It is generous, because some rules of this file search the text.
const replyTextMax = 4000

// replyError is a reply of the server other than the positive one. In contrast, an error of the type *mail.Reply is
// a reply that this member has made up.
type replyError struct{ reply mail.Reply }

func (e replyError) Error() string { return "SMTP error " + e.reply.String() }

// serverReply returns the reply that an error contains. It returns false if the error is not a reply of the server.
func serverReply(err error) (mail.Reply, bool) {
	e, found := errors.AsType[replyError](err)
	return e.reply, found
}

// parseReply joins the lines of a reply, and separates the enhanced status code, which each line may repeat.
func parseReply(code int, lines ...string) mail.Reply {
	r := mail.Reply{Code: code, Text: strings.Join(lines, "\n")}
	if enhanced, rest, found := mail.CutEnhanced(code, r.Text); found && rest != "" {
		r.Enhanced, r.Text = enhanced, strings.ReplaceAll(rest, "\n"+enhanced+" ", "\n")
	}
	r.Text = mail.CleanText(r.Text, replyTextMax)
	return r
}

func isRefusal(r mail.Reply) bool { return r.Temporary() || r.Permanent() }

// isOutOfStep reports whether the error of a command shows that the server's replies do not
// belong to our commands any more: a reply that neither accepts nor refuses the command
// must have been for an earlier one.
func isOutOfStep(err error) bool {
	r, ok := serverReply(err)
	return ok && !isRefusal(r) || errors.Is(err, errUnasked)
}

// isClosing reports whether the server closes the connection after this reply (RFC 5321
// §3.8).
func isClosing(r mail.Reply) bool { return r.Code == 421 }

// requiresSettings reports whether the server requires a login (RFC 4954 §6) or TLS (RFC
// 3207 §4), which the settings for its address do not have. It may say so after MAIL, RCPT
// or DATA. Mail is not returned for that.
func requiresSettings(r mail.Reply) bool { return r.Code == 530 }

// mayConcernSession reports whether a refusal of RCPT or DATA may be due to earlier messages
// on the connection, as "452 4.4.5 Maximum number of messages per session exceeded" is. Then a
// new connection is worth a try. A refusal with a status about an address or a mailbox (X.1.X
// and X.2.X, RFC 3463) is not such a case. All other permanent refusals are suspected, because
// a mistake would return the message.
func mayConcernSession(r mail.Reply) bool {
	if isClosing(r) || r.Code == 503 {
		return true
	}
	if isAboutAddress(r) {
		return false
	}
	text := strings.ToLower(r.Text)
	return r.Permanent() || strings.Contains(text, "session") || strings.Contains(text, "connection")
}

func isAboutAddress(r mail.Reply) bool {
	return len(r.Enhanced) > 2 && (r.Enhanced[2] == '1' || r.Enhanced[2] == '2')
}

// laterTexts are in permanent refusals that are not meant to be permanent.
var laterTexts = []string{"greylist", "graylist", "try again later", "too many connections", "too many concurrent"}

// correctRefusal makes a permanent refusal temporary if its reason is neither the message nor a
// recipient:
//
//   - A configured server has a full disk.
//   - The server asks to try again later.
//   - A configured server denies relaying. Then its configuration is wrong, or our address has
//     changed. Postfix defers mail in this case by default, too (defer_unauth_destination).
func correctRefusal(r mail.Reply, from target) mail.Reply {
	if !from.isStranger() && isDiskFull(r) {
		return *mail.Replyf(452, "4.3.1", "%s", r.String())
	}
	if !r.Permanent() || isAboutAddress(r) {
		return r
	}

	text := strings.ToLower(r.Text)
	if slices.ContainsFunc(laterTexts, func(s string) bool { return strings.Contains(text, s) }) {
		return *mail.Replyf(451, "4.7.0", "%s", r.String())
	}

	isRelay := func(word string) bool {
		word = strings.Trim(word, ".,:;!()")
		return word == "relay" || word == "relaying" || word == "rcpthosts"
	}
	if !from.isStranger() && slices.ContainsFunc(strings.Fields(text), isRelay) {
		const advice = "%s must be configured to accept mail for this domain from this member: %s"
		return *mail.Replyf(451, "4.7.1", advice, from.addr, r.String())
	}
	return r
}

// isDiskFull reports whether a refusal means that the disk of the server is full, although its code says
// that it is permanent or about one mailbox. Dovecot replies "552 5.2.2 Not enough disk quota" to all mail if
// the quota of its file system is used up. For a full mailbox it has another text.
func isDiskFull(r mail.Reply) bool {
	return r.Enhanced == "5.3.1" || strings.HasSuffix(r.Enhanced, ".2.2") && strings.Contains(r.Text, "Not enough disk")
}

// isRecipientLimit reports whether a reply to RCPT means that the transaction has too many
// recipients. The others can be sent at once in another transaction. The code should be 452,
// but old servers use 552 (RFC 5321 §4.5.3.1.10), and others use 450 or 550.
func isRecipientLimit(r mail.Reply) bool {
	return strings.HasSuffix(r.Enhanced, ".5.3") || r.Enhanced == "" && (r.Code == 452 || r.Code == 552) ||
		strings.Contains(strings.ToLower(r.Text), "too many recipients")
}

// correctRcptReply makes a refusal temporary if it is not about the recipient, but about the
// number of recipients.
func correctRcptReply(r mail.Reply) mail.Reply {
	if r.Permanent() && isRecipientLimit(r) {
		r.Code, r.Enhanced = 452, "4.5.3"
	}
	return r
}
