package simulation

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
	"mailraft/lab/internal/shape"
	"mailraft/member/config"

	"github.com/hashicorp/raft"
)

// This file carries out a formation test's plan. The hosts report each step that
// they take, and the next fault is injected before that step continues.

// A formationPlan says how the hosts start, and what goes wrong.
type formationPlan struct {
	seed     int64
	topology shape.Topology
	starts   []time.Duration // when each host boots; if nil, they're 100 ms apart, with the founder last
	faults   []interruption  // injected in this order
	forbid   forbidPolicy
	// prefersRecovery chooses "boundary recover" over starting again, when the
	// quorum is lost before any mail was accepted.
	prefersRecovery bool
}

// forbidPolicy says when the administrator sets cluster.forbid-formation.
type forbidPolicy int

const (
	forbidNever     forbidPolicy = iota
	forbidAfterMail              // as the guides advise
	forbidAlways
)

// An interruption is a fault, and the point at which to inject it.
type interruption struct {
	// step names that point, such as "m2-m1.join.response.1" for the first time
	// that m1 is about to respond to m2's join request. If it's empty, the fault
	// comes skip steps after the previous one.
	step   string
	skip   int
	kind   faultKind
	victim int           // index of the host
	length time.Duration // until the fault is repaired
	isSlow bool          // the step doesn't continue until a few seconds after that
}

// name returns the kind of fault, in a form that suits a subtest.
func (x interruption) name() string {
	if x.isSlow {
		return "slow-" + string(x.kind)
	}
	return string(x.kind)
}

type faultKind string

const (
	faultCrash     faultKind = "crash"
	faultPartition faultKind = "partition"
	faultWipe      faultKind = "wipe"
	faultUnmount   faultKind = "unmount" // the victim runs with an empty directory, then restarts with its disk
	faultClone     faultKind = "clone"   // an empty host with the victim's name runs at another address
)

// formationRun holds the state of a formation test.
type formationRun struct {
	*world
	plan            formationPlan
	hosts           []*host
	cluster         config.Cluster // the same on every host
	isForbidden     atomic.Bool    // cluster.forbid-formation
	isLossConfirmed atomic.Bool    // the administrator has allowed replacements that lose mail

	mu         sync.Mutex // never held while virtual time passes
	steps      []string   // in the order that they were taken
	stepCounts map[string]int
	pending    []interruption // yet to be injected
	repairs    int            // timers that haven't fired yet
	isOver     bool
	foundings  []founding
	mostVoters map[string]int // by cluster ID
	accepted   []acceptance
}

// formationResult describes how a formation test ended.
type formationResult struct {
	steps      []string // until the cluster had formed
	missed     int      // faults whose step wasn't taken in this run, and that were injected later
	remedies   []remedy
	violations []string
}

// runFormation carries out plan. It must be called inside a testing/synctest bubble.
func runFormation(o Options, plan formationPlan) (r formationResult) {
	o.Seed, o.Topology, o.scenario = plan.seed, plan.topology, "formation"
	f := &formationRun{
		world:      newWorld(o),
		plan:       plan,
		stepCounts: map[string]int{},
		pending:    slices.Clone(plan.faults),
		mostVoters: map[string]int{},
	}
	if err := f.play(&r); err != nil {
		f.violate("%v", err)
	}

	f.locked(func() {
		f.isOver = true
		for _, h := range f.hosts {
			f.halt(h)
		}
	})
	f.killAll()
	r.violations = f.violations
	return r
}

func (f *formationRun) play(r *formationResult) error {
	if err := f.install(); err != nil {
		return err
	}

	for left := f.faultsLeft(); left > 0; left = f.faultsLeft() {
		if !f.awaitFault(left) {
			r.missed++
		}
	}
	err := f.waitFor("all faults are repaired", time.Hour, func() (isDone bool) {
		f.locked(func() { isDone = f.repairs == 0 })
		return isDone
	})
	if err != nil {
		return err
	}

	if r.remedies, err = f.settle(); err != nil || f.hasViolations() {
		return err
	}
	f.locked(func() { r.steps = slices.Clone(f.steps) })
	return f.checkMail()
}

func (f *formationRun) faultsLeft() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.pending)
}

// awaitFault waits until there are fewer than left faults to inject. If the hosts
// don't get to the next one's step, it injects that fault itself. It returns false
// if that was a named step, which can be skipped because timing varies.
func (f *formationRun) awaitFault(left int) (isOnTime bool) {
	isNamed := f.plan.faults[len(f.plan.faults)-left].step != ""
	_ = f.waitFor("the next fault", time.Minute, func() bool { return f.faultsLeft() < left || isNamed && f.isFormed() })
	time.Sleep(time.Second) // a cluster that has just formed still has to accept mail

	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.pending) < left {
		return true
	}
	f.injectNext()
	return !isNamed
}

// install gives every host the same configuration and an empty disk, and schedules its first boot.
func (f *formationRun) install() error {
	// The port is out of range, so that "boundary recover" can't probe the real network.
	f.addrSuffix, f.onStored = ".invalid:99999", f.watchMembership
	f.isForbidden.Store(f.plan.forbid == forbidAlways)
	f.cluster = config.Cluster{Name: boundaryName, Members: map[string]string{}, JoinSecretFile: filepath.Join(f.dir, "join-secret")}
	for _, m := range f.machines {
		m.detached = true // only its daemon may start it
		f.hosts = append(f.hosts, &host{machine: m})
		f.cluster.Members[m.name] = m.name + f.addrSuffix
		if m.role.isWitness {
			f.cluster.Witness = m.name
		}
		for _, other := range f.machines {
			if other != m {
				m.peers = append(m.peers, other.name+f.addrSuffix)
			}
		}
	}
	if err := os.WriteFile(f.cluster.JoinSecretFile, []byte("abcdefghijklmnopqrstuvwxyz0123456789"), 0o600); err != nil {
		return err
	}

	f.locked(func() {
		for i, h := range f.hosts {
			start := time.Duration(len(f.hosts)-i) * 100 * time.Millisecond
			if f.plan.starts != nil {
				start = f.plan.starts[i]
			}
			f.mountEmpty(h)
			f.after(start, func() { f.boot(h) })
		}
	})
	return nil
}

func (f *formationRun) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// after calls repair after delay, with f.mu held. The caller must hold it too.
func (f *formationRun) after(delay time.Duration, repair func()) {
	f.repairs++
	f.tasks.Go(func() {
		time.Sleep(delay)
		f.locked(func() {
			repair()
			f.repairs--
		})
	})
}

// step records that d is taking the named step, and injects any faults that are due.
func (f *formationRun) step(d *daemon, name string) {
	var pause time.Duration
	f.locked(func() {
		if d.ctx.Err() != nil {
			return
		}
		f.stepCounts[name]++
		name = fmt.Sprint(name, ".", f.stepCounts[name])
		f.steps = append(f.steps, name)
		if len(f.pending) == 0 {
			return
		}

		next := &f.pending[0]
		next.skip--
		if next.step == name || next.step == "" && next.skip <= 0 {
			f.event("at step %s:", name)
			if next.isSlow {
				pause = next.length + 3*time.Second
			}
			f.injectNext()
		}
	})
	if pause > 0 {
		sleep(d.ctx.Done(), pause)
	}
}

// watchMembership makes a step of each Raft configuration that a member stores.
func (f *formationRun) watchMembership(p *process, logs []*raft.Log) {
	for _, l := range logs {
		if l.Type != raft.LogConfiguration || p.dead() {
			continue
		}
		servers := raft.DecodeConfiguration(l.Data).Servers
		voters := slices.DeleteFunc(servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter })

		var d *daemon
		f.locked(func() {
			id := p.port.self.Boundary
			f.mostVoters[id] = max(f.mostVoters[id], len(voters))
			d = f.hosts[p.machine.i].daemon
		})
		if d != nil {
			d.step("membership")
		}
	}
}

// injectNext injects the next fault, along with any that follow it immediately.
// f.mu must be held.
func (f *formationRun) injectNext() {
	for isDue := true; isDue; isDue = len(f.pending) > 0 && f.pending[0].step == "" && f.pending[0].skip == 0 {
		f.inject(f.pending[0])
		f.pending = f.pending[1:]
	}
}

func (f *formationRun) inject(x interruption) {
	h := f.hosts[x.victim]
	f.event("%s of %s for %v", x.kind, h.name, x.length)
	boot := func() { f.boot(h) }

	switch x.kind {
	case faultCrash:
		f.halt(h)
		f.after(x.length, boot)
	case faultPartition:
		f.isolate(h, true)
		f.after(x.length, func() { f.isolate(h, false) })
	case faultWipe:
		f.halt(h)
		f.mountEmpty(h)
		f.after(x.length, boot)
	case faultUnmount:
		f.halt(h)
		original := h.volume
		f.mountEmpty(h)
		boot()
		f.after(x.length, func() {
			f.event("%s has its disk back", h.name)
			f.halt(h)
			h.volume, original.mounted, original.returned = original, time.Now(), true
			boot()
		})
	case faultClone:
		clone := &host{machine: &machine{world: f.world, i: f.outside() + int(f.lastID.Add(1)), name: h.name, role: h.role}}
		f.mountEmpty(clone)
		f.boot(clone)
		f.after(x.length, func() { f.halt(clone) })
	}
}

// isolate cuts or restores the links between h and the other hosts.
func (f *formationRun) isolate(h *host, isCut bool) {
	for _, other := range f.hosts {
		if other != h {
			f.net.setCut(isCut, [2]int{h.i, other.i}, [2]int{other.i, h.i})
		}
	}
}

// hasMajority reports whether most of the voters' disks are mounted. f.mu must be held.
func (f *formationRun) hasMajority(voters []mail.MemberID) bool {
	mounted := 0
	for _, h := range f.hosts {
		if slices.Contains(voters, h.volume.contents.Member) {
			mounted++
		}
	}
	return mounted > len(voters)/2
}
