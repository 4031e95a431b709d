package remote

import (
	"fmt"
	"strconv"
	"strings"

	"mailraft/deliver/dsn"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file prepares what a server gets besides the content: the addresses and parameters of
// MAIL and RCPT, and a few header fields. Much of that comes from the sender, who may be
// hostile, and servers differ in the extensions that they support.

// encodeAddresses parses each address and encodes it again, so that no part of it can be
// taken for SMTP syntax. Recipients with an invalid address get an answer. withDetail sends
// user+detail@domain where the mailbox is that of user. It returns false if no recipient is
// left.
func (d *delivery) encodeAddresses(withDetail bool) bool {
	a := d.attempt
	if a.ReversePath != "" {
		from, err := mail.ParseAddress(a.ReversePath)
		if err != nil {
			d.answerRemaining(*mail.Replyf(553, "5.1.7", "malformed sender address"), false)
			return false
		}
		d.from = from.String()
		d.utf8 = d.utf8 || from.UTF8()
	}

	anyValid := false
	d.to = make([]string, len(a.Recipients))
	for i, r := range a.Recipients {
		to, err := mail.ParseAddress(r.Address)
		if err != nil {
			d.answers[i].Reply = *mail.Replyf(553, "5.1.3", "malformed address")
			continue
		}

		if withDetail {
			to.Local += r.Detail
		}
		d.to[i] = to.String()
		d.utf8 = d.utf8 || to.UTF8()
		anyValid = true
	}
	return anyValid
}

// encodeDomains writes international domains in their ASCII form if the server does not offer SMTPUTF8
// (RFC 6531 §3.2). A local part has no such form.
func (d *delivery) encodeDomains() {
	if !d.utf8 || d.offers("SMTPUTF8") {
		return
	}
	encode := func(address string) string {
		a, err := mail.ParseAddress(address)
		if err != nil || mail.IsASCII(a.Domain) {
			return address
		}
		a.Domain = directory.DomainKey(a.Domain)
		return a.String()
	}
	d.from = encode(d.from)
	for i := range d.to {
		d.to[i] = encode(d.to[i])
	}
}

// dropUnsupportedSender gives one of our mailbox servers the null sender if it cannot take the real one. So the user gets the
// message with an empty Return-Path, instead of not at all. Any other server passes it on, and needs the sender for its bounces.
func (d *delivery) dropUnsupportedSender() {
	if d.target.lmtp && d.isMailbox() && d.checkCharacters(d.from) != nil {
		d.from = ""
	}
}

// findUnsupported returns the refusal of a message that the server does not support, or nil.
//
// A message with 8-bit text is sent unchanged even if the server does not offer 8BITMIME.
// RFC 6152 §3 would have it converted, which breaks signatures, or returned. The same applies
// to a header in UTF-8 if the server does not offer SMTPUTF8 (RFC 6531 §3.2).
func (d *delivery) findUnsupported() *mail.Reply {
	if r := d.checkCharacters(d.from); r != nil {
		return r
	}
	limit, err := strconv.ParseInt(strings.Join(d.extensions["SIZE"], " "), 10, 64)
	if err == nil && limit > 0 && d.messageSize() > limit {
		return mail.Replyf(552, "5.3.4", "%s does not accept messages larger than %d bytes", d.name, limit)
	}
	return nil
}

// checkCharacters returns a refusal if an address is not ASCII and the server does not offer
// SMTPUTF8, and otherwise nil.
func (s *session) checkCharacters(address string) *mail.Reply {
	if s.offers("SMTPUTF8") || mail.IsASCII(address) {
		return nil
	}
	return mail.Replyf(550, "5.6.7", "%s does not support addresses such as %s (SMTPUTF8)", s.name, address)
}

func (d *delivery) messageSize() int64 {
	return d.attempt.Overlay.Size(d.attempt.Content.Size) + int64(len(d.header))
}

// suppressionFields returns header fields that keep the mailbox server from sending a vacation reply or a redirect
// for the second time. Rules that file or discard the message still run. It returns "" unless the recipient of the
// transaction is known to have got the message before, because otherwise the first reply or redirect could be lost.
func (d *delivery) suppressionFields() string {
	i := d.accepted[0]
	if !d.attempt.Recipients[i].DeliveredBefore {
		return ""
	}
	// Cyrus knows only X-IgnoreVacation. Dovecot takes the message for a redirect loop if X-Sieve-Redirected-From has
	// exactly the address of RCPT.
	return "X-Auto-Response-Suppress: All\r\nX-IgnoreVacation: yes\r\nX-Sieve-Redirected-From: " + d.to[i] + "\r\n"
}

// mailCommand returns MAIL. The command is positive with any code 25x, because a client need not know the last digit
// (RFC 5321 §4.3.2).
func (s *session) mailCommand(from string, utf8 bool) *command {
	c := &command{line: "MAIL FROM:<" + from + ">", positive: "25", timeout: mailTimeout}
	if s.offers("8BITMIME") {
		c.line += " BODY=8BITMIME"
	}
	if utf8 && s.offers("SMTPUTF8") {
		c.line += " SMTPUTF8"
	}
	return c
}

func rcptCommand(to string) *command {
	return &command{line: "RCPT TO:<" + to + ">", positive: "25", timeout: rcptTimeout}
}

// usesDSN reports whether the server gets the parameters of RFC 3461.
func (d *delivery) usesDSN() bool { return d.offers("DSN") && !d.target.hop.NoDSN }

// mailParameters returns the parameters of MAIL that describe the message, each after a space.
func (d *delivery) mailParameters() (text string) {
	if d.offers("SIZE") {
		text = fmt.Sprint(" SIZE=", d.messageSize())
	}
	if d.attempt.Quiet || !d.usesDSN() {
		return text
	}
	if part := d.attempt.Return.String(); part != "" {
		text += " RET=" + part
	}
	if id := d.attempt.EnvelopeID; id != "" && mail.IsPrintable(id) && mail.IsASCII(id) {
		text += " ENVID=" + mail.EncodeXtext(id)
	}
	return text
}

// rcptParameters returns the parameters of RCPT, each after a space: the sender's wishes (RFC 3461 §5.2.1), or
// NOTIFY=NEVER for a resubmission (Quiet). That is mail which is sent again after a failover, so its
// sender was notified before.
func (d *delivery) rcptParameters(i int) (text string) {
	if !d.usesDSN() {
		return ""
	}
	if d.attempt.Quiet {
		return " NOTIFY=NEVER"
	}

	wishes := d.attempt.Recipients[i].Asked
	if events := wishes.Notify.String(); events != "" {
		text = " NOTIFY=" + events
	}

	kind, address, _ := strings.Cut(wishes.Original, ";")
	switch {
	case address == "" || !mail.IsPrintable(address): // ORCPT is left out
	case strings.EqualFold(kind, "rfc822") && mail.IsASCII(address):
		text += " ORCPT=RFC822;" + mail.EncodeXtext(address)
	case strings.EqualFold(kind, "utf-8"):
		text += " ORCPT=UTF-8;" + dsn.EscapeAddress(address, d.offers("SMTPUTF8"))
	}
	return text
}

// notifiesSender reports whether the server notifies the sender that the message was
// delivered to a recipient, because the sender wants it and the server supports DSN.
// A server that got the null sender has nobody to notify, see dropUnsupportedSender.
func (d *delivery) notifiesSender(i int) bool {
	isWanted := !d.attempt.Quiet && d.attempt.Recipients[i].Asked.Notify.Wants(mail.NotifySuccess)
	return isWanted && d.usesDSN() && d.from != ""
}
