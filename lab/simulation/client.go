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

// Simulated clients send mail during the faults. They write each attempt and its answer into a ledger, so that the checks
// know which messages the boundary has promised to deliver.

// ledger records the submissions of all clients and their results.
type ledger struct {
	mu   sync.Mutex
	subs map[string]*submission // by Message-ID, which differs for each attempt
	last []*submission          // oldest first
}

// submission is one attempt to submit a message.
type submission struct {
	message int    // the same for all attempts
	field   string // Message-ID
	sum     uint64
	rcpts   []string
	outcome outcome
	id      mail.ID // acked
	content mail.ContentID
	shard   tables.Shard // of the member that was asked
}

// outcome is the result of a submission as its client knows it.
type outcome int

const (
	unknown outcome = iota // no reply, or 421: the message may have been accepted
	acked
	refused
)

func newLedger() *ledger { return &ledger{subs: map[string]*submission{}} }

func (l *ledger) add(s *submission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.subs[s.field] = s
	l.last = append(l.last, s)
}

// recent returns a random submission, preferably one of the latest.
func (l *ledger) recent(rng *rand.Rand) (submission, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.last)
	if n == 0 {
		return submission{}, false
	}
	if rng.IntN(4) > 0 {
		n = min(n, 10)
	}
	return *l.last[len(l.last)-1-rng.IntN(n)], true
}

// recordContent records the content ID under which the members know a submission, and the shard that stores it.
func (l *ledger) recordContent(s *submission, id mail.ContentID, shard tables.Shard) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.content, s.shard = id, shard
}

func (l *ledger) shardOf(field string) (tables.Shard, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, ok := l.subs[field]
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

func (l *ledger) sum(field string) (uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, ok := l.subs[field]
	if !ok {
		return 0, false
	}
	return s.sum, true
}

// all returns a copy of all submissions.
func (l *ledger) all() map[string]submission {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make(map[string]submission, len(l.subs))
	for k, s := range l.subs {
		all[k] = *s
	}
	return all
}

// client submits messages one after another, and retries each until it is acknowledged.
func (w *world) client(n int, stop <-chan struct{}) {
	rng := rand.New(rand.NewPCG(uint64(w.Seed*100+int64(n)), 0))
	chacha := rand.NewChaCha8([32]byte{byte(n), byte(w.Seed), byte(w.Seed >> 8)})
	for seq := 0; ; seq++ {
		body := make([]byte, bodySize(rng))
		chacha.Read(body)
		message, rcpts := n*1_000_000+seq, recipients(rng)
		for attempt := 1; ; attempt++ {
			members := w.mailMembers()
			m := members[rng.IntN(len(members))]
			s := &submission{
				message: message,
				field:   fmt.Sprintf("<%d.%d@simulation>", message, attempt),
				sum:     xxhash.Sum64(body),
				rcpts:   rcpts,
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

// recipients draws one or two recipients. Sometimes one of them does not exist.
func recipients(rng *rand.Rand) (all []string) {
	for i := range 1 + rng.IntN(3)/2 {
		all = append(all, fmt.Sprintf("user%d@example.test", i))
	}
	if rng.IntN(12) == 0 {
		all[rng.IntN(len(all))] = refusedMailbox
	}
	return all
}

// bodySize draws the size of a message: mostly small, sometimes large enough for
// several records.
func bodySize(rng *rand.Rand) int {
	switch rng.IntN(60) {
	case 0:
		return 280<<10 + rng.IntN(300<<10)
	case 1, 2, 3:
		return 20<<10 + rng.IntN(50<<10)
	}
	return 200 + rng.IntN(6<<10)
}

// sleep waits for d, and reports whether stop was closed first.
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

// submit runs one SMTP session with one message, and reports whether the message
// was acknowledged.
func (w *world) submit(m *machine, s *submission, body []byte) bool {
	p := m.process()
	if p == nil || !w.net.travel(w.outside(), m.i) || !p.enter() {
		return false
	}
	defer p.leave()
	if p.engine.Queue().Ready() != nil {
		w.count.refused.Add(1)
		return false
	}
	w.ledger.add(s)
	call, disksGone := w.history.now(), w.disksGone.Load()
	defer func() { w.submitted(call, p, s) }()
	id, err := p.enqueue(s, body)
	var r *mail.Reply
	switch {
	case err == nil && !p.dead() && w.net.travel(m.i, w.outside()) && !w.chance(300):
		w.ledger.recordOutcome(s, acked, id)
		w.count.acked.Add(1)
		w.checkPromise(s, disksGone)
		return true
	case !p.dead() && errors.As(err, &r) && r.Code != 421:
		w.ledger.recordOutcome(s, refused, id)
		w.count.refused.Add(1)
	}
	return false
}

// sendOnce submits a short message whose last line is its Message-ID, and does not retry.
func (m *machine) sendOnce(s *submission) error {
	p := m.process()
	if p == nil || !p.enter() {
		return errRefused
	}
	defer p.leave()
	if err := p.engine.Queue().Ready(); err != nil {
		return err
	}
	body := []byte("Subject: once\r\n\r\n" + s.field + "\r\n")
	s.sum = xxhash.Sum64(body)
	m.world.ledger.add(s)
	id, err := p.enqueue(s, body)
	if err == nil {
		m.world.ledger.recordOutcome(s, acked, id)
	}
	return err
}

// enqueue submits a message to the queue as an smtpd session does.
func (p *process) enqueue(s *submission, body []byte) (mail.ID, error) {
	u, err := p.engine.Queue().Begin(p.ctx, mail.Client{})
	if err != nil {
		return mail.ID{}, err
	}
	content := u.(interface{ Submission() mail.ContentID }).Submission()
	p.machine.world.ledger.recordContent(s, content, p.role.shard)
	for piece := 64 << 10; len(body) > 0; body = body[min(piece, len(body)):] {
		if _, err := u.Write(body[:min(piece, len(body))]); err != nil {
			u.Abort()
			return mail.ID{}, err
		}
		p.machine.world.pause(p.ctx)
	}
	env := mail.Envelope{ReversePath: "sender@example.test", Recipients: s.rcpts}
	return u.Commit(p.ctx, mail.Submission{Envelope: env, Trace: mail.Trace{By: p.machine.name}, Fields: mail.Fields{MessageID: s.field}})
}

// pause waits between two writes of a client.
func (w *world) pause(ctx context.Context) { sleep(ctx.Done(), w.net.delay()) }
