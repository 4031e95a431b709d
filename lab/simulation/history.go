package simulation

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/anishathalye/porcupine"
)

// The boundary must answer as a single server would, whichever member is asked (linearizability). This file records each
// operation on a message with its begin and end, and checks afterwards that such a server could exist.

// history records the operations of clients and readers with their results, for
// the linearizability check.
type history struct {
	began     time.Time
	mu        sync.Mutex
	ops       []porcupine.Operation
	newOwners map[string][]mail.MemberID // later owners of each message, by Message-ID
}

func newHistory(began time.Time) *history {
	return &history{began: began, newOwners: map[string][]mail.MemberID{}}
}

func (h *history) now() int64 { return int64(time.Since(h.began)) }

// add records an operation that began at call and ends now. If its result is
// unknown, the operation may take effect at any later time.
func (h *history) add(call int64, o op, output any) {
	end := h.now()
	if r, ok := output.(result); ok && r.outcome == unknown {
		end = never
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{Input: o, Output: output, Call: call, Return: end})
}

// recordRead records the result of a read, and the owners of the message so far.
func (h *history) recordRead(call int64, field string, m *tables.Message) {
	if m == nil {
		h.add(call, op{kind: read, field: field}, observation{})
		return
	}
	g := observation{id: m.ID}
	if m.Active() {
		g.owner = m.Primary
	}
	var newOwners []mail.MemberID
	for _, e := range m.Events {
		switch e.Kind {
		case tables.EventTakeover:
			newOwners = append(newOwners, e.Member)
		case tables.EventDiscard:
			g.discarded = true
		}
	}
	g.takeovers = len(newOwners)
	for i, r := range m.Recipients {
		if r.State != tables.Pending {
			g.settled |= 1 << i
		}
	}
	h.add(call, op{kind: read, field: field}, g)
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(newOwners) > len(h.newOwners[field]) {
		h.newOwners[field] = newOwners
	}
}

// readers is the number of concurrent readers.
const readers = 3

// reader reads random messages from random members.
func (w *world) reader(n int, stop <-chan struct{}) {
	rng := rand.New(rand.NewPCG(uint64(w.Seed*100+int64(n)), 1))
	for !sleep(stop, time.Duration(5+rng.IntN(50))*time.Millisecond) {
		m := w.machines[rng.IntN(len(w.machines))]
		if s, ok := w.ledger.recent(rng); ok {
			w.readMessages(m, []string{s.field})
			if s.content != (mail.ContentID{}) && rng.IntN(20) == 0 {
				w.withdrawSubmission(m, s)
			}
		}
	}
}

// readMessages reads messages on a member at one log index. It returns false if the member
// does not lead.
func (w *world) readMessages(m *machine, fields []string) bool {
	p := m.process()
	if p == nil || !p.enter() {
		return false
	}
	defer p.leave()
	call := w.history.now()
	if w.Without != "linearize" {
		ctx, cancel := context.WithTimeout(p.ctx, 2*time.Second)
		defer cancel()
		if _, err := p.engine.Node().Linearize(ctx); err != nil {
			return false
		}
	}
	v := p.engine.State().View()
	defer v.Close()
	for _, field := range fields {
		var found *tables.Message
		for m := range v.ByMessageID(field) {
			found = m
		}
		if found == nil || len(found.Events) < eventsSure {
			w.history.recordRead(call, field, found)
		}
	}
	return true
}

// eventsSure is the number of events of which a message certainly keeps all.
const eventsSure = 60

// withdrawSubmission withdraws a submission. It has no effect if the message was already accepted.
func (w *world) withdrawSubmission(m *machine, s submission) {
	p := m.process()
	if p == nil || !p.enter() {
		return
	}
	defer p.leave()
	ctx, cancel := context.WithTimeout(p.ctx, 10*time.Second)
	defer cancel()
	call := w.history.now()
	a, err := p.engine.Propose(ctx, command.KindWithdraw, command.Withdraw{Content: s.content})
	r := result{outcome: refused}
	if err != nil || p.dead() {
		r.outcome = unknown
	} else if a.Refused == nil {
		r = result{acked, a.ID}
	}
	w.history.add(call, op{kind: withdraw, field: s.field}, r)
}

// submitted records the result of a submission. If it is unknown, the member may
// also have withdrawn the submission.
func (w *world) submitted(call int64, p *process, s *submission) {
	r := result{s.outcome, s.id}
	if s.outcome == refused {
		r.id = mail.ID{}
	}
	w.history.add(call, op{kind: submit, field: s.field, by: p.id, n: len(s.rcpts)}, r)
	if s.outcome == unknown {
		w.history.add(call, op{kind: withdraw, field: s.field}, r)
	}
}

// linearizable checks that the history could be that of a single machine that
// executes one operation after another.
func (w *world) linearizable() {
	fields := slices.Collect(maps.Keys(w.ledger.all()))
	if err := w.waitFor("a member answers linearizable reads", settleTime, func() bool {
		return slices.ContainsFunc(w.machines, func(m *machine) bool { return w.readMessages(m, fields) })
	}); err != nil {
		w.violate("after healing: %v", err)
	}
	if text := notLinearizable(w.completeHistory()); text != "" {
		w.violate("%s", text)
	}
}

// completeHistory returns the history, together with the internal operations that no client
// observed. Each may happen at any time after its cause.
func (w *world) completeHistory() []porcupine.Operation {
	h := w.history
	h.mu.Lock()
	defer h.mu.Unlock()
	w.count.reads.Store(0)
	ids := map[string]mail.ID{}
	for _, o := range h.ops {
		field := o.Input.(op).field
		switch r := o.Output.(type) {
		case observation:
			w.count.reads.Add(1)
			ids[field] = cmp.Or(ids[field], r.id)
		case result:
			ids[field] = cmp.Or(ids[field], r.id)
		}
	}
	var all []porcupine.Operation
	inside := func(call int64, o op) {
		all = append(all, porcupine.Operation{Input: o, Output: result{}, Call: call, Return: never})
	}
	for _, o := range h.ops {
		in := o.Input.(op)
		if r, ok := o.Output.(result); ok && r.outcome != acked {
			if w.jumped() { // the boundary may have forgotten the refusal
				r.outcome, o.Return = unknown, never
			}
			if in.kind == submit {
				r.id = ids[in.field]
			}
			o.Output = r
		}
		all = append(all, o)
		if in.kind != submit {
			continue
		}
		inside(o.Call, op{kind: discard, field: in.field})
		inside(o.Call, op{kind: expire, field: in.field})
		for i, newOwner := range h.newOwners[in.field] {
			inside(o.Call, op{kind: takeOver, field: in.field, by: newOwner, n: i + 1})
		}
		for i := range in.n {
			t := target{ids[in.field], i}
			if ds := w.mailbox.deliveriesTo(t); len(ds) > 0 {
				inside(int64(ds[0].at.Sub(h.began)), op{kind: settle, field: in.field, n: i})
			} else if w.mailbox.refusedAt(t) != 0 {
				inside(o.Call, op{kind: settle, field: in.field, n: i})
			}
		}
	}
	return all
}
