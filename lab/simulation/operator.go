package simulation

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// operator simulates an administrator making membership changes, one at a time:
// replacing a member that lost its disk, draining a member, or removing one and
// rejoining it later.
//
// It waits for all members to be up and fully replicated before each change,
// because losing a second disk any sooner could legitimately lose mail. Other
// faults can still occur during a change.
type operator struct {
	*world
	rng *rand.Rand
	wg  sync.WaitGroup
}

// memberChanges lists the names under which membership changes appear in Result.Faults.
var memberChanges = []string{"disk lost", "removal", "drain"}

// run makes random membership changes until stop is closed. Call finish to wait
// for the last one.
func (o *operator) run(stop <-chan struct{}) {
	for !sleep(stop, time.Duration(1+o.rng.IntN(8))*time.Second) {
		members := o.members()
		m := members[o.rng.IntN(len(members))]
		change := o.rng.IntN(5)
		for !o.isFullyReplicated() {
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

// finish waits for the last change to complete. All faults must have been
// cleared first.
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

// isFullyReplicated reports whether it's safe to start a change. Every member
// must be up, be a voter, have caught up with the others as of the start of the
// call, and have all the content it should.
func (o *operator) isFullyReplicated() bool {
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
			if !m.Up || m.Draining || m.IsRetired() {
				return
			}
			n++
		}
		if n != o.Topology.Hosts() || len(b.Voters) != n {
			return
		}
		for m := range v.Messages(mail.ID{}) {
			if p.isMissing(m) {
				return
			}
		}
		running++
	})
	return running == o.Topology.Hosts()
}

// retry calls do once a second until it succeeds. After 300 retries, it records
// a violation and gives up.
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

// loseDisk destroys m's disk and rejoins the machine as a replacement member.
func (o *operator) loseDisk(m *machine) {
	o.disksGone.Add(1)
	m.setDetached(true)
	p := m.process()
	if p == nil || !p.crash() {
		m.setDetached(false)
		return
	}
	o.event("destroying disk of %s (%v)", m.name, p.id)
	o.count.countFault("disk lost")
	o.join(m, m.name)
}

// join gives m an empty disk and adds it to the cluster as a new member. If
// replaced isn't empty, it names the member being replaced.
func (o *operator) join(m *machine, replaced string) {
	o.mu.Lock()
	seed, delay := o.Seed+o.lastID.Add(1)*1000, time.Duration(o.rng.IntN(20))*time.Second
	o.mu.Unlock()
	m.mu.Lock()
	m.id, m.disk, m.starts = mail.MemberID(o.lastID.Load()), newDisk(seed), 0
	m.mu.Unlock()
	time.Sleep(delay)
	token := m.newToken(replaced)
	o.retry("create token for "+m.name, o.step(command.KindToken, token))
	o.retry("join "+m.name, func() error {
		_, err := o.propose(command.KindMemberAdd, command.MemberAdd{Member: m.row(), Token: token.Hash})
		return err
	})
	o.event("%s joined as %v", m.name, m.row().ID)
	m.setDetached(false)
	o.restart(m)
}

// remove removes m from the cluster, then rejoins it as a new member. In a
// two-member shard, that would leave mail on a single disk, so the spare
// machine joins first and m becomes the new spare.
func (o *operator) remove(m *machine) {
	id, role := m.row().ID, m.currentRole()
	o.event("removing %s (%v)", m.name, id)
	o.count.countFault("removal")
	usesSpare := o.Topology.Size == 2 && !role.isWitness
	if usesSpare {
		o.addSpare(role)
	}
	err := errors.New("not requested yet")
	o.retry("remove "+m.name, func() error {
		if o.isFormer(id) {
			return nil
		}
		if err != nil { // the cluster rejects the removal until it's safe
			_, err = o.propose(command.KindMemberRemove, command.MemberRemove{Member: id})
		}
		return errors.Join(err, errors.New("still a member"))
	})
	o.checkTwoCopies(m)
	o.disksGone.Add(1)
	m.setDetached(true)
	m.kill()
	if usesSpare {
		o.spare.Store(m)
	} else {
		o.join(m, "")
	}
}

// addSpare joins the spare machine in role r and waits for it to become a
// voter. It may still be missing delivered mail at that point.
func (o *operator) addSpare(r role) {
	m := o.spare.Swap(nil)
	m.mu.Lock()
	m.role = r
	m.mu.Unlock()
	o.join(m, "")
	o.retry("wait for promotion of "+m.name, func() error {
		if p := m.process(); p != nil && p.engine.State().Settings().IsVoter(p.id) {
			return nil
		}
		return errors.New("not a voter")
	})
}

func (o *operator) isFormer(id mail.MemberID) (former bool) {
	o.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		if _, ok := v.FormerMember(id); ok {
			former = true
		}
	})
	return former
}

// drain drains m for up to a minute, then returns it to service.
func (o *operator) drain(m *machine, stop <-chan struct{}) {
	id := m.row().ID
	o.event("draining %s", m.name)
	o.count.countFault("drain")
	o.retry("drain "+m.name, func() error { _, err := o.propose(command.KindDrain, command.Drain{Member: id}); return err })
	for end := time.Now().Add(time.Minute); !o.isDrained(id) && time.Now().Before(end) && !sleep(stop, time.Second); {
	}
	o.event("%s drained: %v", m.name, o.isDrained(id))
	o.retry("stop draining "+m.name, func() error {
		_, err := o.propose(command.KindDrain, command.Drain{Member: id, Undrain: true})
		return err
	})
}

func (w *world) isDrained(id mail.MemberID) (drained bool) {
	w.forEachProcess(func(p *process) {
		row := p.engine.State().Settings().Member(id)
		drained = drained || row != nil && row.DrainedAt != 0
	})
	return drained
}

func (m *machine) isDetached() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.detached
}

func (m *machine) setDetached(detached bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.detached = detached
}
