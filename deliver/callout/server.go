package callout

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// This file keeps what we know about each mailbox server that is asked whether recipients exist.
// It limits the questions, because strangers can cause any number of them. It also records when the
// answers of a server are useless, so that the status can tell the operator what to repair.
//
// A question is a RCPT command without a message. Its result is exists, missing, or unclear. There are two
// kinds of servers (Recipient.MustAnswer). The server of a mailbox database, or of a domain whose recipients
// are verified, must answer, because mail waits until it does. Any other next hop is asked only to confirm
// that it has refused a delivery, and need not support questions at all.

const (
	askingMax = 16               // questions to one server at the same time; Exchange allows 20 connections from a host
	downPause = 10 * time.Second // after a failure, so that clients do not wait for a server that is down

	acceptedMax = 1000 // domains of a server whose last accepted recipient is remembered

	problemAge = 5 * time.Minute // after which a server without clear answers is reported
)

// server limits the questions to one mailbox server, and remembers whether it answers them.
type server struct {
	destination string // mailbox database or next hop

	// protected by Verifier.mu:
	asking      []mail.Client       // the client of each question that is being asked
	answered    chan struct{}       // closed and replaced when a question ends
	failed      time.Time           // last failure; zero if the server has answered since
	unclear     time.Time           // first of the present series of unclear answers; zero: there is no such series
	lastUnclear time.Time           // latest answer of that series
	problem     string              // reason of the last unclear answer
	faults      map[string]fault    // the key is the domain
	accepted    map[string]accepted // the last recipient that the server has accepted, by domain
}

// accepted is a recipient that a server has accepted.
type accepted struct {
	address string
	at      time.Time
}

// fault means that a server gives the same answer for all recipients of a domain.
type fault struct {
	answer result    // exists: it accepts invented recipients; missing: it refuses those that it has accepted before
	seen   time.Time // when the server last did so; the fault expires an hour later (existsAge)
}

// findServer returns the server of a recipient. The caller holds mu.
func (v *Verifier) findServer(r *Recipient) *server {
	s := v.servers[r.Server]
	if s == nil {
		s = &server{
			destination: r.Destination,
			answered:    make(chan struct{}),
			faults:      map[string]fault{},
			accepted:    map[string]accepted{},
		}
		v.servers[r.Server] = s
	}
	return s
}

// hasJustFailed reports whether the server must not be asked now.
func (s *server) hasJustFailed() bool { return time.Since(s.failed) < downPause }

// takePlace begins a question of a client, unless the client has as many open questions as there are free places. So
// a client whose recipients the server refuses slowly waits for its own questions, and leaves room for other clients.
// The caller holds mu.
func (s *server) takePlace(client mail.Client) bool {
	own := 0
	for _, c := range s.asking {
		if c == client {
			own++
		}
	}
	if own >= askingMax-len(s.asking) {
		return false
	}
	s.asking = append(s.asking, client)
	return true
}

// leavePlace ends a question of a client. The caller holds mu.
func (s *server) leavePlace(client mail.Client) {
	i := slices.Index(s.asking, client)
	s.asking = slices.Delete(s.asking, i, i+1)
	close(s.answered)
	s.answered = make(chan struct{})
}

// record notes whether the server has answered a question, and keeps the reason of an unclear answer for
// Problems. err is that of Config.Ask: the server has not replied to RCPT at all.
func (s *server) record(q *question, err error) {
	s.failed = time.Time{}
	if err != nil {
		s.failed = q.at
	}

	if q.result != unclear || q.isConfirmed || !q.MustAnswer {
		// Nothing to report: the answer is clear, or no mail depends on a clear answer of this server.
		s.unclear, s.problem = time.Time{}, ""
		return
	}

	if s.unclear.IsZero() {
		s.unclear = q.at
	}
	s.lastUnclear = q.at

	s.problem = fmt.Sprintf("it replied %d %s to RCPT", q.reply.Code, q.reply.Enhanced) // its text may contain addresses
	if interpret(q.reply) == missing {
		// The reply is a refusal, but askServer has not believed it.
		s.problem += " and has not accepted any other recipient, even postmaster"
	}
	if err != nil {
		s.problem = err.Error()
	}
}

// recordAccepted records that the server of a recipient has accepted mail for it.
func (v *Verifier) recordAccepted(r Recipient) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.findServer(&r).setAccepted(r.Address)
}

// setAccepted records that a server has accepted a recipient. The caller holds mu.
func (s *server) setAccepted(address string) {
	domain := domainOf(address)
	if _, known := s.accepted[domain]; !known && len(s.accepted) == acceptedMax {
		for other := range s.accepted {
			delete(s.accepted, other)
			break
		}
	}
	s.accepted[domain] = accepted{address: address, at: time.Now()}
	// The server has its users again. A fault of accepting everybody is not disproved by this.
	s.endFault(domain, missing)
}

// refusesOnlyQuestions recognizes a next hop that refuses every question, probably for its null reverse-path,
// although it accepts real mail. Such a server looks as if it had lost its users, but must not get that fault.
//
// q was asked because the next hop refused a message, for the first time at q.firstRefusal. The evidence is
// that the next hop has accepted another recipient of the same domain since then. A server that must answer
// questions does not get this excuse. The caller holds mu.
func (s *server) refusesOnlyQuestions(q *question) bool {
	return !q.MustAnswer && s.accepted[domainOf(q.Address)].at.After(q.firstRefusal)
}

// setFault records that a server gives the same answer for all recipients of a domain. The caller holds mu.
func (s *server) setFault(domain string, answer result) {
	s.faults[domain] = fault{answer: answer, seen: time.Now()}
}

// endFault records that a server does not, or no longer, give this answer for all recipients of a domain.
// The caller holds mu.
func (s *server) endFault(domain string, answer result) {
	if s.faults[domain].answer == answer {
		delete(s.faults, domain)
	}
}

func (f fault) is(answer result) bool { return f.answer == answer && time.Since(f.seen) < existsAge }

// Problems describes the servers that give the same answer for all recipients of a domain, and those that
// do not say whether recipients exist.
func (v *Verifier) Problems() (list []string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, addr := range slices.Sorted(maps.Keys(v.servers)) {
		s := v.servers[addr]
		if domains := s.describeDomains(exists); domains != "" {
			list = append(list, fmt.Sprintf("the server for %s (%s) accepts every address in %s, "+
				"so mail to nonexistent users causes bounces; configure it to reject unknown recipients at RCPT",
				s.destination, addr, domains))
		}

		staysUnclear := !s.unclear.IsZero() && s.lastUnclear.Sub(s.unclear) >= problemAge
		if domains := s.describeDomains(missing); domains != "" {
			list = append(list, fmt.Sprintf("the server for %s (%s) is rejecting previously accepted recipients in %s, "+
				"so their mail is deferred; check its user database",
				s.destination, addr, domains))
		} else if staysUnclear && time.Since(s.lastUnclear) < existsAge {
			list = append(list, fmt.Sprintf("recipient verification with the server for %s (%s) has been inconclusive for %s, "+
				"so mail for new recipients is deferred: %s",
				s.destination, addr, mail.FormatDuration(time.Since(s.unclear).Truncate(time.Second)), s.problem))
		}
	}
	return list
}

// describeDomains lists the domains in which the server gives this answer for all recipients. It returns ""
// if there are none.
func (s *server) describeDomains(answer result) string {
	var domains []string
	for _, d := range slices.Sorted(maps.Keys(s.faults)) {
		if s.faults[d].is(answer) {
			domains = append(domains, d)
		}
	}
	if len(domains) > 3 {
		return fmt.Sprintf("%s and %d other domains", domains[0], len(domains)-1)
	}
	return strings.Join(domains, ", ")
}

// hasLostUsers reports whether the server of a recipient refused known recipients of its domain last time.
func (v *Verifier) hasLostUsers(r *Recipient) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.findServer(r).faults[domainOf(r.Address)].is(missing)
}
