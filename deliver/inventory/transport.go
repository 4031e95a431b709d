package inventory

import (
	"context"
	"time"

	"mailraft/deliver"
	"mailraft/deliver/callout"
	"mailraft/internal/mail"
)

// Transport spares users duplicates. It wraps another transport, and skips recipients whose mailboxes have
// the message already. That is likely in two cases: a resubmission, which sends mail again that a failover
// may have lost, and a delivery in doubt, whose earlier attempt got no clear reply. Only then is the mailbox
// asked, and only if its server has an IMAP address.
//
// The mailbox is asked for its inventory, the list of its recent messages:
//
//  1. If the message is there, the recipient counts as delivered, and nothing is sent.
//  2. If IMAP fails, a resubmission is deferred, but only until WaitMax after the request that caused it, and
//     not if this is its last attempt before it expires.
//  3. In all other cases the message is sent, because a duplicate is better than lost mail.
type Transport struct {
	callout.Prober // the wrapped transport
	Reader         *Reader
	Now            func() mail.Time // the common time of the cluster, in which requests are dated
}

const (
	// WaitMax is for how long after the beginning of its request a resubmission is deferred if IMAP fails.
	// The next attempt after this time sends it.
	WaitMax = 5 * time.Minute
	// doubtTimeout limits the question about a delivery that is in doubt, because this is new mail.
	doubtTimeout = 5 * time.Second
	// askTime limits how long one attempt keeps asking about the recipients of a resubmission. The remaining
	// recipients stay due, so that a message with many recipients does not keep its connection for long.
	askTime = 30 * time.Second
)

// Deliver implements deliver.Transport.
func (t Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	if a.Destination.IMAP == "" || a.Again { // with Again, the operator wants the message stored in any case
		return t.Prober.Deliver(ctx, a)
	}
	answers, unanswered := t.askMailboxes(ctx, a)
	if len(unanswered) == 0 {
		return answers
	}
	rest := *a
	rest.Recipients = nil
	for _, i := range unanswered {
		rest.Recipients = append(rest.Recipients, a.Recipients[i])
	}
	for n, answer := range t.Prober.Deliver(ctx, &rest) {
		i := unanswered[n]
		answer.Missing = answers[i].Missing && !answer.Duplicate
		answers[i] = answer
	}
	return answers
}

// askMailboxes returns the answers for recipients that have the message or must wait, and the positions of the
// recipients to which it must be sent.
func (t Transport) askMailboxes(ctx context.Context, a *deliver.Attempt) (answers []deliver.RecipientResult, unanswered []int) {
	isResubmission := a.Request != 0
	if !isResubmission {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, doubtTimeout)
		defer cancel()
	}

	answers = make([]deliver.RecipientResult, len(a.Recipients))
	begun := time.Now()
	for i, r := range a.Recipients {
		if time.Since(begun) > askTime {
			break
		}
		if isResubmission || r.InDoubt {
			answers[i] = t.askMailbox(ctx, a, r)
		}
		if answers[i].Reply.Code == 0 {
			unanswered = append(unanswered, i)
		}
	}
	return answers, unanswered
}

// askMailbox returns an answer without a reply if the message must be sent to the recipient.
func (t Transport) askMailbox(ctx context.Context, a *deliver.Attempt, r deliver.Recipient) deliver.RecipientResult {
	addr := a.Destination.IMAP
	sendAt := a.Requested.Add(WaitMax)
	mayWait := a.Request != 0 && t.Now() < sendAt && !a.Last
	if !mayWait && t.Reader.expectsFailure(addr, r.Address) {
		return deliver.RecipientResult{} // each question could take until its timeout
	}

	id, accepted := a.Source()
	var inventory Inventory
	var err error
	if r.InDoubt { // an inventory from before the last attempt would lack the message
		inventory, err = t.Reader.Read(ctx, addr, r.Address, accepted)
	} else {
		key := cacheKey{addr: addr, mailbox: r.Address, activation: a.Destination.Activation, request: a.Request}
		inventory, err = t.Reader.readShared(ctx, key, accepted)
	}

	switch folder, found := inventory.Folders[id]; {
	case found:
		reply := mail.Replyf(250, "2.0.0", "found in folder %q: %s", folder, deliver.DuplicateText)
		return deliver.RecipientResult{Reply: *reply, Remote: addr, Duplicate: true}
	case err != nil && mayWait:
		reply := mail.Replyf(451, "4.4.3", "cannot check the mailbox for duplicates, will deliver anyway after %s: %v", sendAt, err)
		return deliver.RecipientResult{Reply: *reply, Remote: addr, Postponed: true}
	}
	return deliver.RecipientResult{Missing: err == nil && inventory.Unreadable == nil}
}
