package callout

import (
	"context"
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file queries a mailbox server about a single recipient and caches the
// result.

// query is a pending or completed check of one recipient. Concurrent requests
// for the same recipient share a query.
type query struct {
	Recipient
	done chan struct{} // closed once the fields below are set

	result     result     // inconclusive if reply is a rejection that couldn't be confirmed
	reply      mail.Reply // zero if the server didn't reply to RCPT
	finishedAt time.Time
	// rejectionConfirmed is set if the server permanently rejected the
	// recipient twice and accepted a control recipient in between. The result
	// may still be inconclusive, since the rejection could be about something
	// else, such as a full mailbox.
	rejectionConfirmed bool
	wasSlow            bool // took longer than clientTimeout, so any waiting SMTP client was deferred
	mayBeOutdated      bool // the server's cache of users may explain a missing result; see authcache.go
}

// result is what a reply says about whether a recipient exists.
type result int

const (
	inconclusive result = iota // server or user database down, or the reply is about something else
	exists
	missing
)

// maxCacheSize limits the number of verifications waiting to be shared. It's
// also a soft limit on cached queries (see evictIfFull).
const maxCacheSize = 10_000

// interpret returns what r says about the recipient. Only replies 550 to 554
// can mean that it's missing, and only if they aren't about something else.
func interpret(r mail.Reply) result {
	switch {
	case r.Code/100 == 2:
		return exists
	case r.Code < 550 || r.Code > 554:
		return inconclusive
	case r.Code == 552 && r.Enhanced == "": // exceeded storage allocation (RFC 5321 §4.2.2)
		return inconclusive
	case deliver.IsUnrelatedToRecipient(r):
		return inconclusive
	}
	return missing
}

func (q *query) isDone() bool {
	select {
	case <-q.done:
		return true
	default:
		return false
	}
}

// contradictsRecord reports whether the server rejected a recipient that the
// replicated state records as accepted.
func (q *query) contradictsRecord() bool {
	return q.isDone() && interpret(q.reply) == missing && q.wasAccepted()
}

// isFresh reports whether q's result can be reused for r. The result must be
// younger than both maxAge and its TTL, must come from r's current server, and
// must not have been flushed by an administrator.
func (q *query) isFresh(r *Recipient, maxAge time.Duration) bool {
	ttl := map[result]time.Duration{exists: existsTTL, missing: missingTTL, inconclusive: inconclusiveTTL}[q.result]
	switch {
	case q.reply.Code == 0: // no reply; expire when the server is due to be tried again
		ttl = downBackoff
	case q.rejectionConfirmed && q.wasSlow: // we had already replied 450, so keep the rejection for the client's retry
		ttl = existsTTL
	}
	stillApplies := q.Server == r.Server && q.Record.Forgotten == r.Record.Forgotten
	return stillApplies && time.Since(q.finishedAt) < min(ttl, maxAge)
}

// startQuery returns a query for r without waiting for its result. It reuses
// the last query if that's still pending or is fresh enough for maxAge, and
// starts a new one otherwise. If the server recently failed to reply, it
// returns an inconclusive query instead of starting one.
//
// Each server has a limited number of query slots, and startQuery blocks until
// one is available to client. If ctx is done first, it returns an inconclusive
// query, which isn't cached and so doesn't affect other clients.
func (v *Verifier) startQuery(ctx context.Context, client mail.Client, r Recipient, maxAge time.Duration) *query {
	for {
		q, slotFreed := v.tryStartQuery(client, r, maxAge)
		if q != nil {
			return q
		}
		select {
		case <-slotFreed:
		case <-ctx.Done():
			return newInconclusiveQuery(r)
		}
	}
}

// tryStartQuery is like startQuery, but doesn't wait for a slot (see
// acquireSlot). If none is available, it returns a nil query and a channel
// that's closed when it's worth trying again.
func (v *Verifier) tryStartQuery(client mail.Client, r Recipient, maxAge time.Duration) (q *query, slotFreed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	last := v.queries[r.Address]
	s := v.ensureServer(&r)
	switch {
	case last != nil && (!last.isDone() || last.isFresh(&r, maxAge)):
		return last, nil
	case s.inBackoff():
		return newInconclusiveQuery(r), nil
	case !s.acquireSlot(client):
		return nil, s.slotFreed
	}
	q = &query{Recipient: r, done: make(chan struct{})}
	v.evictIfFull()
	v.queries[r.Address] = q
	v.Go(func() { v.runQuery(q, s, client) })
	return q, nil
}

func newInconclusiveQuery(r Recipient) *query {
	q := &query{Recipient: r, done: make(chan struct{})}
	close(q.done)
	return q
}

// LastReply returns the most recent reply that this member received for a, and
// when it arrived. The time is zero if no completed query is cached.
func (v *Verifier) LastReply(a mail.Address) (text string, at mail.Time) {
	// Queries are cached under the address sent to the server, which may differ from a.
	r, _ := v.lookup(a)
	v.mu.Lock()
	defer v.mu.Unlock()
	q := v.queries[r.Address]
	switch {
	case q == nil || !q.isDone():
		return "", 0
	case q.reply.Code == 0:
		return "no reply from the server", mail.At(q.finishedAt)
	}
	return q.reply.String(), mail.At(q.finishedAt)
}

func isPostmaster(address string) bool {
	return strings.HasPrefix(strings.ToLower(address), "postmaster@")
}

func postmasterOf(address string) mail.Address {
	return mail.Address{Local: "postmaster", Domain: domainOf(address)}
}

func domainOf(address string) string {
	return directory.DomainKey(address[strings.LastIndexByte(address, '@')+1:])
}

// evictIfFull evicts an arbitrary completed query if the cache is full.
// Rejections of previously accepted recipients are kept, even if that overfills
// the cache, because recheckRejected repeats those queries to see whether the
// rejection persists. v.mu must be held.
func (v *Verifier) evictIfFull() {
	if len(v.queries) < maxCacheSize {
		return
	}
	for key, q := range v.queries {
		if q.isDone() && !q.contradictsRecord() {
			delete(v.queries, key)
			return
		}
	}
}

// runQuery performs q, records the result and releases client's slot. If the
// server replies neither for q's recipient nor for another, it starts the
// server's backoff.
//
// A rejection makes us reject or bounce mail, but a server whose user database
// is down rejects everyone. We therefore only trust a rejection if the server
// then accepts another recipient, the "control", and rejects this one a second
// time. The second query is needed because the user database may have come back
// in between.
func (v *Verifier) runQuery(q *query, s *server, client mail.Client) {
	ctx, cancel := context.WithTimeout(v.ctx, queryTimeout)
	defer cancel()

	start := time.Now()
	control := inconclusive // result for the control recipients
	answer, res, err := v.queryOnce(ctx, q.Server, q.Address)
	// Confirm any 5xx reply, even an inconclusive one, so that a confirmed
	// "mailbox full" can be passed on to the client.
	if answer.Permanent() {
		control = v.queryControls(ctx, q, s)
	}
	if res == missing && q.MustVerify {
		if other := v.trackOutage(q, s, control); other != "" && v.queryControl(ctx, q.Server, other) == exists {
			control = exists
		}
	}
	if control == exists {
		answer, res, err = v.queryOnce(ctx, q.Server, q.Address)
	}

	isUp, acceptsOthers := true, false
	if err != nil {
		isUp, acceptsOthers = v.checkServer(q, s)
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	q.reply, q.finishedAt = answer, time.Now()
	q.rejectionConfirmed = control == exists && answer.Permanent()
	q.wasSlow = q.finishedAt.Sub(start) > clientTimeout
	// Always trust an acceptance, but only trust a rejection if a control was accepted.
	if res == exists || control == exists {
		q.result = res
	}
	if res == missing && q.MustVerify {
		q.mayBeOutdated = v.doubts.recordRejection(&q.Recipient, control == missing)
	}
	close(q.done)
	s.releaseSlot(client)

	s.failedAt = time.Time{}
	if !isUp {
		s.failedAt = q.finishedAt
	}
	if !acceptsOthers {
		s.recordHealth(q, err)
	}

	// A server that rejects the controls too probably has its user database
	// down, so record an anomaly for the domain. setAccepted clears it once the
	// server accepts a recipient there. The exception is a next hop that
	// rejects all callouts but still accepts real mail, unless it's required to
	// support them (MustVerify).
	switch domain := domainOf(q.Address); {
	case res == exists:
		s.setAccepted(q.Address)
	case control == missing && !s.rejectsOnlyCallouts(q):
		s.setAnomaly(domain, missing)
	case control == exists: // rejects this recipient but accepts others
		delete(s.anomalies, domain)
	}

	v.shareIfNew(q)
	if err != nil && v.ctx.Err() == nil {
		v.Logger.Debug("cannot verify recipient with the mailbox server", "server", q.Server.String(), "error", err)
	}
}

// queryControls checks whether a server that just rejected q's recipient still
// accepts recipients that it accepted before. It returns exists if one is
// accepted, and missing if all are rejected, for example because the user
// database is down. It returns inconclusive if it can't tell.
//
// If there are no known recipients, it falls back to postmaster, which every
// domain must have (RFC 5321 §4.5.1). That's weaker evidence in both
// directions:
//
//   - Many domains have no postmaster, so a rejection is inconclusive.
//   - Many servers accept postmaster without consulting their user database. We
//     therefore skip the fallback if q's recipient is the last one that the
//     server accepted in its domain, within existsTTL, rather than risk
//     confirming the rejection of a valid user.
func (v *Verifier) queryControls(ctx context.Context, q *query, s *server) result {
	controls, wasLastAccepted := v.chooseControls(q, s)
	ifNoneAccepted := missing
	if len(controls) == 0 {
		if wasLastAccepted {
			return inconclusive
		}
		controls = []mail.Address{postmasterOf(q.Address)}
		ifNoneAccepted = inconclusive
	}

	for _, a := range controls {
		switch res := v.queryControl(ctx, q.Server, a.String()); {
		case res == exists:
			return exists
		case ctx.Err() != nil:
			return inconclusive
		case res == inconclusive: // its account may be broken, so try the others
			ifNoneAccepted = inconclusive
		}
	}
	if ifNoneAccepted == missing && q.MustVerify {
		v.recordOutage(controls)
	}
	return ifNoneAccepted
}

// queryControl queries one control. A full mailbox counts as existing, because
// the server has found it in the user database.
func (v *Verifier) queryControl(ctx context.Context, server directory.Addr, address string) result {
	r, res, _ := v.queryOnce(ctx, server, address)
	if strings.HasSuffix(r.Enhanced, ".2.2") || r.Code == 552 && r.Enhanced == "" {
		return exists
	}
	return res
}

// chooseControls returns other recipients that q's server has accepted, except
// for postmasters. It also reports whether q's own recipient is the last one
// that the server accepted in its domain, within existsTTL.
//
// Each domain may have a user database of its own, so recipients in other
// domains are only returned if we know of none in q's.
func (v *Verifier) chooseControls(q *query, s *server) (controls []mail.Address, wasLastAccepted bool) {
	domain := domainOf(q.Address)
	var own, others []mail.Address
	for _, a := range v.ControlRecipients(q.Recipient, maxControlRecipients) {
		switch {
		case isPostmaster(a.String()):
		case directory.DomainKey(a.Domain) == domain:
			own = append(own, a)
		default:
			others = append(others, a)
		}
	}

	v.mu.Lock()
	last := s.accepted[domain]
	v.mu.Unlock()

	// Start with the most recently accepted recipient, unless it's the one
	// being checked. Older controls are less reliable, because accounts are
	// often deleted in bulk, as when a class of students graduates.
	age := time.Since(last.at)
	isUsable := age < existsTTL || len(own) == 0 && age < lastControlTTL
	if a, err := mail.ParseAddress(last.address); err == nil && isUsable && last.address != q.Address {
		own = slices.Insert(own, 0, a)
	}

	if len(own) > 0 {
		return own, false
	}
	return others, last.address == q.Address && age < existsTTL
}

// checkServer queries another recipient after the server didn't reply for q's.
// Dovecot can crash or hang on one broken account, which must not suspend the
// callouts for everyone else. Any reply shows that the server is up, but only
// accepting a real user shows that it's working.
func (v *Verifier) checkServer(q *query, s *server) (isUp, acceptsOthers bool) {
	ctx, cancel := context.WithTimeout(v.ctx, controlTimeout) // q may have used up its own time
	defer cancel()

	controls, _ := v.chooseControls(q, s)
	control := append(controls, postmasterOf(q.Address))[0]
	_, res, err := v.queryOnce(ctx, q.Server, control.String())
	return err == nil, res == exists && len(controls) > 0
}

// shareIfNew queues q's result to be shared if the replicated state needs it.
// v.mu must be held.
//
//   - An acceptance is shared if the state records a rejection, or has no
//     acceptance within reshareInterval.
//   - A rejection is only shared for a previously accepted recipient, because
//     untrusted clients can make up any number of others.
func (v *Verifier) shareIfNew(q *query) {
	switch {
	case q.result == exists && (q.Record.RejectedSince != 0 || mail.At(q.finishedAt).Sub(q.Record.Accepted) > reshareInterval):
		v.addUnshared(Verification{Address: q.Address})
	case q.result == missing && q.wasAccepted():
		v.addUnshared(Verification{Address: q.Address, Rejection: q.reply.String()})
	}
}
