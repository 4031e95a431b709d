package rates

import (
	"slices"

	"mailraft/deliver"
	"mailraft/smtpd"
)

// CountMail combines a member's SMTP and delivery counters into its totals
// since startup.
func CountMail(received smtpd.Counts, sent deliver.Counts) Totals {
	c := Totals{Accepted: uint64(received.Received), Delivered: sent.Delivered + sent.Relayed, Deferred: sent.Deferred}
	for r, n := range received.Rejections {
		if r.Code != badSequence && slices.Contains(rejectionStages, r.Stage) {
			c.Rejected += uint64(n)
		}
	}
	return c
}

// rejectionStages lists the SMTP stages at which a rejection counts as rejected
// mail: MAIL FROM, RCPT TO and the end of the message. The DATA command is
// excluded, because it's rejected as a consequence of all the recipients being
// rejected.
var rejectionStages = []string{"mail", "rcpt", "message"}

// badSequence is the SMTP reply code for "bad sequence of commands". It's not
// counted, since it just follows from an earlier rejection.
const badSequence = 503
