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

// Dovecot's LMTP process can die while it looks up one broken account. The connection then ends at RCPT, just as if the whole
// server had failed. If we took that for an outage, the circuit breaker would hold back the mail of all other users.
//
// So we ask the server about a control recipient, on another connection. If the server replies, only the broken account is
// deferred. If it hangs up again, it counts as down.

// controlTimeout limits the question about the control recipient.
const controlTimeout = 10 * time.Second

// isFaultOfRecipient reports whether a mailbox server has hung up at the last RCPT, but still answers for another recipient.
// err is the error of that RCPT.
func (d *delivery) isFaultOfRecipient(err error) bool {
	r, replied := serverReply(err)
	isSilent := errors.Is(err, os.ErrDeadlineExceeded)
	hasHungUp := (!replied || isClosing(r)) && !isSilent && !isOutOfStep(err)
	return d.isMailbox() && hasHungUp && d.servesOthers(d.to[d.named[len(d.named)-1]])
}

// deferLastRecipient defers the recipient at which the server has hung up. It returns errNewConnection if other recipients are left.
func (d *delivery) deferLastRecipient(err error) error {
	r := mail.Replyf(451, "4.2.0", "%s closed the connection while processing this recipient: %v", d.name, err)
	d.setAnswer(d.named[len(d.named)-1], deliver.RecipientResult{Reply: *r, Remote: d.name})

	if slices.ContainsFunc(d.answers, func(a deliver.RecipientResult) bool { return a.Reply.Code == 0 }) {
		return errNewConnection
	}
	return nil
}

// askControl reports whether a server replies to RCPT for another recipient than the suspect. It prefers the recipient
// of the last delivery, because a server that dies at each real user may still refuse an unknown postmaster.
func (t *Transport) askControl(ctx context.Context, addr, suspect string) bool {
	control := "postmaster@" + suspect[strings.LastIndex(suspect, "@")+1:]
	if last, isKnown := t.controls.Load(addr); isKnown && last != suspect {
		control = last.(string)
	}

	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	r, err := t.Ask(ctx, addr, control)
	return err == nil && !isClosing(r)
}

// recordControl caches a recipient that a mailbox server has accepted in a delivery, if there is one.
func (t *Transport) recordControl(d *delivery) {
	if i := slices.IndexFunc(d.answers, func(a deliver.RecipientResult) bool { return a.Reply.Code/100 == 2 }); i >= 0 {
		t.controls.Store(d.attempt.Destination.Addr, d.to[i])
	}
}
