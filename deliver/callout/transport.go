package callout

import (
	"cmp"
	"context"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Transport keeps mail from being returned by mistake. While the user database of a server is down, the
// server refuses all recipients as unknown. So Transport wraps another transport, asks the server again
// after each such refusal, and makes the refusal temporary unless it is certain.
//
// Servers in MX records are not asked, because they belong to strangers, who could take the questions for
// a search for addresses.
type Transport struct {
	Prober   // the wrapped transport
	Verifier *Verifier
}

// Prober is a transport whose destinations can be checked.
type Prober interface {
	deliver.Transport
	deliver.Prober
}

// refusedMin is for how long a next hop must refuse a message before it is returned, if the next hop does not say
// clearly whether the recipient exists. The first attempts follow within seconds, but a user database may be down
// for longer.
const refusedMin = time.Hour

// Deliver implements deliver.Transport.
func (t Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	answers := t.Prober.Deliver(ctx, a)
	if a.IsTest || a.Destination.IsDomain() {
		return answers
	}

	ctx, cancel := context.WithTimeout(ctx, askMax)
	defer cancel()

	// Ask the server again about each recipient that it has refused as unknown.
	questions := make([]*question, len(answers))
	for i := range answers {
		switch interpret(answers[i].Reply) {
		case exists:
			t.Verifier.recordAccepted(newRecipient(a, i))
		case missing:
			questions[i] = t.ask(ctx, newRecipient(a, i))
		}
	}

	// A refusal that is in doubt becomes temporary, so that the message stays in the queue.
	for i, q := range questions {
		if q == nil {
			continue
		}
		if doubt := t.findDoubt(ctx, q, a.Recipients[i].Doubt); doubt != (mail.Doubt{}) {
			answers[i].Doubt = doubt
			answers[i].Reply = *mail.Replyf(450, "4.1.1", "%s: %s", describeDoubt(doubt), answers[i].Reply.String())
		}
	}
	return answers
}

// newRecipient returns recipient i of an attempt, without what the members remember about it.
func newRecipient(a *deliver.Attempt, i int) Recipient {
	to := a.Destination
	return Recipient{
		Address:      a.Recipients[i].Address,
		Server:       to.Addr,
		Destination:  cmp.Or(to.Database, to.Addr),
		MustAnswer:   to.Database != "",
		firstRefusal: findFirstRefusal(a.Recipients[i].Doubt),
	}
}

// findFirstRefusal returns when the present series of uncertain refusals began. It begins now if the
// previous attempt did not end with such a refusal.
func findFirstRefusal(previous mail.Doubt) time.Time {
	if previous.Since.IsZero() {
		return time.Now()
	}
	return previous.Since.Std()
}

// ask asks the server again about a recipient that it has just refused. If the recipients of the domain are
// verified, the question includes what all members remember about the recipient.
func (t Transport) ask(ctx context.Context, r Recipient) *question {
	if a, err := mail.ParseAddress(r.Address); err == nil {
		if known, ok := t.Verifier.find(a); ok {
			known.Server = r.Server
			known.Destination = r.Destination
			known.firstRefusal = r.firstRefusal
			r = known
		}
	}
	return t.Verifier.ask(ctx, mail.Client{}, r, 0) // no earlier answer is recent enough
}

// findDoubt returns why a recipient may exist although its server has refused a message for it. It returns the
// zero value if the refusal is certain. previous is the result for the previous attempt.
//
// A refusal is certain, so that the mail is returned, in three cases:
//
//  1. The question q confirms it, and the replicated state has no record that the recipient ever existed.
//  2. The server accepts the recipient in q, but has now refused the message twice in this way.
//  3. The server need not answer questions (MustAnswer is false, as for most next hops), gives no clear
//     answer, shows no sign of lost users, and has refused the message for refusedMin.
func (t Transport) findDoubt(ctx context.Context, q *question, previous mail.Doubt) mail.Doubt {
	first := findFirstRefusal(previous) // not q.firstRefusal, because messages for the same recipient share a question
	switch answer := q.wait(ctx); {
	case answer == missing && !q.wasAccepted():
		// A recipient who was accepted before does not get here until the state machine has dropped that
		// record, which it does after a long series of refusals.
		return mail.Doubt{}
	case answer == exists && previous.RecipientExists:
		return mail.Doubt{} // the second refusal of this message, so the user database is not the cause
	case answer == exists:
		// The server was without its users until now, or it refuses the message for another reason. The next
		// attempt shows which is true.
		return mail.Doubt{RecipientExists: true}
	case answer == unclear && !q.MustAnswer && !t.Verifier.hasLostUsers(&q.Recipient) && time.Since(first) >= refusedMin:
		return mail.Doubt{} // a next hop that does not answer questions has refused the message for long enough
	}
	return mail.Doubt{Since: mail.At(first)}
}

// describeDoubt explains to the administrator why a refused recipient is tried again.
func describeDoubt(doubt mail.Doubt) string {
	if doubt.RecipientExists {
		return "the server rejected the message but now accepts the recipient, will retry"
	}
	since := doubt.Since.Std().Format(time.RFC3339)
	return "the recipient may exist although the server has been rejecting it since " + since + ", will retry"
}
