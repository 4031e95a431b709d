package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// Simulated clients submit mail while faults are being injected. They record
// every attempt and its outcome in a ledger, which tells the checks which
// messages the cluster has promised to deliver.

// ledger records every client's submissions and their outcomes. It is safe for
// concurrent use.
type ledger struct {
	mu      sync.Mutex
	subs    map[string]*submission // keyed by Message-ID, which is unique to each attempt
	ordered []*submission          // the same submissions, oldest first
}

// submission is one attempt to submit a message.
type submission struct {
	message   int // message number, shared by all attempts
	messageID string
	sum       uint64
	rcpts     []string
	outcome   outcome
	id        mail.ID // queue ID; set if acknowledged
	content   mail.ContentID
	shard     tables.Shard // shard of the member that received the submission
}

// outcome is the result of a submission from the client's point of view.
type outcome int

const (
	outcomeUnknown outcome = iota // no reply, or 421; the message may or may not have been accepted
	outcomeAcked
	outcomeRejected
)

func newLedger() *ledger { return &ledger{subs: map[string]*submission{}} }

func (l *ledger) add(s *submission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.subs[s.messageID] = s
	l.ordered = append(l.ordered, s)
}

// recent returns a random submission, biased toward the ten most recent. It
// returns false if the ledger is empty.
func (l *ledger) recent(rng *rand.Rand) (submission, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.ordered)
	if n == 0 {
		return submission{}, false
	}
	if rng.IntN(4) > 0 {
		n = min(n, 10)
	}
	return *l.ordered[len(l.ordered)-1-rng.IntN(n)], true
}

// recordContent records the content ID assigned to s and the shard that stores it.
func (l *ledger) recordContent(s *submission, id mail.ContentID, shard tables.Shard) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.content, s.shard = id, shard
}

func (l *ledger) shardOf(messageID string) (tables.Shard, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, ok := l.subs[messageID]
	if !ok {
		return 0, false
	}
	return s.shard, true
}

func (l *ledger) recordOutcome(s *submission, what outcome, id mail.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.outcome, s.id = what, id
}

func (l *ledger) sum(messageID string) (uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, ok := l.subs[messageID]
	if !ok {
		return 0, false
	}
	return s.sum, true
}

// all returns a copy of every submission, keyed by Message-ID.
func (l *ledger) all() map[string]submission {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make(map[string]submission, len(l.subs))
	for k, s := range l.subs {
		all[k] = *s
	}
	return all
}

// runClient runs client number n until stop is closed. It submits one message
// at a time, retrying on random members until the message is acknowledged.
func (w *world) runClient(n int, stop <-chan struct{}) {
	rng := rand.New(rand.NewPCG(uint64(w.Seed*100+int64(n)), 0))
	chacha := rand.NewChaCha8([32]byte{byte(n), byte(w.Seed), byte(w.Seed >> 8)})
	for seq := 0; ; seq++ {
		body := make([]byte, randomBodySize(rng))
		chacha.Read(body)
		message, rcpts := n*1_000_000+seq, randomRecipients(rng)
		for attempt := 1; ; attempt++ {
			members := w.mailMembers()
			m := members[rng.IntN(len(members))]
			s := &submission{
				message:   message,
				messageID: fmt.Sprintf("<%d.%d@simulation>", message, attempt),
				sum:       xxhash.Sum64(body),
				rcpts:     rcpts,
			}
			if w.submit(m, s, body) {
				break
			}
			if sleep(stop, time.Duration(50+rng.IntN(500))*time.Millisecond) {
				return
			}
		}
		if sleep(stop, time.Duration(20+rng.IntN(400))*time.Millisecond) {
			return
		}
	}
}

// randomRecipients returns one or two recipients, occasionally including one
// that doesn't exist.
func randomRecipients(rng *rand.Rand) (all []string) {
	for i := range 1 + rng.IntN(3)/2 {
		all = append(all, fmt.Sprintf("user%d@example.test", i))
	}
	if rng.IntN(12) == 0 {
		all[rng.IntN(len(all))] = unknownMailbox
	}
	return all
}

// randomBodySize returns a message size in bytes. Most are small, but a few are
// large enough to span several content records.
func randomBodySize(rng *rand.Rand) int {
	switch rng.IntN(60) {
	case 0:
		return 280<<10 + rng.IntN(300<<10)
	case 1, 2, 3:
		return 20<<10 + rng.IntN(50<<10)
	}
	return 200 + rng.IntN(6<<10)
}

// sleep waits for d to elapse or stop to be closed, and reports whether it was stopped.
func sleep(stop <-chan struct{}, d time.Duration) (stopped bool) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-stop:
		return true
	case <-t.C:
		return false
	}
}

// submit simulates an SMTP session that sends one message to m, and reports
// whether the client received an acknowledgment.
func (w *world) submit(m *machine, s *submission, body []byte) bool {
	p := m.process()
	if p == nil || !w.net.transmit(w.outside(), m.i) || !p.enter() {
		return false
	}
	defer p.leave()
	if p.engine.Queue().Ready() != nil {
		w.count.rejected.Add(1)
		return false
	}
	w.ledger.add(s)
	call, disksGone := w.history.now(), w.disksGone.Load()
	defer func() { w.recordSubmission(call, p, s) }()
	id, err := p.enqueue(s, body)
	var r *mail.Reply
	switch {
	case err == nil && !p.dead() && w.net.transmit(m.i, w.outside()) && !w.oneIn(300):
		w.ledger.recordOutcome(s, outcomeAcked, id)
		w.count.acked.Add(1)
		w.checkAckedCopies(s, disksGone)
		return true
	case !p.dead() && errors.As(err, &r) && r.Code != 421:
		w.ledger.recordOutcome(s, outcomeRejected, id)
		w.count.rejected.Add(1)
	}
	return false
}

// sendOnce makes a single attempt to submit a short message. The last line of
// its body is the Message-ID, which is how lmtpServer identifies it.
func (m *machine) sendOnce(s *submission) error {
	p := m.process()
	if p == nil || !p.enter() {
		return errRefused
	}
	defer p.leave()
	if err := p.engine.Queue().Ready(); err != nil {
		return err
	}
	body := []byte("Subject: once\r\n\r\n" + s.messageID + "\r\n")
	s.sum = xxhash.Sum64(body)
	m.world.ledger.add(s)
	id, err := p.enqueue(s, body)
	if err == nil {
		m.world.ledger.recordOutcome(s, outcomeAcked, id)
	}
	return err
}

// enqueue submits a message to p's queue, the same way an smtpd session would.
func (p *process) enqueue(s *submission, body []byte) (mail.ID, error) {
	u, err := p.engine.Queue().Begin(p.ctx, mail.Client{})
	if err != nil {
		return mail.ID{}, err
	}
	content := u.(interface{ Submission() mail.ContentID }).Submission()
	p.machine.world.ledger.recordContent(s, content, p.role.shard)
	for chunkSize := 64 << 10; len(body) > 0; body = body[min(chunkSize, len(body)):] {
		if _, err := u.Write(body[:min(chunkSize, len(body))]); err != nil {
			u.Abort()
			return mail.ID{}, err
		}
		p.machine.world.delayWrite(p.ctx)
	}
	env := mail.Envelope{ReversePath: "sender@example.test", Recipients: s.rcpts}
	return u.Commit(p.ctx, mail.Submission{
		Envelope: env, Trace: mail.Trace{By: p.machine.name}, Fields: mail.Fields{MessageID: s.messageID},
	})
}

// delayWrite simulates network latency between a client's writes.
func (w *world) delayWrite(ctx context.Context) { sleep(ctx.Done(), w.net.delay()) }
