package remote

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Dovecot's LMTP process can crash while looking up a broken account. The
// connection drops at RCPT, just as it would if the whole server had failed.
// Treating that as an outage would trip package deliver's circuit breaker and
// hold up everyone else's mail.
//
// To tell the two apart, we try a different recipient on another connection. We
// call it the control recipient, as in an experiment. If the server replies, we
// defer only the broken account. If it hangs up again, we mark the server down.

// controlTimeout limits the check of the control recipient.
const controlTimeout = 10 * time.Second

// isRecipientFailure reports whether err, the error from the last RCPT, means
// that a mailbox server hung up on that recipient while still responding for
// others. It contacts the server to find out, since d.respondsForOthers calls
// checkControlRecipient.
func (d *delivery) isRecipientFailure(err error) bool {
	r, replied := serverReply(err)
	timedOut := errors.Is(err, os.ErrDeadlineExceeded)
	hasHungUp := (!replied || isClosing(r)) && !timedOut && !isOutOfSync(err)
	return d.isMailboxServer() && hasHungUp && d.respondsForOthers(d.recipientAddrs[d.sent[len(d.sent)-1]])
}

// deferLastRecipient defers the recipient that the server hung up on. It
// returns errNewConnection if others are still pending.
func (d *delivery) deferLastRecipient(err error) error {
	r := mail.Replyf(451, "4.2.0", "%s closed the connection while processing this recipient: %v", d.serverName, err)
	d.setResult(d.sent[len(d.sent)-1], deliver.RecipientResult{Reply: *r, Remote: d.serverName})

	if slices.ContainsFunc(d.results, func(a deliver.RecipientResult) bool { return a.Reply.Code == 0 }) {
		return errNewConnection
	}
	return nil
}

// checkControlRecipient reports whether the server at addr replies to RCPT for
// a recipient other than suspect, the address that it hung up on. A rejection
// counts as a reply.
//
// It uses the last successful recipient if possible, and postmaster otherwise.
// A real user is the better test, because a server that crashes on every
// account may still be able to reject an unknown postmaster.
func (t *Transport) checkControlRecipient(ctx context.Context, addr, suspect string) bool {
	control := "postmaster@" + suspect[strings.LastIndex(suspect, "@")+1:]
	if last, isKnown := t.controlRecipients.Load(addr); isKnown && last != suspect {
		control = last.(string)
	}

	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	r, err := t.VerifyRecipient(ctx, addr, control)
	return err == nil && !isClosing(r)
}

// recordControlRecipient saves one of d's successful recipients, if any, as the server's
// control recipient.
func (t *Transport) recordControlRecipient(d *delivery) {
	if i := slices.IndexFunc(d.results, func(a deliver.RecipientResult) bool { return a.Reply.Code/100 == 2 }); i >= 0 {
		t.controlRecipients.Store(d.attempt.Destination.Addr, d.recipientAddrs[i])
	}
}
