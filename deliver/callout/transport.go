package callout

import (
	"cmp"
	"context"
	"slices"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Transport wraps a delivery transport to prevent mistaken bounces. A server
// whose user database is down rejects every recipient as unknown. After each
// such rejection, Transport double-checks with a callout, and turns the
// rejection into a deferral unless it's confirmed.
//
// Servers found through MX records aren't checked. They belong to third
// parties, who might mistake the callouts for address harvesting. Nor are smart
// hosts, unless the domain has recipient verification and the next hop doesn't
// have RetryRejected. Package deliver holds their doubtful rejections instead.
type Transport struct {
	ProbingTransport
	Verifier *Verifier
}

// ProbingTransport is a deliver.Transport that can also probe its destinations.
type ProbingTransport interface {
	deliver.Transport
	deliver.Prober
}

// minRejectionPeriod is how long a next hop with inconclusive callouts has to
// keep rejecting a message before we bounce it. The first retries come within
// seconds, but a user database can be down for much longer.
const minRejectionPeriod = time.Hour

// Deliver implements deliver.Transport. Replies to our own test messages are
// passed on unchanged.
func (t Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	results := t.ProbingTransport.Deliver(ctx, a)
	if a.IsTest || a.Destination.IsMX() || a.RetryRejected || a.ToFallback {
		return results
	}

	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	// Start a callout for each recipient that was rejected as unknown. Remember
	// the accepted ones, which callouts can use as controls.
	queries := make([]*query, len(results))
	for i := range results {
		switch interpret(results[i].Reply) {
		case exists:
			t.Verifier.recordAccepted(newRecipient(a, i))
		case missing:
			if a.Destination.Database == "" && isAboutMessage(results[i]) {
				continue
			}
			if a.ToSmartHost && !t.mustVerify(a.Recipients[i].Address) {
				continue
			}
			queries[i] = t.recheck(ctx, newRecipient(a, i), a.Recipients[i].Mailbox())
		}
	}

	// Turn doubtful rejections into deferrals, so the message stays queued.
	for i, q := range queries {
		if q == nil {
			continue
		}
		if doubt := t.evaluateRejection(ctx, q, a.Recipients[i].RejectionDoubt, a.ResubmitRequest != 0); doubt != (mail.Doubt{}) {
			results[i].RejectionDoubt = doubt
			results[i].Reply = *mail.Replyf(450, "4.1.1", "%s: %s", describeDoubt(doubt), results[i].Reply.String())
		}
	}
	return results
}

// mustVerify reports whether the address's domain has recipient verification.
func (t Transport) mustVerify(address string) bool {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return false
	}
	_, ok := t.Verifier.lookup(a)
	return ok
}

// isAboutMessage reports whether a server rejected the sender or the content
// without a status that blames the recipient's address (RFC 3463). SES does that
// for an unverified sender, with a bare 554.
func isAboutMessage(res deliver.RecipientResult) bool {
	return res.RejectsMessage && !slices.Contains([]string{"5.1.1", "5.1.10"}, res.Reply.Enhanced)
}

// newRecipient returns a Recipient for a.Recipients[i], without looking up its
// record in the replicated state.
func newRecipient(a *deliver.Attempt, i int) Recipient {
	to := a.Destination
	return Recipient{
		Address:        a.Recipients[i].Address,
		Server:         to.Addr,
		Destination:    cmp.Or(to.Database, to.Addr.String()),
		MustVerify:     to.Database != "",
		firstRejection: firstRejectionTime(a.Recipients[i].RejectionDoubt),
	}
}

// firstRejectionTime returns when the server started rejecting the message,
// given the Doubt saved by the previous attempt. If that has no start time, the
// current rejection counts as the first. Mail that the server has accepted
// since then is evidence that its user database works (see
// rejectsOnlyCallouts).
func firstRejectionTime(previous mail.Doubt) time.Time {
	if previous.Since.IsZero() {
		return time.Now()
	}
	return previous.Since.Std()
}

// recheck starts a query for a recipient that the server has just rejected. If
// recipient verification is enabled for its domain, the query includes its
// record from the replicated state, which shows whether the server used to
// accept it. Otherwise, only earlier deliveries to r or its user can show that.
func (t Transport) recheck(ctx context.Context, r Recipient, user string) *query {
	if a, err := mail.ParseAddress(r.Address); err == nil {
		if known, ok := t.Verifier.lookup(a); ok {
			// Query the server that rejected the message, even if the directory
			// now routes the address elsewhere.
			known.Server = r.Server
			known.Destination = r.Destination
			known.firstRejection = r.firstRejection
			r = known
		} else if r.MustVerify {
			t.Verifier.recallDelivery(&r, user)
		}
	}
	return t.Verifier.startQuery(ctx, mail.Client{}, r, 0) // the zero Client is the cluster itself; maxAge 0 skips the cache
}

// evaluateRejection waits for q and returns the reason to doubt the server's
// rejection, or the zero Doubt if the message should bounce. The queue saves a
// nonzero Doubt with the recipient, and it comes back as previous on the next
// attempt.
//
// The message bounces in three cases:
//
//  1. The result is missing (a confirmed rejection), and the replicated state
//     has no record of the server accepting the recipient (wasAccepted). If the
//     server's cache may be outdated, only a resubmission fails, since it stays
//     in the Safety Net.
//  2. The server rejects the message but accepts its recipient in a callout,
//     for the second time in a row.
//  3. The server may not support callouts at all, q is inconclusive, there's no
//     sign that its user database is down, and it has been rejecting the
//     message for minRejectionPeriod. This never applies to our own mailbox
//     databases, or to domains with recipient verification enabled
//     (MustVerify).
func (t Transport) evaluateRejection(ctx context.Context, q *query, previous mail.Doubt, isResubmission bool) mail.Doubt {
	first := firstRejectionTime(previous) // not q.firstRejection, since messages can share a query
	switch res := q.wait(ctx); {
	case res == missing && !q.wasAccepted() && (!q.mayBeOutdated || isResubmission):
		// A deleted user still has a record at first, but the state machine
		// drops it after an hour of rejections, and the message then bounces
		// here.
		return mail.Doubt{}
	case res == exists && previous.RecipientExists:
		return mail.Doubt{} // rejected twice, so the user database isn't the cause
	case res == exists:
		// Either the user database has only just recovered, or the server is
		// rejecting the message for another reason. The next attempt will tell.
		// Leaving Since unset restarts minRejectionPeriod.
		return mail.Doubt{RecipientExists: true}
	case res == inconclusive && !q.MustVerify && !t.Verifier.rejectsKnownUsers(&q.Recipient) && time.Since(first) >= minRejectionPeriod:
		return mail.Doubt{}
	}
	return mail.Doubt{Since: mail.At(first)}
}

// describeDoubt returns reply text that tells the administrator why a rejected
// recipient is being retried.
func describeDoubt(doubt mail.Doubt) string {
	if doubt.RecipientExists {
		return "the server rejected the message but now accepts the recipient, will retry"
	}
	since := doubt.Since.Std().Format(time.RFC3339)
	return "the recipient may exist although the server has been rejecting it since " + since + ", will retry"
}
