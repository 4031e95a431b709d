package callout

import (
	"context"
	"slices"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file asks a mailbox server whether one recipient exists, and caches the answer. A refusal
// makes us reject or return mail, and a server whose user database is down refuses everybody. So a
// refusal counts only if the server accepts another recipient at the same time, see askServer.
//
// Answers are kept in two places. Each member caches its own questions. In addition, the replicated state
// remembers for all members the recipients that a server has ever accepted (Recipient.Known, wasAccepted).

// question asks for one recipient. All clients that name the recipient meanwhile wait for it.
type question struct {
	Recipient
	done chan struct{} // closed when the fields below are set

	result result     // what we believe; unclear if reply is a refusal that could not be confirmed
	reply  mail.Reply // the server has sent it; zero means that it has not replied to RCPT
	at     time.Time
	// isConfirmed means that the server has refused the recipient twice, for any reason, and accepted another one in between.
	isConfirmed bool
	wasSlow     bool // the answer has taken longer than a client waits
}

// result is the meaning of an answer about a recipient.
type result int

const (
	unclear result = iota // the server is down, has lost its users, or its reply is not about the recipient
	exists
	missing
)

// questionsMax limits the number of remembered answers.
const questionsMax = 10_000

// otherReasons are the statuses, without their class, that do not say whether a recipient exists (RFC 3463): the
// sender, a full mailbox, the size, the mail system, the protocol, the content, and security or policy.
var otherReasons = []string{"1.7", "1.8", "2.2", "2.3", "3.", "5.", "6.", "7."}

// interpret returns what a reply says about the recipient. Permanent replies about something else are unclear.
func interpret(r mail.Reply) result {
	_, status, _ := strings.Cut(r.Enhanced, ".")
	switch {
	case r.Code/100 == 2:
		return exists
	case r.Code < 550 || r.Code > 554:
		return unclear
	case r.Code == 552 && status == "": // exceeded storage allocation (RFC 5321 §4.2.2)
		return unclear
	case slices.ContainsFunc(otherReasons, func(reason string) bool { return strings.HasPrefix(status, reason) }):
		return unclear
	}
	return missing
}

func (q *question) isDone() bool {
	select {
	case <-q.done:
		return true
	default:
		return false
	}
}

// isDoubtful reports whether a recipient is refused that was accepted before.
func (q *question) isDoubtful() bool {
	return q.isDone() && interpret(q.reply) == missing && q.wasAccepted()
}

// isFresh reports whether the answer can be used for r instead of asking again. It must be younger than
// maxAge and than the limit for its kind, it must be from the present server of r, and no operator may
// have discarded it since.
func (q *question) isFresh(r *Recipient, maxAge time.Duration) bool {
	age := map[result]time.Duration{exists: existsAge, missing: missingAge, unclear: unclearAge}[q.result]
	switch {
	case q.reply.Code == 0: // the server has not replied
		age = downPause
	case q.isConfirmed && q.wasSlow: // the sender has got 450, and its next attempt must find the refusal
		age = existsAge
	}
	// Known.Forgotten is the time at which an operator last discarded the answers for this recipient.
	stillApplies := q.Server == r.Server && q.Known.Forgotten == r.Known.Forgotten
	return stillApplies && time.Since(q.at) < min(age, maxAge)
}

// ask returns the last question for a recipient if it is not answered yet, or if the answer is not older
// than maxAge. Otherwise it asks again, and returns as soon as the question has begun. If the client gets no place
// for a question before ctx ends, the result is unclear, but only for this client.
func (v *Verifier) ask(ctx context.Context, client mail.Client, r Recipient, maxAge time.Duration) *question {
	for {
		q, answered := v.askIfFree(client, r, maxAge)
		if q != nil {
			return q
		}
		select {
		case <-answered:
		case <-ctx.Done():
			return newUnasked(r)
		}
	}
}

// askIfFree is like ask, but does not wait for a place (see takePlace). If the client gets none, q is nil, and answered
// is closed when the client can try again.
func (v *Verifier) askIfFree(client mail.Client, r Recipient, maxAge time.Duration) (q *question, answered <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	last := v.questions[r.Address]
	s := v.findServer(&r)
	switch {
	case last != nil && (!last.isDone() || last.isFresh(&r, maxAge)):
		return last, nil
	case s.hasJustFailed():
		return newUnasked(r), nil
	case !s.takePlace(client):
		return nil, s.answered
	}
	q = &question{Recipient: r, done: make(chan struct{})}
	v.makeRoom()
	v.questions[r.Address] = q
	v.Go(func() { v.askServer(q, s, client) })
	return q, nil
}

// newUnasked returns a question whose result is unclear without asking.
func newUnasked(r Recipient) *question {
	q := &question{Recipient: r, done: make(chan struct{})}
	close(q.done)
	return q
}

// LastAnswer returns the last answer about a recipient that this member has got, and its time, which is
// zero if there is none.
func (v *Verifier) LastAnswer(a mail.Address) (text string, at mail.Time) {
	r, _ := v.find(a)
	v.mu.Lock()
	defer v.mu.Unlock()
	q := v.questions[r.Address]
	switch {
	case q == nil || !q.isDone():
		return "", 0
	case q.reply.Code == 0:
		return "no reply from the server", mail.At(q.at)
	}
	return q.reply.String(), mail.At(q.at)
}

func domainOf(address string) string {
	return directory.DomainKey(address[strings.LastIndexByte(address, '@')+1:])
}

// makeRoom drops an answer if there are too many. It keeps those about recipients that are refused
// although they were accepted before. The caller holds mu.
func (v *Verifier) makeRoom() {
	if len(v.questions) < questionsMax {
		return
	}
	for key, q := range v.questions {
		if q.isDone() && !q.isDoubtful() {
			delete(v.questions, key)
			return
		}
	}
}

// askServer asks the server and records its answer. A refusal counts only if the server accepts another
// recipient, and then refuses this one again. Otherwise its user database may have been down.
func (v *Verifier) askServer(q *question, s *server, client mail.Client) {
	ctx, cancel := context.WithTimeout(v.ctx, askMax)
	defer cancel()

	begun := time.Now()
	others := unclear // the answer about other recipients of the same server
	r, answer, err := v.askOnce(ctx, q.Server, q.Address)
	if r.Permanent() {
		others = v.askForOthers(ctx, q, s)
	}
	if others == exists {
		r, answer, err = v.askOnce(ctx, q.Server, q.Address)
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	q.reply, q.at = r, time.Now()
	q.isConfirmed = others == exists && r.Permanent()
	q.wasSlow = q.at.Sub(begun) > waitMax
	if answer == exists || others == exists {
		q.result = answer
	}
	close(q.done)
	s.leavePlace(client)
	s.record(q, err)

	switch domain := domainOf(q.Address); {
	case answer == exists:
		s.setAccepted(q.Address)
	case others == missing && !s.refusesOnlyQuestions(q): // it refuses everybody, so it has lost its users
		s.setFault(domain, missing)
	case others == exists: // it refuses one recipient, and accepts another one
		delete(s.faults, domain)
	}

	v.shareNews(q)
	if err != nil && v.ctx.Err() == nil {
		v.Logger.Debug("cannot verify recipient with the mailbox server", "server", q.Server, "error", err)
	}
}

// askForOthers asks for recipients that the server has accepted before, after it has refused another one.
// It returns exists if the server accepts one of them, and missing if it refuses all, for example because
// its user database is down.
//
// It begins with the recipient that the server has accepted last, because older ones may have been removed
// together with the refused one, for example all students of a year.
//
// If no such recipient is known, it asks for postmaster, which must exist in every domain (RFC 5321 §4.5.1).
// It returns unclear if the server refuses that, because many domains have no postmaster nevertheless. Many
// servers accept postmaster without their user database, so it does not ask for postmaster if the server
// has accepted the refused recipient within the last hour.
func (v *Verifier) askForOthers(ctx context.Context, q *question, s *server) result {
	others := v.Others(q.Recipient, othersMax)
	v.mu.Lock()
	last := s.accepted[domainOf(q.Address)]
	v.mu.Unlock()

	// Begin with the recipient that the server has accepted last, unless that is the refused one.
	isRecent := time.Since(last.at) < existsAge
	if isRecent && last.address == q.Address && len(others) == 0 {
		return unclear
	}
	if isRecent && last.address != q.Address {
		if a, err := mail.ParseAddress(last.address); err == nil {
			others = append([]mail.Address{a}, others...)
		}
	}

	ifAllRefused := missing
	if len(others) == 0 {
		others = []mail.Address{{Local: "postmaster", Domain: domainOf(q.Address)}}
		ifAllRefused = unclear
	}

	for _, a := range others {
		if _, answer, _ := v.askOnce(ctx, q.Server, a.String()); answer != missing {
			return answer
		}
	}
	return ifAllRefused
}

// shareNews queues an answer for the replicated state if the state needs it. The caller holds mu.
//
//   - An acceptance is shared if the state has a refusal, or no acceptance within sharedAge.
//   - A refusal is shared only if the recipient was accepted before, because strangers can invent other ones.
func (v *Verifier) shareNews(q *question) {
	switch {
	case q.result == exists && (q.Known.Refused != 0 || mail.At(q.at).Sub(q.Known.Accepted) > sharedAge):
		v.addUnshared(Verification{Address: q.Address})
	case q.result == missing && q.wasAccepted():
		v.addUnshared(Verification{Address: q.Address, Refusal: q.reply.String()})
	}
}
