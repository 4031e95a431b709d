package simulation

import (
	"io"
	"iter"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// This file judges a simulation. Some checks run all the time, such as that a member which is down has no lease, the
// permission to deliver. The others run when the faults are over, and compare what clients have sent with the state, the
// disks and the mailboxes. A broken guarantee is called a violation.

// forEachProcess calls f for every running process.
func (w *world) forEachProcess(f func(*process)) {
	for _, m := range w.machines {
		if p := m.process(); p != nil && p.enter() {
			f(p)
			p.leave()
		}
	}
}

// watch checks continuously that no member that was declared down has a lease,
// and that state machine time is not ahead of the clocks.
func (w *world) watch(stop <-chan struct{}) {
	was := map[mail.MemberID]bool{}
	for !sleep(stop, 50*time.Millisecond) {
		is := w.watchLeases()
		for id, down := range is {
			if down && !was[id] {
				w.count.takeovers.Add(1)
			}
		}
		was = is
		w.watchTime()
	}
}

// watchLeases returns for each member whether it is down in the newest state.
func (w *world) watchLeases() map[mail.MemberID]bool {
	down := func() map[mail.MemberID]bool {
		var newest uint64
		is := map[mail.MemberID]bool{}
		w.forEachProcess(func(p *process) {
			v := p.engine.State().View()
			defer v.Close()
			if at := v.Tables.Applied().Index; at >= newest {
				newest = at
				for _, m := range v.Settings().Members {
					is[m.ID] = !m.Up
				}
			}
		})
		return is
	}
	before := down()
	w.forEachProcess(func(p *process) {
		// Check again after reading the lease, because the member may just have come up.
		if id := p.id; before[id] && !p.dead() && p.engine.Node().Lease().Valid() && down()[id] {
			w.violate("%s holds a lease after being declared down", p.machine.name)
		}
	})
	return before
}

// aheadMax limits how far state machine time may be ahead of the clocks of a
// majority. Members accept five seconds of difference, and boot-time clocks run
// up to 0.5% apart.
const aheadMax = 10 * time.Second

func (w *world) watchTime() {
	w.mu.Lock()
	limit := mail.At(time.Now().Add(w.ahead + aheadMax))
	w.mu.Unlock()
	w.forEachProcess(func(p *process) {
		if _, now := p.engine.State().Applied(); now > limit {
			w.violate("%s: state machine time is %v ahead of the clocks of any majority", p.machine.name, now.Sub(limit))
		}
	})
}

// compare regularly compares the state hashes of all members, and the state with the disks.
func (w *world) compare(stop <-chan struct{}) {
	for !sleep(stop, 5*time.Second) {
		w.checkPlaces()
		if a, err := w.propose(command.KindMark, command.Mark{}); err == nil {
			sleep(stop, 2*time.Second)
			w.compareAt(a.Index)
		}
	}
}

// compareAt compares the state hashes at a mark, and returns how many members
// have one.
func (w *world) compareAt(index uint64) (n int) {
	var first [32]byte
	w.forEachProcess(func(p *process) {
		hash := p.engine.State().HashAt(index)
		if hash == nil {
			return // restarted since then, or still behind
		}
		<-hash.Done
		if !hash.IsComplete {
			return // the process is ending
		}
		if n++; n == 1 {
			first = hash.Sum
		} else if hash.Sum != first {
			w.violate("%s: state diverges from another member's at index %d", p.machine.name, index)
		}
	})
	if n > 1 {
		w.count.marks.Add(1)
	}
	return n
}

// settleTime limits how long the boundary may take to recover after all repairs.
const settleTime = 2 * time.Minute

// check verifies all guarantees after everything was repaired.
func (w *world) check() {
	ready := func() bool {
		w.restartAll()
		return w.ready()
	}
	for _, must := range []struct {
		name string
		is   func() bool
	}{{"all members accept mail", ready}, {"all due mail is delivered", w.idle}} {
		if err := w.waitFor(must.name, settleTime, must.is); err != nil {
			w.violate("after healing: %v", err)
			w.forEachProcess(func(p *process) { w.event("%s: %v", p.machine.name, p.engine.Node().Stats()) })
			return
		}
	}
	if !w.checkStates() {
		return
	}
	// A report to a sender may have been accepted since then. Its content reaches the
	// last member some seconds later.
	if err := w.waitFor("all members have all content", settleTime, w.idle); err != nil {
		w.violate("after healing: %v", err)
		return
	}
	w.forEachProcess(w.checkMessages)
	w.checkPlaces()
	w.checkTwoCopies(nil)
	w.linearizable()
	w.checkCalm()
	w.checkExpiry()
}

// idle reports whether no delivery is due, no report to a sender is pending, and
// every member runs and has all content that it must keep.
func (w *world) idle() bool {
	idle := true
	var at []uint64
	w.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		at = append(at, v.Tables.Applied().Index)
		now := v.Tables.Applied().Time
		for m := range v.Messages(mail.ID{}) {
			report := !m.Origin.IsZero() && m.Request == 0
			for i := range m.Recipients {
				if r := &m.Recipients[i]; r.State == tables.Pending && (r.Next <= now || report) {
					idle = false
				}
			}
			if p.lacks(m) {
				idle = false // still being copied
			}
		}
	})
	return idle && len(at) == w.Shape.Hosts()
}

// checkStates checks that all members reach the same state.
func (w *world) checkStates() bool {
	a, err := w.propose(command.KindMark, command.Mark{})
	if err != nil {
		w.violate("after healing: mark: %v", err)
		return false
	}
	all := func() bool {
		reached := 0
		w.forEachProcess(func(p *process) {
			if at, _ := p.engine.State().Applied(); at >= a.Index {
				reached++
			}
		})
		return reached == w.Shape.Hosts()
	}
	if err := w.waitFor("all members apply the last entry", settleTime, all); err != nil {
		w.violate("after healing: %v", err)
		return false
	}
	if n := w.compareAt(a.Index); n < w.Shape.Hosts() {
		w.violate("after healing: only %d members have a state hash", n)
	}
	return true
}

// checkMessages compares the state and the content of one member with the records of
// the clients and of the mailbox server.
func (w *world) checkMessages(p *process) {
	v := p.engine.State().View()
	defer v.Close()
	now := v.Tables.Applied().Time
	hold := v.Params().SafetyNetHoldTime
	subs := w.ledger.all()
	rows := map[string]*tables.Message{}
	countsDuplicates := p.machine == w.members()[0] // so that each is counted once
	for m := range v.Messages(mail.ID{}) {
		if !m.Origin.IsZero() {
			w.checkContent(p, m, m.Content.Sum)
			w.checkRecipients(p, m)
			continue
		}
		field := m.Fields.MessageID
		s, ok := subs[field]
		switch {
		case !ok:
			w.violate("%s: no client submitted %s with %s", p.machine.name, m.ID, field)
			continue
		case rows[field] != nil:
			w.violate("%s: %s was accepted twice", p.machine.name, field)
		case s.outcome == refused && w.jumped():
			// The member retried the submission after the boundary had forgotten the first
			// answer, because an hour of state machine time passed at once.
			if countsDuplicates {
				w.count.countDuplicate("the client got 451 after a clock jump")
			}
		case s.outcome == refused:
			w.violate("%s: %s was accepted, but the client got a rejection", p.machine.name, field)
		}
		rows[field] = m
		w.checkContent(p, m, s.sum)
		w.checkRecipients(p, m)
	}
	for field, s := range subs {
		if m := rows[field]; s.outcome == acked && (m == nil || m.ID != s.id) && !w.isPastHoldTime(s, now, hold) {
			w.violate("%s: %s was acknowledged as %s, but is missing and was not delivered before the hold time",
				p.machine.name, field, s.id)
		}
	}
	if countsDuplicates {
		w.countRepeated(subs, rows)
	}
}

// jumped reports whether state machine time may have jumped by an hour or more.
func (w *world) jumped() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ahead >= time.Hour
}

// isPastHoldTime reports whether the hold time has passed since the last recipient was
// delivered or refused.
func (w *world) isPastHoldTime(s submission, now mail.Time, hold time.Duration) bool {
	for i := range s.rcpts {
		t := target{s.id, i}
		done := w.mailbox.refusedAt(t)
		if ds := w.mailbox.deliveriesTo(t); len(ds) > 0 {
			done = ds[0].clock
		}
		if done == 0 || now < done.Add(hold) {
			return false
		}
	}
	return true
}

// countRepeated counts messages that were accepted more than once, because their
// clients got no reply and submitted them again.
func (w *world) countRepeated(subs map[string]submission, rows map[string]*tables.Message) {
	accepted := map[int]int{}
	for field := range rows {
		accepted[subs[field].message]++
	}
	for _, n := range accepted {
		for range n - 1 {
			w.count.countDuplicate("the client got no reply, or 421")
		}
	}
}

func (w *world) checkContent(p *process, m *tables.Message, want uint64) {
	if !p.mustKeep(m) {
		return
	}
	r, err := p.engine.Content().Open(m.Content.ID)
	if err != nil {
		w.violate("%s is missing the content of %s: %v", p.machine.name, m.ID, err)
		return
	}
	defer r.Close()
	sum := xxhash.New()
	n, err := io.Copy(sum, r)
	if err != nil || n != m.Content.Size || sum.Sum64() != m.Content.Sum || want != m.Content.Sum {
		w.violate("%s: content of %s differs from what was submitted: %v", p.machine.name, m.ID, err)
	}
}

// reportTime limits how long it takes to record the outcome of a delivery.
const reportTime = 30 * time.Second

// checkRecipients compares the recipients of a message with the record of the
// mailbox server. For a refused recipient the sender must get exactly one report.
func (w *world) checkRecipients(p *process, m *tables.Message) {
	for i := range m.Recipients {
		r := &m.Recipients[i]
		ds := w.mailbox.deliveriesTo(target{m.ID, i})
		switch {
		case r.State == tables.Failed && w.mailbox.refusedAt(target{m.ID, i}) != 0:
			if n := w.mailbox.noticesOf(m.ID); n != 1 && (n > 0 || !p.reportWaits(m.ID)) {
				w.violate("%s: %s to recipient %d was rejected, but the sender got %d bounces", p.machine.name, m.ID, i, n)
			}
		case r.State == tables.Delivered && len(ds) == 0:
			w.violate("%s: %s to recipient %d is marked as delivered, but the mailbox server does not have it", p.machine.name, m.ID, i)
		case r.State == tables.Pending && len(ds) > 0 && !ds[len(ds)-1].uncertain && time.Since(ds[len(ds)-1].at) > reportTime:
			w.violate("%s: %s to recipient %d was delivered, but is still pending", p.machine.name, m.ID, i)
		case r.State != tables.Delivered && r.State != tables.Pending:
			w.violate("%s: %s to recipient %d is %v: %v", p.machine.name, m.ID, i, r.State, r.Reply)
		}
	}
}

// reportWaits reports whether a non-delivery report about a message is pending.
func (p *process) reportWaits(id mail.ID) bool {
	v := p.engine.State().View()
	defer v.Close()
	for m := range v.Messages(id) {
		if m.Origin == id && m.Active() {
			return true
		}
	}
	return false
}

// checkExpiry moves the clocks past the hold time and past every expiry, and checks
// that all messages and content are removed.
func (w *world) checkExpiry() {
	// Content can be removed only from sealed segments. A restarted member writes to
	// a new segment and seals the old ones.
	for _, m := range w.machines {
		m.stop()
		w.restart(m)
	}
	// The first jump makes deferred mail due. The second expires shadow messages that
	// were never acknowledged.
	for _, jump := range []time.Duration{4 * days, expiration + 4*days} {
		for _, m := range w.machines {
			m.clock.set(w.ahead + jump)
		}
		w.noteClocks()
		then := mail.At(time.Now().Add(w.ahead - time.Hour))
		is := func() bool {
			if !w.hasReached(then) {
				w.confirmClocks()
				return false
			}
			return w.idle()
		}
		if err := w.waitFor("all mail is delivered", settleTime, is); err != nil {
			w.violate("after the hold time: %v", err)
		}
	}
	gone := func() bool {
		left := false
		w.forEachProcess(func(p *process) {
			for range p.leftovers() {
				left = true
				break
			}
		})
		return !left
	}
	if err := w.waitFor("unneeded content is removed", 5*time.Minute, gone); err != nil {
		w.forEachProcess(func(p *process) {
			for c, why := range p.leftovers() {
				w.violate("%s still has content %s: %s", p.machine.name, c.ID, why)
			}
		})
	}
}

// confirmClocks lets the time follow clocks that have jumped ahead, as an administrator would.
func (w *world) confirmClocks() {
	_, _ = w.propose(command.KindTick, command.Tick{Clocks: command.ClocksConfirmed}) // it may fail during a fault
}

// hasReached reports whether state machine time has passed a moment on every member.
func (w *world) hasReached(then mail.Time) bool {
	late := true
	w.forEachProcess(func(p *process) {
		if _, now := p.engine.State().Applied(); now < then {
			late = false
		}
	})
	return late
}

// leftovers iterates over the content of messages that the member should have removed, and
// over content that it should have removed, with the reasons.
func (p *process) leftovers() iter.Seq2[mail.Content, string] {
	return func(yield func(mail.Content, string) bool) {
		v := p.engine.State().View()
		defer v.Close()
		now := v.Tables.Applied().Time
		for m := range v.Messages(mail.ID{}) {
			late := m.Finished != 0 && max(m.Finished, m.ShadowHoldStart).Add(v.Params().SafetyNetHoldTime+time.Minute) < now
			if late && !m.IsRetained() && !yield(m.Content, "message "+m.ID.String()+" was retained past the hold time") {
				return
			}
		}
		for c := range p.engine.Content().Contents {
			if now <= c.NotAfter {
				continue
			}
			if _, ok := v.HasContent(c.ID); !ok && !yield(c, "unreferenced and expired") {
				return
			}
		}
	}
}
