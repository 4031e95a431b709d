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

// The cluster must be linearizable: whichever member handles a request, it has
// to behave like a single server. This file records the start, end and result
// of each operation on a message, and then checks that history against the
// model in lifecycle.go.

// history records client and reader operations for the linearizability check.
type history struct {
	began     time.Time
	mu        sync.Mutex
	ops       []porcupine.Operation
	newOwners map[string][]mail.MemberID // each message's owners after successive takeovers, keyed by Message-ID
}

func newHistory(began time.Time) *history {
	return &history{began: began, newOwners: map[string][]mail.MemberID{}}
}

func (h *history) now() int64 { return int64(time.Since(h.began)) }

// add records an operation that started at time call and has just returned. If
// its outcome is unknown, it's treated as never returning, since it could still
// take effect later.
func (h *history) add(call int64, o op, output any) {
	end := h.now()
	if r, ok := output.(result); ok && r.outcome == outcomeUnknown {
		end = never
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{Input: o, Output: output, Call: call, Return: end})
}

// recordRead records a read that returned m, or nil if the message didn't
// exist. It also updates the message's takeover history.
func (h *history) recordRead(call int64, messageID string, m *tables.Message) {
	if m == nil {
		h.add(call, op{kind: read, messageID: messageID}, observation{})
		return
	}
	observed := observation{id: m.ID}
	if m.Active() {
		observed.owner = m.Primary
	}
	var newOwners []mail.MemberID
	for _, e := range m.Events {
		switch e.Kind {
		case tables.EventTakeover:
			newOwners = append(newOwners, e.Member)
		case tables.EventDiscard:
			observed.discarded = true
		}
	}
	observed.takeovers = len(newOwners)
	for i, r := range m.Recipients {
		if r.State != tables.Pending {
			observed.settled |= 1 << i
		}
	}
	h.add(call, op{kind: read, messageID: messageID}, observed)
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(newOwners) > len(h.newOwners[messageID]) {
		h.newOwners[messageID] = newOwners
	}
}

// numReaders is the number of concurrent readers.
const numReaders = 3

// runReader reads random messages from random members until stop is closed. It
// occasionally tries to withdraw one too.
func (w *world) runReader(n int, stop <-chan struct{}) {
	rng := rand.New(rand.NewPCG(uint64(w.Seed*100+int64(n)), 1))
	for !sleep(stop, time.Duration(5+rng.IntN(50))*time.Millisecond) {
		m := w.machines[rng.IntN(len(w.machines))]
		if s, ok := w.ledger.recent(rng); ok {
			w.readMessages(m, []string{s.messageID})
			if s.content != (mail.ContentID{}) && rng.IntN(20) == 0 {
				w.withdrawSubmission(m, s)
			}
		}
	}
}

// readMessages reads the given messages from a single view of m's state and
// records the results. It returns false if m can't serve a linearizable read,
// for example because it isn't the leader.
func (w *world) readMessages(m *machine, messageIDs []string) bool {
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
	for _, messageID := range messageIDs {
		var found *tables.Message
		for m := range v.ByMessageID(messageID) {
			found = m
		}
		if found == nil || len(found.Events) < maxCompleteEvents {
			w.history.recordRead(call, messageID, found)
		}
	}
	return true
}

// maxCompleteEvents is a conservative bound on how many events a message can
// have before older ones are dropped. Reads of messages that have reached it
// are ignored, since takeovers could be missing.
const maxCompleteEvents = 60

// withdrawSubmission tries to withdraw s through m and records the result. It
// has no effect if the message has already been accepted.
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
	r := result{outcome: outcomeRejected}
	if err != nil || p.dead() {
		r.outcome = outcomeUnknown
	} else if a.Rejected == nil {
		r = result{outcomeAcked, a.ID}
	}
	w.history.add(call, op{kind: withdraw, messageID: s.messageID}, r)
}

// recordSubmission adds s to the history. If its outcome is unknown, the member
// may have withdrawn it, so a possible withdrawal is recorded too.
func (w *world) recordSubmission(call int64, p *process, s *submission) {
	r := result{s.outcome, s.id}
	if s.outcome == outcomeRejected {
		r.id = mail.ID{}
	}
	w.history.add(call, op{kind: submit, messageID: s.messageID, by: p.id, n: len(s.rcpts)}, r)
	if s.outcome == outcomeUnknown {
		w.history.add(call, op{kind: withdraw, messageID: s.messageID}, r)
	}
}

// checkLinearizable reads every message one last time, then checks that the
// history is linearizable.
func (w *world) checkLinearizable() {
	messageIDs := slices.Collect(maps.Keys(w.ledger.all()))
	if err := w.waitFor("a member answers linearizable reads", settleTimeout, func() bool {
		return slices.ContainsFunc(w.machines, func(m *machine) bool { return w.readMessages(m, messageIDs) })
	}); err != nil {
		w.violate("after healing: %v", err)
	}
	if text := describeNonlinearizable(w.completeHistory()); text != "" {
		w.violate("%s", text)
	}
}

// completeHistory returns the recorded history plus the internal operations
// that clients can't observe directly, such as takeovers and expiry. Each of
// those may take effect at any time after its cause.
func (w *world) completeHistory() []porcupine.Operation {
	h := w.history
	h.mu.Lock()
	defer h.mu.Unlock()
	w.count.reads.Store(0)
	ids := map[string]mail.ID{}
	for _, o := range h.ops {
		messageID := o.Input.(op).messageID
		switch r := o.Output.(type) {
		case observation:
			w.count.reads.Add(1)
			ids[messageID] = cmp.Or(ids[messageID], r.id)
		case result:
			ids[messageID] = cmp.Or(ids[messageID], r.id)
		}
	}
	var all []porcupine.Operation
	addInternal := func(call int64, o op) {
		all = append(all, porcupine.Operation{Input: o, Output: result{}, Call: call, Return: never})
	}
	for _, o := range h.ops {
		in := o.Input.(op)
		if r, ok := o.Output.(result); ok && r.outcome != outcomeAcked {
			if w.timeMayHaveJumped() { // the cluster may have forgotten the rejection
				r.outcome, o.Return = outcomeUnknown, never
			}
			if in.kind == submit {
				r.id = ids[in.messageID]
			}
			o.Output = r
		}
		all = append(all, o)
		if in.kind != submit {
			continue
		}
		addInternal(o.Call, op{kind: discard, messageID: in.messageID})
		addInternal(o.Call, op{kind: expire, messageID: in.messageID})
		for i, newOwner := range h.newOwners[in.messageID] {
			addInternal(o.Call, op{kind: takeOver, messageID: in.messageID, by: newOwner, n: i + 1})
		}
		for i := range in.n {
			t := target{ids[in.messageID], i}
			if ds := w.mailbox.deliveriesTo(t); len(ds) > 0 {
				addInternal(int64(ds[0].at.Sub(h.began)), op{kind: settle, messageID: in.messageID, n: i})
			} else if w.mailbox.rejectedAt(t) != 0 {
				addInternal(o.Call, op{kind: settle, messageID: in.messageID, n: i})
			}
		}
	}
	return all
}
