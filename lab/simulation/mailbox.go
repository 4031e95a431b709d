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
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// The simulated mailbox server sees every delivery. So it can check that only the primary server of a message delivers it,
// and it keeps the evidence for lost and repeated mail.

// mailbox is the mailbox server. It accepts messages and records each delivery.
type mailbox struct {
	mu      sync.Mutex
	taken   map[target][]delivery
	refused map[target]mail.Time             // state machine time of the first refusal, on the delivering member
	notices map[mail.ID]map[mail.ID]struct{} // received non-delivery reports, by the ID of the original message
}

// refusedMailbox is the address of a mailbox that does not exist.
const refusedMailbox = "nobody@example.test"

// target is one recipient of one message.
type target struct {
	id        mail.ID
	recipient int
}

// delivery records that the mailbox server accepted a message once.
type delivery struct {
	by        *process
	at        time.Time
	clock     mail.Time // state machine time of the delivering member
	uncertain bool      // the reply was lost
}

func newMailbox() *mailbox {
	return &mailbox{taken: map[target][]delivery{}, refused: map[target]mail.Time{}, notices: map[mail.ID]map[mail.ID]struct{}{}}
}

// refusedAt returns when a recipient was first refused, or 0 if it never was.
func (b *mailbox) refusedAt(t target) mail.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.refused[t]
}

func (b *mailbox) noticesOf(id mail.ID) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.notices[id])
}

func (b *mailbox) deliveriesTo(t target) []delivery {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.taken[t])
}

// Deliver implements deliver.Transport. It checks each delivery before it starts
// and before the final dot.
func (p *process) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	w := p.machine.world
	w.referee.checkPending(p, a)
	if !w.net.travel(p.machine.i, w.outside()) {
		return answers(a, 451, "4.4.1", true)
	}
	if err := w.read(a); err != nil {
		w.event("%s cannot read %s: %v", p.machine.name, a.ID, err)
		return answers(a, 451, "4.3.0", false)
	}
	if w.chance(100) {
		return answers(a, 451, "4.2.0", false)
	}
	p.sleep(ctx, w.deliveryDelay())
	if a.Final() != nil {
		return make([]deliver.RecipientResult, len(a.Recipients))
	}
	w.referee.checkOwner(p, a)
	_, now := p.engine.State().Applied()
	p.sleep(ctx, w.deliveryDelay()/4)
	if p.dead() && w.chance(2) || !w.net.travel(p.machine.i, w.outside()) {
		return answers(a, 451, "4.4.2", true) // lost before the final dot
	}
	uncertain := p.dead() || w.chance(200) || !w.net.travel(w.outside(), p.machine.i)
	w.mailbox.record(p, a, now, uncertain)
	if uncertain {
		all := answers(a, 451, "4.4.2", false)
		for i := range all {
			all[i].Uncertain = true
		}
		return all
	}
	all := answers(a, 250, "2.0.0", false)
	for i, r := range a.Recipients {
		if r.Address == refusedMailbox {
			all[i].Reply = mail.Reply{Code: 550, Enhanced: "5.1.1", Text: "no such mailbox"}
		}
	}
	return all
}

// Probe implements deliver.Prober. The mailbox server always answers if the
// network lets it.
func (p *process) Probe(ctx context.Context, _ string) error {
	w := p.machine.world
	p.sleep(ctx, w.deliveryDelay()/4)
	p.checkNoWitness()
	if p.dead() || !w.net.travel(p.machine.i, w.outside()) || !w.net.travel(w.outside(), p.machine.i) {
		return errors.New("no response")
	}
	return ctx.Err()
}

func answers(a *deliver.Attempt, code int, enhanced string, down bool) []deliver.RecipientResult {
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

// sleep waits for d, or until the process ends.
func (p *process) sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	case <-p.gone:
	}
}

// read reads the content of a message as a delivery does. Wrong content is a
// violation. An error is not, because disks fail.
func (w *world) read(a *deliver.Attempt) error {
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
		if r.Address == refusedMailbox {
			if b.refused[t] == 0 {
				b.refused[t] = now
			}
			continue
		}
		// After a clock jump, the sender can get a delay notice and then a failure
		// report. Count only the latter.
		if !origin.IsZero() && a.Fields.Subject != dsn.DelayedSubject {
			if b.notices[origin] == nil {
				b.notices[origin] = map[mail.ID]struct{}{}
			}
			b.notices[origin][a.ID] = struct{}{}
			w.count.notices.Add(1)
		}
		if before := b.taken[t]; len(before) > 0 {
			w.count.classifyDuplicate(before[len(before)-1], p)
		} else {
			w.count.delivered.Add(1)
		}
		b.taken[t] = append(b.taken[t], delivery{p, time.Now(), now, uncertain})
	}
}

// referee checks every delivery when it begins and before its final dot.
type referee struct{ w *world }

// checkPending checks that all recipients are still pending in the member's own state.
func (r referee) checkPending(p *process, a *deliver.Attempt) {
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

// checkOwner checks that no other member owns the message, in the state of any
// member. A takeover must wait until the lease of the old owner has expired.
func (r referee) checkOwner(p *process, a *deliver.Attempt) {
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

// origin returns the ID of the message that a non-delivery report is about.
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
