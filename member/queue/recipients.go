package queue

import (
	"context"
	"iter"
	"math"
	"slices"

	"mailraft/deliver/callout"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/proposal"
)

// The directory doesn't have to list every mailbox. For an unlisted recipient,
// a member can query the mailbox server during RCPT (a callout), so that mail
// for unknown users is rejected up front rather than bounced later. Package
// deliver/callout performs the callouts, and this file connects it to the
// replicated state.

// Directory implements smtpd.Directory by combining the replicated directory
// with callouts. It checks the directory first, so listed mailboxes, aliases
// and groups don't depend on a mailbox server's reply.
type Directory struct {
	*Queue
	Verifier *callout.Verifier
}

// Verify returns an error if the directory or the mailbox server rejects or
// defers the recipient a.
func (d Directory) Verify(ctx context.Context, a mail.Address, relay bool, client mail.Client) error {
	if err := d.Queue.Verify(ctx, a, relay); err != nil {
		return err
	}
	// Confirm a rejection against the latest state, in case the recipient was
	// just added to the directory.
	return d.ConfirmRejection(ctx, func() error { return d.Verifier.Verify(ctx, a, client) })
}

// LookupRecipient returns the server to query for a, along with any cached
// result. For a mailbox database, that's the server with the active copy, which
// currently receives its mail. ok is false if a doesn't need a callout.
func (q *Queue) LookupRecipient(a mail.Address) (r callout.Recipient, ok bool) {
	v := q.State.View()
	defer v.Close()
	return lookupRecipient(v, a)
}

func lookupRecipient(v *tables.View, a mail.Address) (r callout.Recipient, ok bool) {
	to, ok := directory.NeedsVerification(v, a)
	if !ok {
		return r, false
	}
	r = callout.Recipient{Address: to.Address, Server: to.NextHop, Destination: to.NextHop}
	if to.Kind == directory.ToMailbox {
		d, _ := v.SharedDatabase(to.Database)
		r.Destination = d.Name
		if c := d.ActiveCopy(); c != nil {
			r.Server = c.Addr
		}
	}
	queried, _ := mail.ParseAddress(to.Address) // differs from a if a is in an alias domain
	r.Known, _ = v.KnownRecipient(directory.RecipientKey(queried))
	return r, true
}

// FindOtherRecipients returns up to n other recipients on the server that
// rejected r, for use as controls. If the server rejects them too, it has
// probably lost its user database, and its rejection of r can't be trusted.
//
// The recipients come from the first of these sources that yields any:
//
//  1. Recipients in the same domain that the server accepted when last queried.
//     The search starts after r, so that different recipients get different
//     controls.
//  2. Accepted recipients in other domains, since many domains have only one
//     user.
//  3. If r has never been accepted, formerly valid recipients that the server
//     now rejects. These are dropped from the cache after an hour.
//  4. The recipients of the database's latest deliveries, which may be listed
//     in the directory.
func (q *Queue) FindOtherRecipients(r callout.Recipient, n int) (list []mail.Address) {
	a, err := mail.ParseAddress(r.Address)
	if err != nil {
		return nil
	}

	v := q.State.View()
	defer v.Close()
	key, domain := directory.RecipientKey(a), directory.DomainKey(a.Domain)

	// add collects cached recipients that r's server has accepted at some point
	// (Since is nonzero). If rejected is true, it takes those that the server
	// now rejects, and otherwise those that it still accepts.
	add := func(known iter.Seq[directory.Recipient], rejected bool) {
		rowsLeft := 100 // bounds the cost of a fruitless search
		for cached := range known {
			rowsLeft--
			if rowsLeft < 0 || len(list) == n {
				return
			}
			other, err := mail.ParseAddress(cached.Address)
			isCandidate := err == nil && cached.Since != 0 && (cached.RejectedSince != 0) == rejected
			if !isCandidate || directory.RecipientKey(other) == key || slices.Contains(list, other) {
				continue
			}
			if to, ok := lookupRecipient(v, other); ok && to.Server == r.Server {
				list = append(list, other)
			}
		}
	}

	// The first iteration covers sources 1 and 2, and the second covers source 3.
	// The calls to add come in pairs so that each search wraps around: it
	// starts after r (or r's domain), then continues from the beginning.
	for _, rejected := range []bool{false, true} {
		if len(list) > 0 || rejected && r.Known.Since != 0 {
			break
		}
		add(v.KnownRecipients(domain, key), rejected)
		add(v.KnownRecipients(domain, ""), rejected)
		if len(list) == 0 {
			add(v.KnownRecipientsAfter(domain), rejected)
			add(v.KnownRecipientsAfter(""), rejected)
		}
	}

	if len(list) == 0 {
		list = findRecentRecipients(v, r.Destination, key, n)
	}
	return list
}

// findRecentRecipients returns up to n recipients of a database's latest
// deliveries. It reads them from the Safety Net, which retains delivered mail
// for a few days. It skips the recipient whose key is except.
func findRecentRecipients(v *tables.View, database, except string, n int) (list []mail.Address) {
	end := mail.Time(math.MaxInt64)
	for range 20 { // bounds the cost of a fruitless search
		d, ok := v.LastDelivery(database, 0, end)
		if !ok || len(list) == n {
			break
		}
		end = d.At
		m, ok := v.Message(d.ID)
		if !ok {
			continue
		}
		a, err := mail.ParseAddress(m.Recipients[d.Recipient].Address)
		if err == nil && directory.RecipientKey(a) != except && !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	return list
}

// ShareVerifications records callout results in the replicated state, making
// them available to all members. It blocks until this member has applied them.
func (q *Queue) ShareVerifications(ctx context.Context, verifications []callout.Verification) error {
	var c command.RecipientAnswers
	for _, verification := range verifications {
		c.Answers = append(c.Answers, command.RecipientAnswer(verification))
	}
	_, err := proposal.RejectionAsError(q.Proposer.ProposeAndApply(ctx, command.KindRecipients, c))
	return err
}
