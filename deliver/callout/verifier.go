// Package callout asks mailbox servers whether recipients exist that the directory does not list, as the address
// verification of Postfix does, and keeps the answers in a cache with a TTL. So mail for an unknown recipient is rejected at
// RCPT, instead of being accepted and then bounced to a sender who may be forged.
//
// A Verifier asks with RCPT when mail for a recipient arrives, and remembers the answer. If a
// recipient exists, the state machine stores this for all members. The state machine also decides when
// such a recipient is forgotten because its server refuses it. All other answers stay on this member,
// and only for minutes, because strangers can invent any number of recipients.
//
// The package does not know the state. It gets recipients with their servers from Config.Find, and
// passes its answers to Config.Share.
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

// Config contains what a Verifier needs from its member.
type Config struct {
	// Ask returns the reply of a server to RCPT, or an error if there was none.
	Ask func(ctx context.Context, server, recipient string) (mail.Reply, error)
	// Find returns a recipient with its server. It returns false if the directory decides alone whether
	// the recipient exists.
	Find func(mail.Address) (Recipient, bool)
	// Others returns up to n other recipients that the same server has accepted, of the same domain if
	// there are any.
	Others func(r Recipient, n int) []mail.Address
	// Share makes answers known to all members.
	Share  func(context.Context, []Verification) error
	Go     func(func()) // starts background work; the member waits for it when it stops
	Logger hclog.Logger
}

// Recipient is a recipient whose mailbox server must be asked.
type Recipient struct {
	Address     string              // as the server gets it
	Server      string              // address of the server, such as lmtp://host:24; empty: there is none
	Destination string              // mailbox database or next hop
	Known       directory.Recipient // what all members remember
	// MustAnswer means that mail waits until the server says clearly whether the recipient exists. It is set for
	// mailbox databases, and for domains whose recipients are verified. Other next hops are asked only after
	// they have refused a delivery, and may not answer questions at all.
	MustAnswer bool

	firstRefusal time.Time // of the message whose refusal caused the question; zero: there is no such message
}

// wasAccepted reports whether the server has accepted the recipient before.
func (r *Recipient) wasAccepted() bool { return r.Known.Since != 0 }

// Verification is what a mailbox server has said about one address. All members must learn it.
type Verification struct {
	Address string
	Refusal string // reply of the server; empty: the recipient exists
}

const (
	// waitMax is how long a client waits for an answer.
	waitMax = 2 * time.Second
	askMax  = 30 * time.Second // for one question, which continues after the client has got its reply

	existsAge  = time.Hour        // for which a positive answer is valid; then it is renewed
	missingAge = 5 * time.Minute  // for which a refusal is valid
	unclearAge = 30 * time.Second // until a server is asked again that has given no clear answer

	shareEvery = 5 * time.Second // at most one log entry
	shareMax   = 500             // answers in one log entry
	sharedAge  = 24 * time.Hour  // after which a positive answer is shared again, so that it does not expire
	othersMax  = 4               // known recipients asked for when a server refuses one, until it accepts one
)

// Verifier asks mailbox servers. It implements the decisions about recipients at RCPT.
type Verifier struct {
	Config
	ctx context.Context // ends when the member stops

	mu        sync.Mutex
	questions map[string]*question    // the last one for each address, spelled as the server was asked
	servers   map[string]*server      // the key is the address of the server
	unshared  map[string]Verification // these answers wait for Share; the key is directory.RecipientKey
}

// New returns a Verifier. ctx ends when the member stops.
func New(ctx context.Context, c Config) *Verifier {
	return &Verifier{
		Config:    c,
		ctx:       ctx,
		questions: map[string]*question{},
		servers:   map[string]*server{},
		unshared:  map[string]Verification{},
	}
}

// Verify returns nil if mail for a recipient can be accepted, and otherwise a *mail.Reply. Known
// recipients are accepted at once, so that mail for them is accepted while their server is down.
//
// A known recipient is checked first only if its server has refused it, or all recipients, the last time. If the
// server refuses it again, the reply is temporary, because the user database may be at fault.
func (v *Verifier) Verify(ctx context.Context, a mail.Address, client mail.Client) error {
	r, ok := v.find(a)
	if !ok {
		return nil
	}

	maxAge := existsAge
	if r.wasAccepted() {
		if r.Known.Refused == 0 && !v.hasLostUsers(&r) {
			v.askIfFree(client, r, existsAge) // renews an old answer in the background
			return nil
		}
		maxAge = missingAge // the last answer was a refusal
	}

	ctx, cancel := context.WithTimeout(ctx, waitMax)
	defer cancel()
	q := v.ask(ctx, client, r, maxAge)
	switch q.wait(ctx) {
	case exists:
		return nil
	case missing:
		if r.wasAccepted() {
			return reply.RefusedForNow.Reply()
		}
		return reply.NoMailbox.Reply()
	}

	// Only a full mailbox is passed on as permanent. Other refusals may be about our null reverse-path or our address,
	// even if the server has accepted postmaster, which is exempt from most rules.
	const mailboxFull = "5.2.2"
	hasReply := q.isDone() && q.reply.Code != 0
	switch {
	case !hasReply || interpret(q.reply) != unclear: // a clear reply gets here only if it is late or not believed
		return reply.NotVerified.Reply()
	case q.isConfirmed && !r.wasAccepted() && q.reply.Enhanced == mailboxFull:
		return reply.ServerRefuses.Reply(q.reply.String())
	}
	return reply.ServerDefers.Reply(q.reply.String())
}

// find returns a recipient whose server must be asked. All addresses user+detail of one user may be
// remembered as one recipient, so the server is asked for the address that is remembered.
func (v *Verifier) find(a mail.Address) (Recipient, bool) {
	r, ok := v.Find(a)
	r.MustAnswer = ok // the recipients of this domain are verified, so their mail depends on an answer
	local, _, _ := strings.Cut(r.Address, "@")
	name, _, _ := strings.Cut(local, "+")
	if !mail.IsASCII(name) && mail.IsASCII(r.Known.Address) {
		// A character such as the Kelvin sign has the same key as an ASCII letter, but the server tells the two apart.
		// So the stored answer for the ASCII address does not apply.
		r.Known = directory.Recipient{Forgotten: r.Known.Forgotten}
	}
	if r.wasAccepted() {
		r.Address = r.Known.Address
	}
	return r, ok
}

// wait returns the answer to a question, or unclear if there is none when ctx ends. The question
// continues, so that the next attempt of the client finds the answer.
func (q *question) wait(ctx context.Context) result {
	select {
	case <-q.done:
	case <-ctx.Done():
	}
	if q.isDone() {
		return q.result
	}
	return unclear
}

// Run shares answers with the other members, and asks again for recipients that are refused although
// they were accepted before. It returns when the member stops.
func (v *Verifier) Run() {
	tick := time.NewTicker(shareEvery)
	defer tick.Stop()
	for {
		select {
		case <-v.ctx.Done():
			return
		case <-tick.C:
			v.shareAnswers()
			v.repeatRefused()
		}
	}
}

// shareAnswers shares the next answers. It keeps those that cannot be shared now for the next time.
func (v *Verifier) shareAnswers() {
	v.mu.Lock()
	var list []Verification
	for key, a := range v.unshared {
		if len(list) == shareMax {
			break
		}
		list = append(list, a)
		delete(v.unshared, key)
	}
	v.mu.Unlock()

	list, later := v.checkAnswers(list)
	if len(list) > 0 {
		if err := v.Share(v.ctx, list); err != nil {
			v.Logger.Debug("cannot share recipient verification results, will retry", "recipients", len(list), "error", err)
			later = append(later, list...)
		}
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	for _, a := range later {
		if _, newer := v.unshared[shareKey(a)]; !newer {
			v.addUnshared(a)
		}
	}
}

// addUnshared queues an answer for shareAnswers. If too many are queued, the answer is dropped, and the
// server will be asked again. The caller holds mu.
func (v *Verifier) addUnshared(a Verification) {
	if len(v.unshared) < questionsMax {
		v.unshared[shareKey(a)] = a
	}
}

func shareKey(a Verification) string {
	parsed, err := mail.ParseAddress(a.Address)
	if err != nil {
		return a.Address
	}
	return directory.RecipientKey(parsed)
}

// repeatRefused asks again for known recipients that are refused. So the state machine learns whether
// their server refuses them all the time.
func (v *Verifier) repeatRefused() {
	v.mu.Lock()
	var due []string
	for key, q := range v.questions {
		if q.isDoubtful() && time.Since(q.at) >= missingAge {
			due = append(due, q.Address)
		} else if q.isDone() && time.Since(q.at) > 2*existsAge {
			delete(v.questions, key)
		}
	}
	v.mu.Unlock()

	ctx, cancel := context.WithTimeout(v.ctx, waitMax) // the questions that get no place are still due next time
	defer cancel()
	for _, address := range due {
		a, err := mail.ParseAddress(address)
		if err != nil {
			continue
		}
		if r, ok := v.find(a); ok && r.wasAccepted() {
			v.ask(ctx, mail.Client{}, r, missingAge)
		} else { // it is forgotten, or the directory lists it now
			v.mu.Lock()
			delete(v.questions, address)
			v.mu.Unlock()
		}
	}
}
