package remote

import (
	"strings"

	"github.com/emersion/go-smtp"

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
			d.answerRemaining(*mail.Replyf(553, "5.1.7", "malformed reverse-path"), false)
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
		if withDetail && r.Detail != "" {
			to.Local += "+" + r.Detail
		}
		d.to[i] = to.String()
		d.utf8 = d.utf8 || to.UTF8()
		anyValid = true
	}
	return anyValid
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
	if limit, ok := d.client.MaxMessageSize(); ok && limit > 0 && d.messageSize() > int64(limit) {
		return mail.Replyf(552, "5.3.4", "%s accepts no messages larger than %d bytes", d.name, limit)
	}
	return nil
}

// checkCharacters returns a refusal if an address is not ASCII and the server does not offer
// SMTPUTF8, and otherwise nil.
func (d *delivery) checkCharacters(address string) *mail.Reply {
	if offered, _ := d.client.Extension("SMTPUTF8"); offered || mail.IsASCII(address) {
		return nil
	}
	return mail.Replyf(550, "5.6.7", "%s does not support addresses such as %s (SMTPUTF8)", d.name, address)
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

// mailOptions returns the parameters of MAIL. go-smtp sends those of DSN (RFC 3461) only to
// servers that support it.
func (d *delivery) mailOptions() *smtp.MailOptions {
	offered, _ := d.client.Extension("SMTPUTF8")
	o := &smtp.MailOptions{UTF8: d.utf8 && offered, Size: d.messageSize()}
	if d.attempt.Quiet || d.target.hop.NoDSN { // a resubmission, or the operator has turned DSN off for this server
		return o
	}
	if id := d.attempt.EnvelopeID; mail.IsPrintable(id) && mail.IsASCII(id) {
		o.EnvelopeID = id
	}
	o.Return = smtp.DSNReturn(d.attempt.Return.String())
	return o
}

// rcptOptions returns the parameters of RCPT: the sender's wishes (RFC 3461 §5.2.1), or
// NOTIFY=NEVER for a resubmission (Quiet). That is mail which is sent again after a failover, so its
// sender was notified before.
func (d *delivery) rcptOptions(i int) *smtp.RcptOptions {
	if d.target.hop.NoDSN {
		return &smtp.RcptOptions{}
	}
	if d.attempt.Quiet {
		return &smtp.RcptOptions{Notify: []smtp.DSNNotify{smtp.DSNNotifyNever}}
	}
	wishes := d.attempt.Recipients[i].Asked
	o := &smtp.RcptOptions{}
	for _, w := range wishes.Notify.Words() {
		o.Notify = append(o.Notify, smtp.DSNNotify(w))
	}
	kind, address, _ := strings.Cut(wishes.Original, ";")
	kind = strings.ToUpper(kind)
	fitsKind := kind == string(smtp.DSNAddressTypeUTF8) || kind == string(smtp.DSNAddressTypeRFC822) && mail.IsASCII(address)
	if fitsKind && address != "" && mail.IsPrintable(address) {
		o.OriginalRecipientType, o.OriginalRecipient = smtp.DSNAddressType(kind), address
	}
	return o
}

// notifiesSender reports whether the server notifies the sender that the message was
// delivered to a recipient, because the sender wants it and the server supports DSN.
func (d *delivery) notifiesSender(i int) bool {
	offered, _ := d.client.Extension("DSN")
	passedOn := offered && !d.target.hop.NoDSN && !d.attempt.Quiet
	return passedOn && d.attempt.Recipients[i].Asked.Notify.Wants(mail.NotifySuccess)
}
