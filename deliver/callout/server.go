package callout

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// This file tracks per-server state. It limits concurrent queries, because
// untrusted clients can trigger any number of them. It also detects servers
// whose replies are useless, so that the status can tell the administrator what
// to fix.

const (
	maxConcurrentQueries = 16               // per server; Exchange allows 20 connections per host
	downBackoff          = 10 * time.Second // skip queries this long after a failure, so clients don't wait

	maxAcceptedDomains = 1000 // per server; limits the size of server.accepted

	problemThreshold = 5 * time.Minute // how long results must be inconclusive before we report it
)

// server holds the concurrency limit and health of one mailbox server or next hop.
type server struct {
	destination string // name of the mailbox database or next hop, for messages

	// The remaining fields are guarded by Verifier.mu.
	active            []mail.Client       // the client behind each running query
	slotFreed         chan struct{}       // closed and replaced whenever a query finishes
	failedAt          time.Time           // when a query and its control last got no reply; zero if the server has replied since
	inconclusiveSince time.Time           // start of the current run of inconclusive results, or zero
	lastInconclusive  time.Time           // latest result in that run
	problem           string              // reason for the latest inconclusive result
	anomalies         map[string]anomaly  // by domain
	accepted          map[string]accepted // most recently accepted recipient, by domain; used as a control
	outages           map[string]outage   // by domain
}

// outage is a run of rejections in one domain that no control has confirmed.
type outage struct{ first, last time.Time }

// accepted records when a server accepted a recipient.
type accepted struct {
	address string
	at      time.Time
}

// anomaly records that a server gives the same result for every recipient in a
// domain. The result is either exists, if it accepts made-up recipients, or
// missing, if it rejects known ones.
type anomaly struct {
	res  result
	seen time.Time // last occurrence; the anomaly expires after existsTTL (an hour)
}

// ensureServer returns the state for r's server, creating it if necessary. v.mu
// must be held.
func (v *Verifier) ensureServer(r *Recipient) *server {
	s := v.servers[r.Server]
	if s == nil {
		s = &server{
			destination: r.Destination,
			slotFreed:   make(chan struct{}),
			anomalies:   map[string]anomaly{},
			accepted:    map[string]accepted{},
			outages:     map[string]outage{},
		}
		v.servers[r.Server] = s
	}
	return s
}

// inBackoff reports whether the server failed too recently to be queried again.
func (s *server) inBackoff() bool { return time.Since(s.failedAt) < downBackoff }

// acquireSlot reserves a query slot for client and reports whether it
// succeeded. A client only gets a slot if it holds fewer than are free, so no
// client can take more than half of them. A client that triggers many slow
// queries thus waits for its own to finish, leaving slots for the others.
// Verifier.mu must be held.
func (s *server) acquireSlot(client mail.Client) bool {
	own := 0
	for _, c := range s.active {
		if c == client {
			own++
		}
	}
	if own >= maxConcurrentQueries-len(s.active) {
		return false
	}
	s.active = append(s.active, client)
	return true
}

// releaseSlot releases one of client's slots and wakes any waiters. Verifier.mu
// must be held.
func (s *server) releaseSlot(client mail.Client) {
	i := slices.Index(s.active, client)
	s.active = slices.Delete(s.active, i, i+1)
	close(s.slotFreed)
	s.slotFreed = make(chan struct{})
}

// recordHealth updates the server's health after q completes, and saves the
// reason for an inconclusive result for Problems. err is the error from
// Config.SendRcpt, which means that the server didn't reply to RCPT at all.
// Verifier.mu must be held.
func (s *server) recordHealth(q *query, err error) {
	if q.result != inconclusive || q.rejectionConfirmed || !q.MustVerify {
		// There's nothing to report if the result was conclusive or no mail
		// depends on it. A confirmed rejection can still be inconclusive, for
		// example if it says that the mailbox is full. But the server accepted
		// the control recipient, so it's working.
		s.inconclusiveSince, s.problem = time.Time{}, ""
		return
	}

	if s.inconclusiveSince.IsZero() {
		s.inconclusiveSince = q.finishedAt
	}
	s.lastInconclusive = q.finishedAt

	s.problem = fmt.Sprintf("it replied %d %s to RCPT", q.reply.Code, q.reply.Enhanced) // omit the text, which may contain addresses
	if interpret(q.reply) == missing {
		// On its face, the reply says that the recipient doesn't exist, so it's
		// only inconclusive because we couldn't confirm it.
		s.problem += " and has not accepted any other recipient, even postmaster"
	}
	if err != nil {
		s.problem = err.Error()
	}
}

// recordAccepted records that r's server has accepted mail for r.
func (v *Verifier) recordAccepted(r Recipient) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.ensureServer(&r).setAccepted(r.Address)
	if r.MustVerify {
		v.doubts.recordDelivery(r.Address)
	}
}

// setAccepted records address as the most recently accepted recipient in its
// domain. Verifier.mu must be held.
func (s *server) setAccepted(address string) {
	if isPostmaster(address) {
		return // says nothing about the user database; see queryControls
	}

	domain := domainOf(address)
	if _, known := s.accepted[domain]; !known && len(s.accepted) == maxAcceptedDomains {
		for other := range s.accepted {
			delete(s.accepted, other)
			break
		}
	}
	s.accepted[domain] = accepted{address: address, at: time.Now()}
	// The user database is evidently working. The server might still be
	// accepting every address, so leave that anomaly in place.
	s.clearAnomaly(domain, missing)
	delete(s.outages, domain)
}

// trackOutage records that s has rejected q's recipient, with the given result
// for its controls. Users who were deleted together are each other's controls,
// so after maxDomainOutage, it returns the latest recipient that s accepted in
// another domain, to be tried as well. Otherwise, it returns "".
func (v *Verifier) trackOutage(q *query, s *server, control result) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	domain, now := domainOf(q.Address), time.Now()
	if control == exists {
		delete(s.outages, domain)
		return ""
	}

	first := s.outages[domain].first
	if now.Sub(s.outages[domain].last) > maxOutageGap {
		first = now
	}
	s.outages[domain] = outage{first: first, last: now}
	if now.Sub(first) < maxDomainOutage {
		return ""
	}

	var latest accepted
	for other, a := range s.accepted {
		if other != domain && a.at.After(latest.at) {
			latest = a
		}
	}
	return latest.address
}

// rejectsOnlyCallouts reports whether s still accepts real mail, given that it
// has just rejected the callouts for q's recipient and for other recipients
// known to exist. Some next hops do this, probably because callouts use the
// null reverse-path. They would otherwise be mistaken for servers whose user
// database is down.
//
// Servers that are required to support callouts (q.MustVerify) never qualify.
// For any other server, q was prompted by a rejected delivery, and the evidence
// is that s has accepted a recipient in the same domain since it first rejected
// that message. Verifier.mu must be held.
func (s *server) rejectsOnlyCallouts(q *query) bool {
	return !q.MustVerify && s.accepted[domainOf(q.Address)].at.After(q.firstRejection)
}

// setAnomaly records that the server returns res for every recipient in domain.
// Verifier.mu must be held.
func (s *server) setAnomaly(domain string, res result) {
	s.anomalies[domain] = anomaly{res: res, seen: time.Now()}
}

// clearAnomaly records that the server doesn't return res for every recipient
// in domain. Verifier.mu must be held.
func (s *server) clearAnomaly(domain string, res result) {
	if s.anomalies[domain].res == res {
		delete(s.anomalies, domain)
	}
}

// is reports whether the anomaly has the result res and hasn't expired. It's
// false for the zero anomaly.
func (a anomaly) is(res result) bool { return a.res == res && time.Since(a.seen) < existsTTL }

// Problems returns a message for administrators about each server that accepts
// every address in a domain, rejects previously accepted recipients, or keeps
// giving inconclusive replies. A problem is dropped once it hasn't been seen
// for existsTTL.
func (v *Verifier) Problems() (list []mail.MemberProblem) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, addr := range slices.Sorted(maps.Keys(v.servers)) {
		s := v.servers[addr]
		if domains := s.describeDomains(exists); domains != "" {
			list = append(list, mail.Problemf("accepts-every-address", addr.String(),
				"the server for %s (%s) accepts every address in %s, "+
					"so mail to nonexistent users causes bounces; configure it to reject unknown recipients at RCPT",
				s.destination, addr, domains))
		}

		persistent := !s.inconclusiveSince.IsZero() && s.lastInconclusive.Sub(s.inconclusiveSince) >= problemThreshold
		if domains := s.describeDomains(missing); domains != "" {
			list = append(list, mail.Problemf("rejects-known-recipients", addr.String(),
				"the server for %s (%s) is rejecting previously accepted recipients in %s, "+
					"so their mail is deferred; check its user database, "+
					"or if you deleted those users, run: mailraft directory flush-cache ADDRESS...",
				s.destination, addr, domains))
		} else if persistent && time.Since(s.lastInconclusive) < existsTTL {
			list = append(list, mail.Problemf("inconclusive-verification", addr.String(),
				"recipient verification with the server for %s (%s) has been inconclusive for %s, "+
					"so mail for new recipients is deferred: %s",
				s.destination, addr, mail.FormatDuration(time.Since(s.inconclusiveSince).Truncate(time.Second)), s.problem))
		}
	}
	return list
}

// describeDomains returns a summary of the domains in which the server returns
// res for every recipient, or "" if there are none.
func (s *server) describeDomains(res result) string {
	var domains []string
	for _, d := range slices.Sorted(maps.Keys(s.anomalies)) {
		if s.anomalies[d].is(res) {
			domains = append(domains, d)
		}
	}
	if len(domains) > 3 {
		return fmt.Sprintf("%s and %d other domains", domains[0], len(domains)-1)
	}
	return strings.Join(domains, ", ")
}

// rejectsKnownUsers reports whether r's server was last seen rejecting
// previously accepted recipients in r's domain, which suggests that its user
// database is down.
func (v *Verifier) rejectsKnownUsers(r *Recipient) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.ensureServer(r).anomalies[domainOf(r.Address)].is(missing)
}
