package smtpd

import (
	"strings"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// A sender can say which delivery status notifications (DSN, RFC 3461) it wants, with
// parameters of MAIL and RCPT. This file copies these parameters into the envelope, because
// they are needed later, when the message is delivered or bounces.
//
// go-smtp has already decoded the parameters, and has checked the values of NOTIFY. Package
// wire has checked the length of ENVID and ORCPT.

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
func readRecipientDSN(opts *smtp.RcptOptions) (params mail.DSNParams, err error) {
	words := make([]string, len(opts.Notify))
	for i, w := range opts.Notify {
		words[i] = string(w)
	}
	if len(words) > 0 {
		var ok bool
		if params.Notify, ok = mail.ParseNotify(words); !ok {
			return params, reply.NotifySyntax.Reply()
		}
	}
	if opts.OriginalRecipient != "" {
		params.Original = strings.ToLower(string(opts.OriginalRecipientType)) + ";" + opts.OriginalRecipient
	}
	return params, nil
}

// addRecipient adds a recipient and its DSN parameters. To keep the envelope small,
// env.DSNParams stays empty until a recipient has parameters. From then on it has one
// element for each recipient.
func addRecipient(env *mail.Envelope, address string, params mail.DSNParams) {
	env.Recipients = append(env.Recipients, address)
	if params.IsZero() && len(env.DSNParams) == 0 {
		return
	}
	for len(env.DSNParams) < len(env.Recipients)-1 {
		env.DSNParams = append(env.DSNParams, mail.DSNParams{})
	}
	env.DSNParams = append(env.DSNParams, params)
}
