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

// The directory need not list every mailbox. For an unlisted recipient, the member can ask the mailbox server
// during RCPT, so that mail to unknown users is rejected and not bounced later. Package deliver/callout asks.
// This file gives it what it needs from the replicated state.

// Directory implements smtpd.Directory. The directory decides first, so that its mailboxes, aliases and
// groups need no answer of a mailbox server.
type Directory struct {
	*Queue
	Verifier *callout.Verifier
}

// Verify returns an error if the directory or the mailbox server refuses a recipient.
func (d Directory) Verify(ctx context.Context, a mail.Address, relay bool, client mail.Client) error {
	if err := d.Queue.Verify(ctx, a, relay); err != nil {
		return err
	}
	// A refusal is confirmed with the newest state, because the directory may list the recipient by now.
	return d.ConfirmRefusal(ctx, func() error { return d.Verifier.Verify(ctx, a, client) })
}

// FindRecipient returns a recipient whose mailbox server must be asked. For a database, that is its
// active copy.
func (q *Queue) FindRecipient(a mail.Address) (r callout.Recipient, ok bool) {
	v := q.State.View()
	defer v.Close()
	return findRecipient(v, a)
}

func findRecipient(v *tables.View, a mail.Address) (r callout.Recipient, ok bool) {
	to, ok := directory.FindUnlisted(v, a)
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
	asked, _ := mail.ParseAddress(to.Address) // differs from a in an alias domain
	r.Known, _ = v.KnownRecipient(directory.RecipientKey(asked))
	return r, true
}

// FindOtherRecipients returns up to n other recipients of the server that has refused r. If the server refuses
// them too, it has probably lost its list of users, and its refusal of r must not be believed.
// The result comes from the first of these sources that has any:
//
//  1. Recipients of the same domain that the server accepted last time. The search begins after r, so
//     that different recipients are compared with different others.
//  2. Such recipients of other domains, because many domains have only one user.
//  3. If r is new, recipients that the server has refused. After an hour, they are forgotten.
//  4. The recipients to which the database has delivered last. The directory may list them.
func (q *Queue) FindOtherRecipients(r callout.Recipient, n int) (list []mail.Address) {
	a, err := mail.ParseAddress(r.Address)
	if err != nil {
		return nil
	}

	v := q.State.View()
	defer v.Close()
	key, domain := directory.RecipientKey(a), directory.DomainKey(a.Domain)

	// In the remembered answers, Since is when the server first accepted a recipient (zero: never), and Refused is
	// when it began to refuse it (zero: it does not). add takes recipients of r's server that were accepted once, and
	// are refused now or not, as the argument says.
	add := func(known iter.Seq[directory.Recipient], refused bool) {
		rows := 100 // so that a search without a result is fast
		for x := range known {
			rows--
			if rows < 0 || len(list) == n {
				return
			}
			other, err := mail.ParseAddress(x.Address)
			isCandidate := err == nil && x.Since != 0 && (x.Refused != 0) == refused
			if !isCandidate || directory.RecipientKey(other) == key || slices.Contains(list, other) {
				continue
			}
			if to, ok := findRecipient(v, other); ok && to.Server == r.Server {
				list = append(list, other)
			}
		}
	}

	// The first round is for sources 1 and 2, the second for source 3. Each search has two calls, to wrap around.
	for _, refused := range []bool{false, true} {
		if len(list) > 0 || refused && r.Known.Since != 0 {
			break
		}
		add(v.KnownRecipients(domain, key), refused)
		add(v.KnownRecipients(domain, ""), refused)
		if len(list) == 0 {
			add(v.KnownRecipientsAfter(domain), refused)
			add(v.KnownRecipientsAfter(""), refused)
		}
	}

	if len(list) == 0 {
		list = findLastRecipients(v, r.Destination, key, n)
	}
	return list
}

// findLastRecipients returns up to n recipients to whom a database has delivered last, without the recipient
// whose key is except. It finds them in the Safety Net, which keeps delivered mail for some time.
func findLastRecipients(v *tables.View, database, except string, n int) (list []mail.Address) {
	end := mail.Time(math.MaxInt64)
	for range 20 { // so that a search without a result is fast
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

// ShareAnswers records the answers of mailbox servers in the replicated state, so that all members know them.
func (q *Queue) ShareAnswers(ctx context.Context, answers []callout.Verification) error {
	var c command.RecipientAnswers
	for _, a := range answers {
		c.Answers = append(c.Answers, command.RecipientAnswer(a))
	}
	_, err := proposal.RefusalAsError(q.Proposer.ProposeAndApply(ctx, command.KindRecipients, c))
	return err
}
