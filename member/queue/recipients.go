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

// Directory implements smtpd.Directory. The directory decides first, so that its mailboxes, aliases and
// groups need no answer of a mailbox server.
type Directory struct {
	*Queue
	Verifier *callout.Verifier
}

// Verify returns an error if the directory or the mailbox server refuses a recipient.
func (r Directory) Verify(ctx context.Context, a mail.Address, relay bool) error {
	if err := r.Queue.Verify(ctx, a, relay); err != nil {
		return err
	}
	return r.ConfirmRefusal(ctx, func() error { return r.Verifier.Verify(ctx, a) }) // the directory may list the recipient now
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
		d, _ := v.Database(to.Database)
		r.Destination = d.Name
		if c := d.ActiveCopy(); c != nil {
			r.Server = c.Addr
		}
	}
	r.Known, _ = v.KnownRecipient(directory.RecipientKey(a))
	return r, true
}

// FindOtherRecipients returns up to n recipients of the same domain that their server accepted last time.
// It begins after the given one, so that different recipients lead to different ones. If there are none,
// it returns recipients of other domains with the same server, because many domains have only one user.
//
// For a new recipient, it returns refused ones if there are no others, because the server may have lost its
// users. After an hour, they are forgotten. The last choice are the recipients to which the database has
// delivered last. The directory may list them.
func (q *Queue) FindOtherRecipients(r callout.Recipient, n int) (list []mail.Address) {
	a, err := mail.ParseAddress(r.Address)
	if err != nil {
		return nil
	}
	v := q.State.View()
	defer v.Close()
	key, domain := directory.RecipientKey(a), directory.DomainKey(a.Domain)
	add := func(known iter.Seq[directory.Recipient], refused bool) {
		rows := 100 // so that a search without a result is fast
		for x := range known {
			if rows--; rows < 0 || len(list) == n {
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

// findLastRecipients returns up to n recipients in the Safety Net to whom a database has delivered last,
// without the one with the given key.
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

// ShareAnswers records answers in the replicated state.
func (q *Queue) ShareAnswers(ctx context.Context, answers []callout.Verification) error {
	var c command.RecipientAnswers
	for _, a := range answers {
		c.Answers = append(c.Answers, command.RecipientAnswer(a))
	}
	_, err := proposal.RefusalAsError(q.Proposer.ProposeAndApply(ctx, command.KindRecipients, c))
	return err
}
