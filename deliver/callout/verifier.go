// Package callout verifies recipients that aren't listed in the directory by
// querying their mailbox server, like Postfix's address verification. A callout
// is an SMTP or LMTP transaction that stops after RCPT. It lets us reject mail
// for unknown recipients up front, rather than accepting it and then bouncing
// it to a sender that may be forged.
//
// [Verifier] performs callouts for incoming mail and caches the results; start
// reading at [Verifier.Verify]. [Transport] uses a Verifier to double-check
// rejections during delivery.
//
// A query's result is exists, missing or inconclusive. A server whose user
// database is down rejects everyone, so a rejection only counts once it's
// "confirmed": the server must accept another recipient, the "control", and
// then reject the first one again. If a server gives the same result for
// everyone in a domain, we record an "anomaly" and warn the administrator.
//
// Recipients that exist are "shared", that is, stored in the replicated state
// for all members, and are then said to be "known". The state machine decides
// when to drop one that its server has started rejecting. Other results are
// only cached on this member, usually for minutes, because untrusted clients
// can make up any number of recipients. The package only accesses the
// replicated state through the callbacks in [Config].
//
// Each query is charged to the mail.Client that caused it, so that no one
// client can use up a server's limit. The zero Client stands for the cluster
// itself.
package callout

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Config holds a Verifier's dependencies.
type Config struct {
	// SendRcpt performs a callout and returns the server's reply to RCPT. It
	// returns an error if there was no such reply.
	SendRcpt func(ctx context.Context, server directory.Addr, recipient string) (mail.Reply, error)
	// Lookup returns the Recipient to verify for an address. It returns false
	// if the directory alone determines whether the address exists.
	Lookup func(mail.Address) (Recipient, bool)
	// ControlRecipients returns up to n other recipients that r's server has
	// accepted, from the same domain if there are any. We query them after a
	// rejection, to check that the server isn't rejecting everyone.
	ControlRecipients func(r Recipient, n int) []mail.Address
	// RecentRecipients, if not nil, returns the recipients of any member's
	// latest deliveries to a database.
	RecentRecipients func(database string) []mail.Address
	// Share stores verifications in the replicated state.
	Share  func(context.Context, []Verification) error
	Go     func(func()) // starts a goroutine that the member waits for on shutdown
	Logger hclog.Logger
}

// Recipient is an address to verify, along with the server to query.
type Recipient struct {
	Address     string              // as sent to the server
	Server      directory.Addr      // such as lmtp://host:24; empty if there is none
	Destination string              // mailbox database or next hop
	Record      directory.Recipient // from the replicated state; zero if there is none
	// MustVerify is set if mail is deferred until the server gives a conclusive
	// reply. That's the case for our own mailbox databases, and for "verified
	// domains", which have recipient verification enabled. It's only false when
	// [Transport] double-checks a rejection by any other next hop, which may
	// not support callouts at all.
	MustVerify bool

	firstRejection time.Time // set by Transport: when the server first rejected the message being delivered
	requested      string    // set by lookup: Address before it was replaced with the one in Record
}

// wasAccepted reports whether r is known: the replicated state has a time since
// which its server has accepted it.
func (r *Recipient) wasAccepted() bool { return r.Record.Since != 0 }

// isStandIn reports whether r is a made-up subaddress that lookup returned in
// place of the requested one.
func (r *Recipient) isStandIn() bool { return !strings.EqualFold(r.Address, r.requested) }

// Verification is a callout result to be shared with all members.
type Verification struct {
	Address   string
	Rejection string // the server's reply, or empty if the recipient exists
}

const (
	// clientTimeout is how long an SMTP client is kept waiting for a result.
	clientTimeout  = 2 * time.Second
	queryTimeout   = 30 * time.Second // a query keeps running after clientTimeout
	controlTimeout = 10 * time.Second // for checkServer

	existsTTL       = time.Hour        // cache TTL for accepted recipients
	missingTTL      = 5 * time.Minute  // cache TTL for rejected recipients
	inconclusiveTTL = 30 * time.Second // cache TTL for inconclusive replies

	shareInterval   = 5 * time.Second // at most one log entry per interval
	maxShareBatch   = 500             // verifications per log entry
	reshareInterval = 24 * time.Hour  // share an acceptance again after this long, so it doesn't expire
	// maxControlRecipients is the n passed to Config.ControlRecipients.
	maxControlRecipients = 4
	// lastControlTTL is how long a domain's last accepted recipient serves as
	// its control if it has no other.
	lastControlTTL = 24 * time.Hour
	// maxDomainOutage is how long a server may reject everyone in one domain
	// before we conclude that those users were deleted. With the default
	// expiry, mail that was queued at the start has bounced by then anyway.
	maxDomainOutage = 48 * time.Hour
	maxOutageGap    = 12 * time.Hour // after this long without a rejection, an outage counts as a new one
)

// Verifier checks whether recipients exist and caches the results. It's safe
// for concurrent use.
type Verifier struct {
	Config
	ctx context.Context // canceled when the member stops

	mu       sync.Mutex
	queries  map[string]*query          // cache of the latest query (query.go), by address as sent to the server
	servers  map[directory.Addr]*server // each server's health and limit on concurrent queries (server.go), by server address
	unshared map[string]Verification    // waiting to be shared, by directory.RecipientKey
	doubts   doubts
}

// New returns a Verifier whose background work stops when ctx is canceled. The
// caller must also start Run.
func New(ctx context.Context, c Config) *Verifier {
	return &Verifier{
		Config:   c,
		ctx:      ctx,
		queries:  map[string]*query{},
		servers:  map[directory.Addr]*server{},
		unshared: map[string]Verification{},
		doubts:   doubts{},
	}
}

// Verify decides whether to accept mail for a at RCPT. It returns nil to accept
// it, and a *mail.Reply otherwise. It blocks for at most clientTimeout. Any
// query is charged to client.
//
// Known recipients are accepted immediately, even while their server is down.
// The exception is when the server last rejected this recipient, or all
// recipients in its domain. Verify then checks first, but another rejection
// only causes a temporary failure, because the user database may be at fault.
func (v *Verifier) Verify(ctx context.Context, a mail.Address, client mail.Client) error {
	r, ok := v.lookup(a)
	if !ok {
		return nil
	}

	// A known recipient is in doubt if the replicated state records a rejection
	// since its last acceptance, or its server is rejecting the domain's known
	// users. In that case, lower the age up to which a cached result is reused,
	// so that an old acceptance doesn't hide the rejections.
	maxAge := existsTTL
	if r.wasAccepted() {
		if r.Record.RejectedSince == 0 && !v.rejectsKnownUsers(&r) {
			// Refresh a stale result in the background, unless the server is at
			// its limit on concurrent queries.
			v.tryStartQuery(client, r, existsTTL)
			return nil
		}
		maxAge = missingTTL
	}

	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	// q may be a cached query. If the server can't be asked in time, it's an
	// inconclusive one with no reply.
	q := v.startQuery(ctx, client, r, maxAge)
	if r.isStandIn() {
		// The doubt may not apply to the requested address. For example,
		// sales-eu can be a mailbox of its own that outlives sales.
		own := r
		own.Address, own.Record = r.requested, directory.Recipient{Forgotten: r.Record.Forgotten}
		if v.startQuery(ctx, client, own, maxAge).wait(ctx) == exists {
			return nil
		}
	}
	switch q.wait(ctx) {
	case exists:
		return nil
	case missing:
		if r.wasAccepted() || q.mayBeOutdated {
			return reply.RejectedForNow.Reply()
		}
		return reply.NoMailbox.Reply()
	}

	// We don't know whether the recipient exists, so we normally defer the
	// mail. We quote the server's reply unless it's an acceptance or a "no such
	// user", which can only be here because it came too late or couldn't be
	// confirmed.
	//
	// We only reject a new recipient permanently (ServerRejects) if it's
	// confirmed that its mailbox is full or that the server can't handle its
	// address. Other rejections may be aimed at the callout's null reverse-path
	// or our IP address. Confirmation doesn't rule that out, since the control
	// could have been postmaster, which is exempt from most rules.
	const mailboxFull, needsUTF8 = "5.2.2", "5.6.7"
	hasReply := q.isDone() && q.reply.Code != 0
	switch {
	case !hasReply || interpret(q.reply) != inconclusive:
		return reply.NotVerified.Reply()
	case q.rejectionConfirmed && !r.wasAccepted() && (q.reply.Enhanced == mailboxFull || q.reply.Enhanced == needsUTF8):
		return reply.ServerRejects.Reply(q.reply.String())
	}
	return reply.ServerDefers.Reply(q.reply.String())
}

// lookup wraps Config.Lookup. All of a user's subaddresses (user+detail) share
// one record in the replicated state. For a known recipient, lookup substitutes
// the address in that record, so that they share one cached query too.
func (v *Verifier) lookup(a mail.Address) (Recipient, bool) {
	r, ok := v.lookupKey(a)
	if !ok || r.wasAccepted() {
		return r, ok
	}

	// The key only covers "+". With another delimiter, the record is stored
	// under a made-up subaddress. Ignore it if a has been flushed since.
	for _, madeUp := range madeUpSubaddresses(a) {
		shared, ok := v.lookupKey(madeUp)
		if ok && shared.wasAccepted() && shared.Record.Accepted > r.Record.Forgotten {
			shared.requested = r.requested
			return shared, true
		}
	}
	return r, true
}

// lookupKey is like lookup, but only finds the record at a's own
// directory.RecipientKey.
func (v *Verifier) lookupKey(a mail.Address) (Recipient, bool) {
	r, ok := v.Lookup(a)
	r.MustVerify = ok // Lookup only succeeds for addresses that need verification
	r.requested = r.Address
	local, _, _ := strings.Cut(r.Address, "@")
	name, _, _ := strings.Cut(local, "+")
	if !mail.IsASCII(name) && mail.IsASCII(r.Record.Address) {
		// The replicated state's keys are case-folded, so a name containing a
		// character such as the Kelvin sign (U+212A) finds the record for the
		// name with an ASCII "k". The server distinguishes the two, so ignore
		// that record. Keep only Forgotten, which invalidates our cached
		// results when an administrator flushes the recipient.
		r.Record = directory.Recipient{Forgotten: r.Record.Forgotten}
	}
	if r.wasAccepted() {
		r.Address = r.Record.Address
	}
	return r, ok
}

// wait returns q's result, or inconclusive if ctx is done first. The query
// keeps running either way, so the result will be cached for the client's next
// attempt.
func (q *query) wait(ctx context.Context) result {
	select {
	case <-q.done:
	case <-ctx.Done():
	}
	if q.isDone() {
		return q.result
	}
	return inconclusive
}

// Run periodically shares results with the other members and rechecks
// previously accepted recipients that are now being rejected. It returns when
// the context passed to New is canceled.
func (v *Verifier) Run() {
	tick := time.NewTicker(shareInterval)
	defer tick.Stop()
	for {
		select {
		case <-v.ctx.Done():
			return
		case <-tick.C:
			v.sharePending()
			v.recheckRejected()
		}
	}
}

// sharePending shares the next batch of verifications. filterShareable drops
// new recipients whose server also accepts made-up addresses. Those that it
// can't check yet are requeued, as are those that Share fails to store.
func (v *Verifier) sharePending() {
	v.mu.Lock()
	var list []Verification
	for key, verification := range v.unshared {
		if len(list) == maxShareBatch {
			break
		}
		list = append(list, verification)
		delete(v.unshared, key)
	}
	v.mu.Unlock()

	list, later := v.filterShareable(list)
	if len(list) > 0 {
		if err := v.Share(v.ctx, list); err != nil {
			v.Logger.Debug("cannot share recipient verification results, will retry", "recipients", len(list), "error", err)
			later = append(later, list...)
		}
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	for _, verification := range later {
		if _, newer := v.unshared[shareKey(verification)]; !newer {
			v.addUnshared(verification)
		}
	}
}

// addUnshared queues a verification for sharePending. If the queue is full, the
// verification is dropped, and the server will be queried again later. v.mu
// must be held.
func (v *Verifier) addUnshared(verification Verification) {
	if len(v.unshared) < maxCacheSize {
		v.unshared[shareKey(verification)] = verification
	}
}

func shareKey(verification Verification) string {
	parsed, err := mail.ParseAddress(verification.Address)
	if err != nil {
		return verification.Address
	}
	return directory.RecipientKey(parsed)
}

// recheckRejected repeats the finished queries in which a known recipient was
// rejected, so the state machine can tell whether the rejections persist. It
// also evicts queries that are well past existsTTL, the longest that any result
// is reused.
func (v *Verifier) recheckRejected() {
	v.mu.Lock()
	var due []string
	for key, q := range v.queries {
		if q.contradictsRecord() && time.Since(q.finishedAt) >= missingTTL {
			due = append(due, q.Address)
		} else if q.isDone() && time.Since(q.finishedAt) > 2*existsTTL {
			delete(v.queries, key)
		}
	}
	v.mu.Unlock()

	ctx, cancel := context.WithTimeout(v.ctx, clientTimeout) // limits the wait to start queries; the rest are retried next time
	defer cancel()
	for _, address := range due {
		a, err := mail.ParseAddress(address)
		if err != nil {
			continue
		}
		if r, ok := v.lookup(a); ok && r.wasAccepted() {
			v.startQuery(ctx, mail.Client{} /* client */, r, missingTTL)
		} else { // no longer known, or now listed in the directory
			v.mu.Lock()
			delete(v.queries, address)
			v.mu.Unlock()
		}
	}
}
