package remote

import (
	"context"
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/internal/directory"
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

const controlTimeout = 10 * time.Second

// isRecipientFailure reports whether err means that a mailbox server hung up on
// one recipient while still responding for others. err is the error from the
// RCPT for the last recipient in d.sentIndexes. A 421 reply counts as hanging
// up, and so does a timeout, since a quota check can wait for a locked mailbox.
// A reply that doesn't match our command (isOutOfSync) doesn't.
//
// It contacts the server to find out. d.respondsForOthers is
// checkControlRecipient, bound to this delivery's context and server.
func (d *delivery) isRecipientFailure(err error) bool {
	r, replied := serverReply(err)
	hasHungUp := (!replied || isClosing(r)) && !isOutOfSync(err)
	return d.isMailboxServer() && hasHungUp && d.respondsForOthers(d.lastRecipient())
}

// mayBeOneTooMany reports whether the server may have hung up on the last RCPT
// because of the ones before it. If a mailbox server also hangs up on that
// recipient alone, the cause is the account or an outage instead.
func (d *delivery) mayBeOneTooMany() bool {
	return len(d.sentIndexes) > 1 && (!d.isMailboxServer() || d.respondsFor(d.lastRecipient()))
}

func (d *delivery) lastRecipient() string {
	return d.recipientAddrs[d.sentIndexes[len(d.sentIndexes)-1]]
}

// deferLastRecipient defers the recipient that the server hung up on. If others
// are still pending, it returns errNeedNewConnection so that they're retried on
// a new connection.
func (d *delivery) deferLastRecipient(err error) error {
	r := mail.Replyf(451, "4.2.0", "connection to %s lost while processing this recipient: %v", d.serverName, err)
	d.setResult(d.sentIndexes[len(d.sentIndexes)-1], deliver.RecipientResult{Reply: *r, Remote: d.serverName})

	if slices.ContainsFunc(d.results, func(a deliver.RecipientResult) bool { return a.Reply.Code == 0 }) {
		return errNeedNewConnection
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
func (t *Transport) checkControlRecipient(ctx context.Context, addr directory.Addr, suspect string) bool {
	control := "postmaster@" + suspect[strings.LastIndex(suspect, "@")+1:]
	if last, isKnown := t.controlRecipients.Load(addr); isKnown && last != suspect {
		control = last.(string)
	}
	return t.respondsFor(ctx, addr, control)
}

// respondsFor reports whether the server at addr replies to RCPT for recipient
// without hanging up.
func (t *Transport) respondsFor(ctx context.Context, addr directory.Addr, recipient string) bool {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	r, err := t.VerifyRecipient(ctx, addr, recipient)
	return err == nil && !isClosing(r)
}

// recordControlRecipient saves one of d's successful recipients, if any, as the server's
// control recipient.
func (t *Transport) recordControlRecipient(d *delivery) {
	if i := slices.IndexFunc(d.results, func(a deliver.RecipientResult) bool { return a.Reply.Code/100 == 2 }); i >= 0 {
		t.controlRecipients.Store(d.attempt.Destination.Addr, d.recipientAddrs[i])
	}
}
