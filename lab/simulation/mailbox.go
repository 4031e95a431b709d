package simulation

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"mailraft/deliver"
	"mailraft/deliver/dsn"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// This file simulates the mailbox server for Run. Because it sees every
// delivery, it can check that only a message's primary server delivers it. Its
// records are later used to detect lost and duplicate mail.

// mailbox records every delivery to the simulated mailbox server.
type mailbox struct {
	mu         sync.Mutex
	deliveries map[target][]delivery
	rejected   map[target]mail.Time             // delivering member's state machine time at the first rejection
	bounces    map[mail.ID]map[mail.ID]struct{} // original message ID -> IDs of the bounces received for it
}

// unknownMailbox is an address that the mailbox server always rejects.
const unknownMailbox = "nobody@example.test"

// target identifies one recipient of one message.
type target struct {
	id        mail.ID
	recipient int
}

// delivery records one successful delivery to a target.
type delivery struct {
	by        *process
	at        time.Time
	clock     mail.Time // delivering member's state machine time
	uncertain bool      // the reply was lost
}

func newMailbox() *mailbox {
	return &mailbox{deliveries: map[target][]delivery{}, rejected: map[target]mail.Time{}, bounces: map[mail.ID]map[mail.ID]struct{}{}}
}

// rejectedAt returns when t was first rejected, or 0 if it never was.
func (b *mailbox) rejectedAt(t target) mail.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rejected[t]
}

func (b *mailbox) bounceCount(id mail.ID) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.bounces[id])
}

func (b *mailbox) deliveriesTo(t target) []delivery {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.deliveries[t])
}

// Deliver implements deliver.Transport, simulating a delivery with random
// delays, deferrals and lost replies. It checks invariants at the start and
// again before the final dot.
func (p *process) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	w := p.machine.world
	w.checker.checkPending(p, a)
	if !w.net.transmit(p.machine.i, w.outside()) {
		return uniformResults(a, 451, "4.4.1", true)
	}
	if err := w.readContent(a); err != nil {
		w.event("%s cannot read %s: %v", p.machine.name, a.ID, err)
		return uniformResults(a, 451, "4.3.0", false)
	}
	if w.oneIn(100) {
		return uniformResults(a, 451, "4.2.0", false)
	}
	p.sleep(ctx, w.deliveryDelay())
	if a.BeginFinalStep() != nil {
		return make([]deliver.RecipientResult, len(a.Recipients))
	}
	w.checker.checkOwner(p, a)
	_, now := p.engine.State().Applied()
	p.sleep(ctx, w.deliveryDelay()/4)
	if p.dead() && w.oneIn(2) || !w.net.transmit(p.machine.i, w.outside()) {
		return uniformResults(a, 451, "4.4.2", true) // connection lost before the final dot
	}
	uncertain := p.dead() || w.oneIn(200) || !w.net.transmit(w.outside(), p.machine.i)
	w.mailbox.record(p, a, now, uncertain)
	if uncertain {
		all := uniformResults(a, 451, "4.4.2", false)
		for i := range all {
			all[i].Uncertain = true
		}
		return all
	}
	all := uniformResults(a, 250, "2.0.0", false)
	for i, r := range a.Recipients {
		if r.Address == unknownMailbox {
			all[i].Reply = mail.Reply{Code: 550, Enhanced: "5.1.1", Text: "no such mailbox"}
		}
	}
	return all
}

var _ deliver.Prober = (*process)(nil)

// Probe implements deliver.Prober. The mailbox server always responds as long
// as it's reachable.
func (p *process) Probe(ctx context.Context, _ directory.Addr) error {
	w := p.machine.world
	p.sleep(ctx, w.deliveryDelay()/4)
	p.checkNoWitness()
	if p.dead() || !w.net.transmit(p.machine.i, w.outside()) || !w.net.transmit(w.outside(), p.machine.i) {
		return errors.New("no response")
	}
	return ctx.Err()
}

func uniformResults(a *deliver.Attempt, code int, enhanced string, down bool) []deliver.RecipientResult {
	all := make([]deliver.RecipientResult, len(a.Recipients))
	for i := range all {
		all[i] = deliver.RecipientResult{
			Reply:  mail.Reply{Code: code, Enhanced: enhanced, Text: "reply of the mailbox server"},
			Remote: "mailbox",
			Down:   down,
		}
	}
	return all
}

// sleep waits until d has elapsed, ctx is canceled, or the process exits.
func (p *process) sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	case <-p.gone:
	}
}

// readContent reads a message's content as a real delivery would, and records a
// violation if it differs from what was submitted. Read errors are simply
// returned, since disks are expected to fail.
func (w *world) readContent(a *deliver.Attempt) error {
	r, err := a.Open()
	if err != nil {
		return err
	}
	defer r.Close()
	sum := xxhash.New()
	if _, err := io.Copy(sum, r); err != nil {
		return err
	}
	if want, ok := w.ledger.sum(a.Fields.MessageID); !ok && a.ReversePath != "" || ok && want != sum.Sum64() {
		w.violate("%s: content of %s differs from what was submitted", a.ID, a.Fields.MessageID)
	}
	return nil
}

func (b *mailbox) record(p *process, a *deliver.Attempt, now mail.Time, uncertain bool) {
	w := p.machine.world
	b.mu.Lock()
	defer b.mu.Unlock()
	origin := p.origin(a.ID)
	for _, r := range a.Recipients {
		t := target{a.ID, r.Index}
		if r.Address == unknownMailbox {
			if b.rejected[t] == 0 {
				b.rejected[t] = now
			}
			continue
		}
		// After a clock jump, the sender may get a delay warning followed by a
		// bounce. Only count the bounce.
		if !origin.IsZero() && a.Fields.Subject != dsn.DelayedSubject {
			if b.bounces[origin] == nil {
				b.bounces[origin] = map[mail.ID]struct{}{}
			}
			b.bounces[origin][a.ID] = struct{}{}
			w.count.bounces.Add(1)
		}
		if before := b.deliveries[t]; len(before) > 0 {
			w.count.classifyDuplicate(before[len(before)-1], p)
		} else {
			w.count.delivered.Add(1)
		}
		b.deliveries[t] = append(b.deliveries[t], delivery{p, time.Now(), now, uncertain})
	}
}

// deliveryChecker verifies that a member is entitled to make a delivery, both
// when it starts and before the final dot.
type deliveryChecker struct{ w *world }

// checkPending checks that all of a's recipients are still pending in p's own state.
func (r deliveryChecker) checkPending(p *process, a *deliver.Attempt) {
	p.checkNoWitness()
	v := p.engine.State().View()
	defer v.Close()
	m, ok := v.Message(a.ID)
	if !ok {
		r.w.violate("%s is delivering %s, which is not in its local state", p.machine.name, a.ID)
		return
	}
	for _, rc := range a.Recipients {
		if s := m.Recipients[rc.Index].State; s != tables.Pending {
			r.w.violate("%s is delivering %s to recipient %d, whose state is already %v", p.machine.name, a.ID, rc.Index, s)
		}
	}
}

// checkOwner checks that the message has no other owner in any state that's at
// least as recent as p's. A takeover must not happen until the previous owner's
// lease has expired.
func (r deliveryChecker) checkOwner(p *process, a *deliver.Attempt) {
	if p.dead() {
		return
	}
	for _, other := range r.w.machines {
		q := other.process()
		if q == nil || !q.enter() {
			continue
		}
		owner, at := q.owner(a.ID)
		q.leave()
		if own, mine := p.owner(a.ID); owner != 0 && owner != p.id && at >= mine {
			r.w.violate("%s is delivering %s, which member %v owns at index %d (local state: index %d, owner %v)",
				p.machine.name, a.ID, owner, at, mine, own)
		}
	}
}

// origin returns the ID of the original message if id is a DSN, and the zero ID
// otherwise.
func (p *process) origin(id mail.ID) mail.ID {
	v := p.engine.State().View()
	defer v.Close()
	if m, ok := v.Message(id); ok {
		return m.Origin
	}
	return mail.ID{}
}

func (p *process) owner(id mail.ID) (mail.MemberID, uint64) {
	v := p.engine.State().View()
	defer v.Close()
	at := v.Tables.Applied().Index
	m, ok := v.Message(id)
	if !ok {
		return 0, at
	}
	return m.Primary, at
}
