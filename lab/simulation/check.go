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

// This file checks a simulation for violations of mailraft's guarantees. Some
// invariants are checked continuously: for example, a member that has been
// declared down must not hold a delivery lease. The rest are checked once all
// faults have been cleared, by comparing what the clients sent with the
// members' state, their disks and the mailbox server's records.

// forEachProcess calls f for every running process, keeping its engine open
// during the call.
func (w *world) forEachProcess(f func(*process)) {
	for _, m := range w.machines {
		if p := m.process(); p != nil && p.enter() {
			f(p)
			p.leave()
		}
	}
}

// watchInvariants runs checkLeases and checkTime repeatedly until stop is
// closed. It also counts takeovers.
func (w *world) watchInvariants(stop <-chan struct{}) {
	wasDown := map[mail.MemberID]bool{}
	for !sleep(stop, 50*time.Millisecond) {
		isDown := w.checkLeases()
		for id, down := range isDown {
			if down && !wasDown[id] {
				w.count.takeovers.Add(1)
			}
		}
		wasDown = isDown
		w.checkTime()
	}
}

// checkLeases checks that no member holds a lease after being declared down. It
// returns whether each member is down, according to the most up-to-date state.
func (w *world) checkLeases() map[mail.MemberID]bool {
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
		// Call down again after reading the lease, in case the member has just
		// come back up.
		if id := p.id; before[id] && !p.dead() && p.engine.Node().Lease().Valid() && down()[id] {
			w.violate("%s holds a lease after being declared down", p.machine.name)
		}
	})
	return before
}

// maxAhead is how far state machine time may run ahead of a majority's clocks.
// It allows for the five seconds of skew that members tolerate, plus 0.5% drift
// in their boot-time clocks.
const maxAhead = 10 * time.Second

func (w *world) checkTime() {
	w.mu.Lock()
	limit := mail.At(time.Now().Add(w.maxSkew + maxAhead))
	w.mu.Unlock()
	w.forEachProcess(func(p *process) {
		if _, now := p.engine.State().Applied(); now > limit {
			w.violate("%s: state machine time is %v ahead of the clocks of any majority", p.machine.name, now.Sub(limit))
		}
	})
}

// watchStates periodically compares the members' state hashes with each other,
// and the state with their disks, until stop is closed.
func (w *world) watchStates(stop <-chan struct{}) {
	var claims falseClaims
	for !sleep(stop, 5*time.Second) {
		w.checkPlacement()
		claims = w.checkAllMail(claims)
		if a, err := w.propose(command.KindMark, command.Mark{}); err == nil {
			sleep(stop, 2*time.Second)
			w.compareHashes(a.Index)
		}
	}
}

// compareHashes checks that members agree on the state hash for the mark entry
// at index. It returns the number of members that have that hash.
func (w *world) compareHashes(index uint64) (n int) {
	var first [32]byte
	w.forEachProcess(func(p *process) {
		hash := p.engine.State().HashAt(index)
		if hash == nil {
			return // restarted since the mark, or hasn't reached it yet
		}
		<-hash.Done
		if !hash.IsComplete {
			return // the process is shutting down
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

// settleTimeout is how long the cluster has to recover once all faults are cleared.
const settleTimeout = 2 * time.Minute

// check waits for the cluster to settle, then runs the final checks. All faults
// must have been cleared.
func (w *world) check() {
	ready := func() bool {
		w.restartAll()
		return w.ready()
	}
	for _, must := range []struct {
		name string
		is   func() bool
	}{{"all members accept mail", ready}, {"all due mail is delivered", w.idle}} {
		if err := w.waitFor(must.name, settleTimeout, must.is); err != nil {
			w.violate("after healing: %v", err)
			w.forEachProcess(func(p *process) { w.event("%s: %v", p.machine.name, p.engine.Node().Stats()) })
			return
		}
	}
	if !w.checkStates() {
		return
	}
	// A DSN may have been accepted since the last wait, and its content can
	// take a few seconds to reach every member.
	if err := w.waitFor("all members have all content", settleTimeout, w.idle); err != nil {
		w.violate("after healing: %v", err)
		return
	}
	w.forEachProcess(w.checkMessages)
	w.checkPlacement()
	w.checkTwoCopies(nil)
	w.checkLinearizable()
	w.checkSteadyState()
	w.checkExpiry()
}

// idle reports whether the cluster has caught up: every member is running and
// has all the content it should, no deliveries are due, and no DSNs are
// pending.
func (w *world) idle() bool {
	idle := true
	var at []uint64
	w.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		at = append(at, v.Tables.Applied().Index)
		now := v.Tables.Applied().Time
		for m := range v.Messages(mail.ID{}) {
			isDSN := !m.Origin.IsZero() && m.Request == 0
			for i := range m.Recipients {
				if r := &m.Recipients[i]; r.State == tables.Pending && (r.NextAttempt <= now || isDSN) {
					idle = false
				}
			}
			if p.isMissing(m) {
				idle = false // still replicating
			}
		}
	})
	return idle && len(at) == w.Topology.Hosts()
}

// checkStates checks that all members converge on the same state. It returns
// false if they don't all reach the same log index.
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
		return reached == w.Topology.Hosts()
	}
	if err := w.waitFor("all members apply the last entry", settleTimeout, all); err != nil {
		w.violate("after healing: %v", err)
		return false
	}
	if n := w.compareHashes(a.Index); n < w.Topology.Hosts() {
		w.violate("after healing: only %d members have a state hash", n)
	}
	return true
}

// checkMessages compares p's state and content store with the clients' ledger
// and the mailbox server's records.
func (w *world) checkMessages(p *process) {
	v := p.engine.State().View()
	defer v.Close()
	now := v.Tables.Applied().Time
	hold := v.Params().SafetyNetHoldTime
	subs := w.ledger.all()
	rows := map[string]*tables.Message{}
	countsDuplicates := p.machine == w.members()[0] // avoid counting them once per member
	for m := range v.Messages(mail.ID{}) {
		if !m.Origin.IsZero() {
			w.checkContent(p, m, m.Content.Sum)
			w.checkRecipients(p, m)
			continue
		}
		messageID := m.Fields.MessageID
		s, ok := subs[messageID]
		switch {
		case !ok:
			w.violate("%s: no client submitted %s with %s", p.machine.name, m.ID, messageID)
			continue
		case rows[messageID] != nil:
			w.violate("%s: %s was accepted twice", p.machine.name, messageID)
		case s.outcome == outcomeRejected && w.timeMayHaveJumped():
			// This is expected if state machine time jumped by an hour. The
			// cluster had forgotten the first result by the time the member
			// retried the submission.
			if countsDuplicates {
				w.count.countDuplicate("the client got 451 after a clock jump")
			}
		case s.outcome == outcomeRejected:
			w.violate("%s: %s was accepted, but the client got a rejection", p.machine.name, messageID)
		}
		rows[messageID] = m
		w.checkContent(p, m, s.sum)
		w.checkRecipients(p, m)
	}
	for messageID, s := range subs {
		if m := rows[messageID]; s.outcome == outcomeAcked && (m == nil || m.ID != s.id) && !w.isPastHoldTime(s, now, hold) {
			w.violate("%s: %s was acknowledged as %s, but is missing and was not delivered before the hold time",
				p.machine.name, messageID, s.id)
		}
	}
	if countsDuplicates {
		w.countRepeated(subs, rows)
	}
}

// timeMayHaveJumped reports whether state machine time may have jumped ahead by
// an hour or more.
func (w *world) timeMayHaveJumped() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.maxSkew >= time.Hour
}

// isPastHoldTime reports whether all of s's recipients were delivered or
// rejected at least hold before now.
func (w *world) isPastHoldTime(s submission, now mail.Time, hold time.Duration) bool {
	for i := range s.rcpts {
		t := target{s.id, i}
		done := w.mailbox.rejectedAt(t)
		if ds := w.mailbox.deliveriesTo(t); len(ds) > 0 {
			done = ds[0].clock
		}
		if done == 0 || now < done.Add(hold) {
			return false
		}
	}
	return true
}

// countRepeated counts the duplicates caused by clients resending a message
// that had been accepted without their knowledge.
func (w *world) countRepeated(subs map[string]submission, rows map[string]*tables.Message) {
	accepted := map[int]int{}
	for messageID := range rows {
		accepted[subs[messageID].message]++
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

// reportTimeout is how long a member may take to record the outcome of a delivery.
const reportTimeout = 30 * time.Second

// checkRecipients compares the state of m's recipients with the mailbox
// server's records. If a recipient was rejected, the sender must get exactly
// one bounce.
func (w *world) checkRecipients(p *process, m *tables.Message) {
	for i := range m.Recipients {
		r := &m.Recipients[i]
		ds := w.mailbox.deliveriesTo(target{m.ID, i})
		switch {
		case r.State == tables.Failed && w.mailbox.rejectedAt(target{m.ID, i}) != 0:
			if n := w.mailbox.bounceCount(m.ID); n != 1 && (n > 0 || !p.hasPendingDSN(m.ID)) {
				w.violate("%s: %s to recipient %d was rejected, but the sender got %d bounces", p.machine.name, m.ID, i, n)
			}
		case r.State == tables.Delivered && len(ds) == 0:
			w.violate("%s: %s to recipient %d is marked as delivered, but the mailbox server does not have it", p.machine.name, m.ID, i)
		case r.State == tables.Pending && len(ds) > 0 && !ds[len(ds)-1].uncertain && time.Since(ds[len(ds)-1].at) > reportTimeout:
			w.violate("%s: %s to recipient %d was delivered, but is still pending", p.machine.name, m.ID, i)
		case r.State != tables.Delivered && r.State != tables.Pending:
			w.violate("%s: %s to recipient %d is %v: %v", p.machine.name, m.ID, i, r.State, r.Reply)
		}
	}
}

// hasPendingDSN reports whether a DSN for the given message is still queued.
func (p *process) hasPendingDSN(id mail.ID) bool {
	v := p.engine.State().View()
	defer v.Close()
	for m := range v.Messages(id) {
		if m.Origin == id && m.Active() {
			return true
		}
	}
	return false
}

// checkExpiry advances the clocks past the hold time and all other expiry
// times, then checks that every message and its content is removed.
func (w *world) checkExpiry() {
	// Content can only be removed from sealed segments. Restart each member so
	// that it seals its current segments and starts a new one.
	for _, m := range w.machines {
		m.stop()
		w.restart(m)
	}
	// The first jump makes deferred mail due. The second expires shadow
	// messages that were never acknowledged.
	for _, jump := range []time.Duration{4 * days, expiration + 4*days} {
		for _, m := range w.machines {
			m.clock.set(w.maxSkew + jump)
		}
		w.recordClockSkew()
		then := mail.At(time.Now().Add(w.maxSkew - time.Hour))
		is := func() bool {
			if !w.hasReached(then) {
				w.confirmClocks()
				return false
			}
			return w.idle()
		}
		if err := w.waitFor("all mail is delivered", settleTimeout, is); err != nil {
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

// confirmClocks confirms a forward clock jump, as an administrator would, so
// that state machine time can follow it.
func (w *world) confirmClocks() {
	_, _ = w.propose(command.KindTick, command.Tick{Clocks: command.ClocksConfirmed}) // may fail during a fault
}

// hasReached reports whether every running member's state machine time is at or
// past the given time.
func (w *world) hasReached(then mail.Time) bool {
	reached := true
	w.forEachProcess(func(p *process) {
		if _, now := p.engine.State().Applied(); now < then {
			reached = false
		}
	})
	return reached
}

// leftovers yields the content that p should have removed by now, along with
// the reason. That covers both messages kept past the hold time and expired
// content that no message refers to.
func (p *process) leftovers() iter.Seq2[mail.Content, string] {
	return func(yield func(mail.Content, string) bool) {
		v := p.engine.State().View()
		defer v.Close()
		now := v.Tables.Applied().Time
		for m := range v.Messages(mail.ID{}) {
			late := m.Finished != 0 && m.HoldStart().Add(v.Params().SafetyNetHoldTime+time.Minute) < now
			if late && !m.IsRetained() && !yield(m.Content, "message "+m.ID.String()+" was retained past the hold time") {
				return
			}
		}
		for c := range p.engine.Content().Contents {
			if now <= c.NotAfter {
				continue
			}
			if _, ok := v.LookupContent(c.ID); !ok && !yield(c, "unreferenced and expired") {
				return
			}
		}
	}
}
