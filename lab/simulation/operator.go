package simulation

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// operator changes the membership, one member at a time: a member loses its disk
// and is replaced, is drained, or is removed and joins again later. Each change
// starts when all members are up and have all their data, because the loss of a second
// disk before that may lose mail. Other faults can happen during the change.
type operator struct {
	*world
	rng *rand.Rand
	wg  sync.WaitGroup
}

// memberChanges are the names of these changes in the statistics.
var memberChanges = []string{"disk lost", "removal", "drain"}

// run starts changes until stop is closed. Use finish to wait for the last one.
func (o *operator) run(stop <-chan struct{}) {
	for !sleep(stop, time.Duration(1+o.rng.IntN(8))*time.Second) {
		members := o.members()
		m := members[o.rng.IntN(len(members))]
		change := o.rng.IntN(5)
		for !o.isComplete() {
			if sleep(stop, 200*time.Millisecond) {
				return
			}
		}
		o.checkTwoCopies(nil)
		switch change {
		case 0, 1:
			o.loseDisk(m)
		case 2:
			o.remove(m)
		default:
			o.drain(m, stop)
		}
	}
}

// finish waits until the last change is complete. All faults must be repaired before.
func (o *operator) finish() {
	done := make(chan struct{})
	go func() { o.wg.Wait(); close(done) }()
	over := func() bool {
		o.restartAll()
		select {
		case <-done:
			return true
		default:
			return false
		}
	}
	if err := o.waitFor("the last membership change completes", 5*time.Minute, over); err != nil {
		o.violate("%v", err)
	}
	<-done
}

// isComplete reports whether all members are up and vote, and have all entries that any of them had a moment ago,
// and the content that they must keep.
func (o *operator) isComplete() bool {
	var furthest uint64
	o.forEachProcess(func(p *process) {
		at, _ := p.engine.State().Applied()
		furthest = max(furthest, at)
	})
	running := 0
	o.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		if !p.isReady() || v.Tables.Applied().Index < furthest {
			return
		}
		b, _ := v.Boundary()
		n := 0
		for m := range v.Members() {
			if !m.Up || m.Draining || m.Retired != 0 {
				return
			}
			n++
		}
		if n != o.Shape.Hosts() || len(b.Voters) != n {
			return
		}
		for m := range v.Messages(mail.ID{}) {
			if p.lacks(m) {
				return
			}
		}
		running++
	})
	return running == o.Shape.Hosts()
}

// retry retries a change every second until it succeeds.
func (o *operator) retry(name string, do func() error) {
	for tries := 0; ; tries++ {
		err := do()
		if err == nil {
			return
		}
		if tries == 300 {
			o.violate("%s: %v", name, err)
			return
		}
		time.Sleep(time.Second)
	}
}

// loseDisk destroys the disk of a member and replaces the member.
func (o *operator) loseDisk(m *machine) {
	o.disksGone.Add(1)
	m.setAway(true)
	p := m.process()
	if p == nil || !p.crash() {
		m.setAway(false)
		return
	}
	o.event("destroying disk of %s (%v)", m.name, p.id)
	o.count.countFault("disk lost")
	o.join(m, m.name)
}

// join lets a machine join as a new member, which replaces the named member if any.
func (o *operator) join(m *machine, replaced string) {
	o.mu.Lock()
	seed, pause := o.Seed+o.lastID.Add(1)*1000, time.Duration(o.rng.IntN(20))*time.Second
	o.mu.Unlock()
	m.mu.Lock()
	m.id, m.disk, m.starts = mail.MemberID(o.lastID.Load()), newDisk(seed), 0
	m.mu.Unlock()
	time.Sleep(pause)
	token := m.newToken(replaced)
	o.retry("create token for "+m.name, o.step(command.KindToken, token))
	o.retry("join "+m.name, func() error {
		_, err := o.propose(command.KindMemberAdd, command.MemberAdd{Member: m.row(), Token: token.Hash})
		return err
	})
	o.event("%s joined as %v", m.name, m.row().ID)
	m.setAway(false)
	o.restart(m)
}

// remove removes a member from the boundary, and lets its machine join again. In a shard of two, the spare machine
// joins first instead, because the mail would otherwise stay on one disk.
func (o *operator) remove(m *machine) {
	id, role := m.row().ID, m.currentRole()
	o.event("removing %s (%v)", m.name, id)
	o.count.countFault("removal")
	usesSpare := o.Shape.Size == 2 && !role.isWitness
	if usesSpare {
		o.addSpare(role)
	}
	err := errors.New("not requested yet")
	o.retry("remove "+m.name, func() error {
		if o.isFormer(id) {
			return nil
		}
		if err != nil { // the boundary refuses the removal while it is not safe
			_, err = o.propose(command.KindMemberRemove, command.MemberRemove{Member: id})
		}
		return errors.Join(err, errors.New("still a member"))
	})
	o.checkTwoCopies(m)
	o.disksGone.Add(1)
	m.setAway(true)
	m.kill()
	if usesSpare {
		o.spare.Store(m)
	} else {
		o.join(m, "")
	}
}

// addSpare lets the spare machine join, and waits until it votes. It may still lack the delivered mail then.
func (o *operator) addSpare(r role) {
	m := o.spare.Swap(nil)
	m.mu.Lock()
	m.role = r
	m.mu.Unlock()
	o.join(m, "")
	o.retry("wait for promotion of "+m.name, func() error {
		if p := m.process(); p != nil && p.engine.State().Settings().Voter(p.id) {
			return nil
		}
		return errors.New("not a voter")
	})
}

func (o *operator) isFormer(id mail.MemberID) (was bool) {
	o.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		if _, ok := v.Former(id); ok {
			was = true
		}
	})
	return was
}

// drain drains a member for at most a minute.
func (o *operator) drain(m *machine, stop <-chan struct{}) {
	id := m.row().ID
	o.event("draining %s", m.name)
	o.count.countFault("drain")
	o.retry("drain "+m.name, func() error { _, err := o.propose(command.KindDrain, command.Drain{Member: id}); return err })
	for end := time.Now().Add(time.Minute); !o.isDrained(id) && time.Now().Before(end) && !sleep(stop, time.Second); {
	}
	o.event("%s drained: %v", m.name, o.isDrained(id))
	o.retry("stop draining "+m.name, func() error {
		_, err := o.propose(command.KindDrain, command.Drain{Member: id, Stop: true})
		return err
	})
}

func (w *world) isDrained(id mail.MemberID) (is bool) {
	w.forEachProcess(func(p *process) {
		row := p.engine.State().Settings().Member(id)
		is = is || row != nil && row.Drained != 0
	})
	return is
}

func (m *machine) isAway() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.away
}

func (m *machine) setAway(is bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.away = is
}
