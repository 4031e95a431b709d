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
// defers the recipient a. If relay is true, the client may also send to domains
// that aren't ours.
func (d Directory) Verify(ctx context.Context, a mail.Address, relay bool, client mail.Client) error {
	if err := d.Queue.Verify(ctx, a, relay); err != nil {
		return err
	}
	// After a rejection, catch up with the leader and check again, in case the
	// recipient was just added to the directory.
	return d.RecheckIfRejected(ctx, func() error { return d.Verifier.Verify(ctx, a, client) })
}

// LookupRecipient returns the server to query for a, along with any result
// cached in the replicated state (r.Record). ok is false if a doesn't need a
// callout.
//
// r.Destination names where a's mail goes, and r.Server is the address to
// query. For a relayed recipient, both are the next hop. For a mailbox, they're
// the database, such as "DB1", and the server of its active copy if it has one,
// such as "lmtp://192.0.2.11:24".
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
	r = callout.Recipient{Address: to.Address, Server: to.NextHop, Destination: to.NextHop.String()}
	if to.Kind == directory.ToMailbox {
		// SharedDatabase returns the database's row from a read-only cache.
		d, _ := v.SharedDatabase(to.Database)
		r.Destination = d.Name
		if c := d.ActiveCopy(); c != nil {
			r.Server = c.Addr
		}
	}
	queried, _ := mail.ParseAddress(to.Address) // differs from a if a is in an alias domain
	r.Record, _ = v.KnownRecipient(directory.RecipientKey(queried))
	return r, true
}

// FindOtherRecipients returns up to n other recipients on the server that
// rejected r. The caller queries them as controls, and only trusts the
// rejection if the server accepts a control. A server that rejects them all has
// probably lost its user database.
//
// The recipients come from the first of these sources that yields any. Those in
// r's domain come first, because each domain may have its own user database.
//
//  1. Recipients in r's domain that the server accepted when last queried,
//     according to the replicated cache of callout results.
//  2. For a mailbox, recipients in r's domain among the latest deliveries to
//     its database. Unlike cached ones, these may be listed in the directory.
//  3. Formerly valid recipients in r's domain that the server now rejects. They
//     stay in the cache for an hour, and are only used if r was never accepted.
//  4. Accepted recipients in other domains, since many have only one user.
//  5. Like source 3, but in other domains.
//  6. The latest deliveries to other domains.
func (q *Queue) FindOtherRecipients(r callout.Recipient, n int) (list []mail.Address) {
	a, err := mail.ParseAddress(r.Address)
	if err != nil {
		return nil
	}

	v := q.State.View()
	defer v.Close()
	key, domain := directory.RecipientKey(a), directory.DomainKey(a.Domain)

	// add appends suitable recipients from known to list. They must be on r's
	// server and have been accepted at some point (Since, the time of the first
	// acceptance, is nonzero). wantRejected selects those that the server now
	// rejects (RejectedSince is nonzero) instead of those that it still
	// accepts.
	add := func(known iter.Seq[directory.Recipient], wantRejected bool) {
		rowsLeft := 100 // bounds the cost of a fruitless search
		for cached := range known {
			rowsLeft--
			if rowsLeft < 0 || len(list) == n {
				return
			}
			other, err := mail.ParseAddress(cached.Address)
			isCandidate := err == nil && cached.Since != 0 && (cached.RejectedSince != 0) == wantRejected
			if !isCandidate || directory.RecipientKey(other) == key || slices.Contains(list, other) {
				continue
			}
			if to, ok := lookupRecipient(v, other); ok && to.Server == r.Server {
				list = append(list, other)
			}
		}
	}

	// Search r's domain, first after r's key and then from the beginning, so
	// that different recipients get different controls.
	addOwn := func(wantRejected bool) {
		add(v.KnownRecipients(domain, key), wantRejected)
		add(v.KnownRecipients(domain, ""), wantRejected)
	}
	// Search the domains that sort after r's, and then all of them.
	addOthers := func(wantRejected bool) {
		add(v.KnownRecipientsAfter(domain), wantRejected)
		add(v.KnownRecipientsAfter(""), wantRejected)
	}

	addOwn(false /* wantRejected */)
	if len(list) > 0 {
		return list
	}
	recent := findRecentRecipients(v, r.Destination, key, 20 /* limit */)
	for _, other := range recent {
		// In a verified domain, a user who's missing from source 1 has been deleted.
		_, isVerified := directory.NeedsVerification(v, other)
		if directory.DomainKey(other.Domain) == domain && !isVerified && len(list) < n {
			list = append(list, other)
		}
	}

	// Rejected recipients keep a server that has lost its users from bouncing
	// mail for new recipients. Skip them if r was ever accepted. A deleted user
	// only leaves the cache after trusted rejections, so two of them would stay
	// there forever if each were the other's control.
	isNew := r.Record.Since == 0
	if len(list) == 0 && isNew {
		addOwn(true /* wantRejected */)
	}
	if len(list) == 0 {
		addOthers(false /* wantRejected */)
	}
	if len(list) == 0 && isNew {
		addOthers(true /* wantRejected */)
	}

	if len(list) == 0 {
		return recent[:min(len(recent), n)]
	}
	return list
}

// RecentRecipients returns the recipients of a database's last 100 deliveries.
// Senders can trigger this search, so it has to stay short.
func (q *Queue) RecentRecipients(database string) []mail.Address {
	v := q.State.View()
	defer v.Close()
	return findRecentRecipients(v, database, "" /* except */, 100 /* limit */)
}

// findRecentRecipients returns the recipients of up to limit of a database's
// latest deliveries. It reads them from the Safety Net. It skips the recipient
// whose key is except.
func findRecentRecipients(v *tables.View, database, except string, limit int) (list []mail.Address) {
	end := mail.Time(math.MaxInt64)
	for range limit {
		d, ok := v.LastDelivery(database, 0 /* start */, end)
		if !ok {
			break
		}
		// The end is exclusive, so this moves on to an earlier delivery.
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

// BaseAddress returns user@domain if the recipient at address is one of that
// user's subaddresses, given the domain's delimiters, and "" otherwise.
func (q *Queue) BaseAddress(address string) string {
	v := q.State.View()
	defer v.Close()
	return directory.BaseAddress(v, address, address /* deliveredTo */)
}
