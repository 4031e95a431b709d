package smtpd

import (
	"strings"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// go-smtp has already decoded the parameters of RFC 3461, and has checked the values of
// NOTIFY. The length of the others was checked by wire.

// readMailDSN stores the parameters RET and ENVID of a MAIL command (RFC 3461 §4.3 and
// §4.4).
func readMailDSN(env *mail.Envelope, opts *smtp.MailOptions) {
	env.EnvelopeID = opts.EnvelopeID
	switch opts.Return {
	case smtp.DSNReturnFull:
		env.Return = mail.ReturnFull
	case smtp.DSNReturnHeaders:
		env.Return = mail.ReturnHeaders
	}
}

// readRecipientDSN returns the parameters NOTIFY and ORCPT of a RCPT command (RFC 3461
// §4.1 and §4.2).
func readRecipientDSN(opts *smtp.RcptOptions) (a mail.DSNParams, err error) {
	if opts == nil {
		return a, nil
	}
	words := make([]string, len(opts.Notify))
	for i, w := range opts.Notify {
		words[i] = string(w)
	}
	if len(words) > 0 {
		var ok bool
		if a.Notify, ok = mail.ParseNotify(words); !ok {
			return a, reply.NotifySyntax.Reply()
		}
	}
	if opts.OriginalRecipient != "" {
		a.Original = strings.ToLower(string(opts.OriginalRecipientType)) + ";" + opts.OriginalRecipient
	}
	return a, nil
}

// addRecipient adds a recipient and its DSN parameters. env.DSNParams stays empty until a
// recipient has parameters. From then on it has one element for each recipient.
func (tx *transaction) addRecipient(text string, a mail.DSNParams) {
	tx.env.Recipients = append(tx.env.Recipients, text)
	if a.IsZero() && len(tx.env.DSNParams) == 0 {
		return
	}
	for len(tx.env.DSNParams) < len(tx.env.Recipients)-1 {
		tx.env.DSNParams = append(tx.env.DSNParams, mail.DSNParams{})
	}
	tx.env.DSNParams = append(tx.env.DSNParams, a)
}
