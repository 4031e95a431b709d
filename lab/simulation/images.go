package simulation

import (
	"errors"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/member/recovery"
	"mailraft/store/raftlog"
)

// Operators copy disks, practise recoveries with the copies, and start one of them by mistake. No such process may stop
// a working majority. This file makes the images, and starts one as the intruder. Package peering decides the rest.

// image is a copy of the disk of a member.
type image struct {
	id     mail.MemberID
	starts uint64
	disk   *disk
}

// copyDisk returns an image of the disk at this moment, as a hypervisor takes it.
func (m *machine) copyDisk() image {
	synctest.Wait() // no process writes while the files and the log are copied
	m.mu.Lock()
	defer m.mu.Unlock()
	d := newDisk(m.world.Seed)
	d.fs, d.log = m.disk.fs, m.disk.log
	d.crash() // makes the copy
	return image{id: m.id, starts: m.starts, disk: d}
}

// insert gives a stopped machine the disk of an image.
func (m *machine) insert(i image) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.id, m.starts, m.disk = i.id, i.starts, i.disk
}

// takeImage takes an image of the victim, which is some seconds old when it is started.
func (s *scene) takeImage() error {
	s.image = s.victim.copyDisk()
	return nil
}

// copyBoundary returns another network with stopped copies of all members.
func (s *scene) copyBoundary() *world {
	o := s.Options
	o.Log = s.log.Named("elsewhere")
	elsewhere := newWorld(o)
	for i, m := range s.machines {
		elsewhere.machines[i].insert(m.copyDisk())
	}
	return elsewhere
}

// takeImageFrom takes an image of a machine in another network, and ends all processes there.
func (s *scene) takeImageFrom(m *machine) {
	s.image = m.copyDisk()
	m.world.killAll()
	for _, text := range m.world.violations {
		s.violate("cloned cluster: %s", text)
	}
}

// runFork runs copies of all members elsewhere, so that they get another history with a higher term.
func (s *scene) runFork() error {
	elsewhere := s.copyBoundary()
	defer s.takeImageFrom(elsewhere.machines[s.victim.i])
	return elsewhere.waitFor("the clones accept mail", settleTime, elsewhere.isWhole)
}

// runDrill recovers the boundary elsewhere with a copy of the victim. The survivor stays the only voter, and so
// has a quorum wherever it runs, or it gets new members, and has no quorum without them.
func (s *scene) runDrill() error {
	elsewhere := s.copyBoundary()
	survivor := elsewhere.machines[s.victim.i]
	defer s.takeImageFrom(survivor)
	if err := survivor.recoverAlone(); err != nil || s.chance(2) {
		return err
	}
	return elsewhere.replaceLost(survivor)
}

// recoverInEarnest recovers the boundary itself, and replaces the other members. The image is the disk of one of
// these, which was not lost after all.
func (s *scene) recoverInEarnest() error {
	survivor := s.machines[s.number(s.Shape.Members())] // not the witness, which has no mail
	s.victim = s.machines[(survivor.i+1)%len(s.machines)]
	for _, m := range s.machines {
		m.kill()
	}
	s.image = s.victim.copyDisk()
	if err := survivor.recoverAlone(); err != nil {
		return err
	}
	return s.replaceLost(survivor)
}

// recoverAlone does what "mailraft boundary recover" does, and starts the member.
func (m *machine) recoverAlone() error {
	w := m.world
	c, err := m.config()
	if err != nil {
		return err
	}
	fatal := func(err error) { w.violate("recover %s: %v", m.name, err) }
	fs, log := m.device().open(nil, fatal)
	db, err := raftlog.WithJournal(log, fs, journalName, 0)
	if err != nil {
		return err
	}
	stores, err := datadir.OpenTables(&c, fs, w.log, fatal)
	if err != nil {
		return err
	}
	dir := &datadir.Offline{Stores: stores, Identity: &datadir.Identity{ID: m.row().ID, Name: m.name}}
	createErr := dir.Identity.Create(w.newDir(), nil)
	guarded := raftlog.Guard(db, raftlog.Options{Logger: w.log, Fatal: fatal})
	err = errors.Join(createErr, stores.UseLog(guarded))
	if err == nil {
		_, err = recovery.RecoverOpened(dir, recovery.RecoverOrder{Consent: boundaryName})
	}
	if err := errors.Join(err, stores.Close()); err != nil {
		return err
	}
	w.restart(m)
	return w.waitFor("the survivor becomes leader", settleTime, func() bool {
		p := m.process()
		return p != nil && p.engine.Node().Lease().Valid()
	})
}

// replaceLost lets all machines but the survivor join as new members.
func (w *world) replaceLost(survivor *machine) error {
	for _, m := range w.machines {
		if m != survivor {
			w.ops.join(m, m.name)
		}
	}
	return w.waitFor("the new members accept mail", settleTime, w.isWhole)
}

// startIntruder starts the image, either at an address of its own, or at the address of the victim, which is then off.
// Sometimes a member restarts meanwhile, and so forgets that its majority has worked.
func (s *scene) startIntruder() {
	m := &machine{world: s.world, i: s.outside() + 1, name: "intruder", clock: &clock{start: time.Now().Add(-time.Hour), rate: 1}}
	m.insert(s.image)
	m.role = s.victim.role
	if s.chance(2) {
		m.name = s.victim.name
		s.victim.kill()
	}
	s.event("starting disk image at address %s", m.name)
	s.intruder.Store(m)
	s.restart(m)

	other := s.machines[s.number(len(s.machines))]
	if other.process() == nil || s.chance(2) {
		return
	}
	s.tasks.Go(func() {
		time.Sleep(s.between(0, 10*time.Second))
		s.event("restarting %s", other.name)
		other.kill()
		s.restart(other)
	})
}

func (s *scene) removeIntruder() {
	if m := s.intruder.Swap(nil); m != nil {
		m.kill()
	}
}

func (m *machine) isIntruder() bool { return m.i > m.world.outside() }
