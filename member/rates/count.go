package rates

import (
	"slices"

	"mailraft/deliver"
	"mailraft/smtpd"
)

// CountMail returns what a member has accepted, rejected and delivered since its start.
func CountMail(received smtpd.Counts, sent deliver.Counts) Totals {
	c := Totals{Accepted: uint64(received.Received), Delivered: sent.Delivered + sent.Relayed, Deferred: sent.Deferred}
	for r, n := range received.Rejects {
		if r.Code != badSequence && slices.Contains(refusedStages, r.Stage) {
			c.Rejected += uint64(n)
		}
	}
	return c
}

// refusedStages are the commands whose refusal counts as rejected mail. A refusal of DATA is left out,
// because it follows from the refusal of all recipients.
var refusedStages = []string{"mail", "rcpt", "message"}

// badSequence is the reply to a command that follows a refused one.
const badSequence = 503
