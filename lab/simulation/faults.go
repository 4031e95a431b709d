package simulation

import (
	"math/rand/v2"
	"time"
)

// This file injects Run's random process, network, disk and clock faults. The
// seed determines which faults occur and when.

// faultInjector injects random faults until end. Each fault clears itself after
// a while, and faults may overlap.
type faultInjector struct {
	*world
	rng  *rand.Rand
	stop <-chan struct{}
	end  time.Time
}

// fault is an entry in faultTable. Its do function injects the fault on m and
// clears it after roughly length. weight is its relative probability.
type fault struct {
	name   string
	weight int
	do     func(f *faultInjector, m *machine, length time.Duration)
}

var faultTable = []fault{
	{"crash", 5, (*faultInjector).crashMember},
	{"power loss everywhere", 2, (*faultInjector).losePower},
	{"isolate", 6, (*faultInjector).isolate},
	{"cut one way", 4, (*faultInjector).cutOneWay},
	{"break connections", 3, (*faultInjector).breakConns},
	{"slow network", 2, (*faultInjector).slowNetwork},
	{"cut off from the mailbox server", 2, (*faultInjector).cutMailbox},
	{"stall disk", 4, (*faultInjector).stallDisk},
	{"full disk", 3, (*faultInjector).limitSpace},
	{"failing disk", 2, (*faultInjector).failSync},
	{"disk without any space", 2, (*faultInjector).fillDisk},
	{"wrong clock", 3, (*faultInjector).setClock},
	{"wrong clocks everywhere", 1, (*faultInjector).setAllClocks},
}

func (f *faultInjector) run() {
	total := 0
	for _, x := range faultTable {
		total += x.weight
	}
	for time.Now().Before(f.end) {
		if f.Only != "" {
			f.repeatFault()
			continue
		}
		pick, chosen := f.rng.IntN(total), 0
		for pick >= faultTable[chosen].weight {
			pick -= faultTable[chosen].weight
			chosen++
		}
		f.inject(faultTable[chosen], f.randomLength())
		if sleep(f.stop, time.Duration(500+f.rng.IntN(9000))*time.Millisecond) {
			return
		}
	}
}

func (f *faultInjector) inject(x fault, length time.Duration) {
	members := f.members()
	m := members[f.rng.IntN(len(members))]
	f.event("%s: %s for %v", x.name, m.name, length)
	f.count.countFault(x.name)
	f.tasks.Go(func() { x.do(f, m, length) })
}

// repeatFault runs one cycle of the fault named by Options.Only. The fault
// lasts long enough to trigger a takeover, and the cluster gets time to recover
// between cycles.
func (f *faultInjector) repeatFault() {
	sleep(f.stop, f.span)
	for _, x := range faultTable {
		if x.name == f.Only {
			f.inject(x, 2*f.span)
		}
	}
	sleep(f.stop, 2*f.span)
}

// randomLength returns a fault duration between 100ms and about three times
// shadow-resubmit-time-span. Faults that outlast that span can get a member
// declared down.
func (f *faultInjector) randomLength() time.Duration {
	most := 3 * f.span
	for range f.rng.IntN(2) * f.rng.IntN(4) {
		most /= 3
	}
	return 100*time.Millisecond + time.Duration(f.rng.Int64N(int64(most)))
}

func (f *faultInjector) crashMember(m *machine, length time.Duration) {
	p := m.process()
	if p == nil || !p.crash() {
		return
	}
	f.count.crashes.Add(1)
	sleep(f.stop, length)
	f.restart(m)
}

// restart starts m unless it's already running or starting, is being replaced,
// or has a full disk.
func (w *world) restart(m *machine) {
	m.mu.Lock()
	busy := m.running != nil || m.starting || m.detached || m.disk.hasFault(diskFull)
	m.starting = !busy || m.starting
	m.mu.Unlock()
	if busy {
		return
	}
	if err := m.start(); err != nil {
		w.violate("%v", err)
	}
	m.mu.Lock()
	m.starting = false
	m.mu.Unlock()
}

func (f *faultInjector) losePower(_ *machine, length time.Duration) {
	for _, m := range f.machines {
		if p := m.process(); p != nil && p.crash() {
			f.count.crashes.Add(1)
		}
	}
	sleep(f.stop, length)
	for _, m := range f.machines {
		f.restart(m)
	}
}

// isolate partitions m from the other members. It can still reach the clients
// and the mailbox server.
func (f *faultInjector) isolate(m *machine, length time.Duration) {
	var directions [][2]int
	for _, o := range f.machines {
		if o != m {
			directions = append(directions, [2]int{o.i, m.i}, [2]int{m.i, o.i})
		}
	}
	f.cutFor(length, directions...)
}

func (f *faultInjector) cutOneWay(m *machine, length time.Duration) {
	other := (m.i + 1) % len(f.machines)
	f.cutFor(length, [2]int{m.i, other})
}

func (f *faultInjector) cutMailbox(m *machine, length time.Duration) {
	f.cutFor(length, [2]int{m.i, f.outside()}, [2]int{f.outside(), m.i})
}

func (f *faultInjector) cutFor(length time.Duration, directions ...[2]int) {
	f.net.setCut(true, directions...)
	sleep(f.stop, length)
	f.net.setCut(false, directions...)
}

func (f *faultInjector) breakConns(m *machine, _ time.Duration) { f.net.breakConns(m.i, -1) }

func (f *faultInjector) slowNetwork(_ *machine, length time.Duration) {
	f.net.setSlow(min(length/4, 3*time.Second))
	sleep(f.stop, length)
	f.net.setSlow(0)
}

// stallDisk blocks all syncs for up to 30 seconds. The Raft log times out after
// ten, so the process may exit.
func (f *faultInjector) stallDisk(m *machine, length time.Duration) {
	length = min(length, 30*time.Second)
	m.allowExit()
	m.currentDisk().stall(length)
	sleep(f.stop, length)
}

func (f *faultInjector) limitSpace(m *machine, length time.Duration) {
	m.currentDisk().setFault([]diskFault{diskLow, diskContentFull}[m.i%2])
	sleep(f.stop, length)
	m.currentDisk().setFault(0)
}

// fillDisk makes all writes fail, which causes the process to exit.
func (f *faultInjector) fillDisk(m *machine, length time.Duration) {
	if m.process() == nil {
		return
	}
	m.allowExit()
	d := m.currentDisk()
	d.setFault(diskFull)
	sleep(f.stop, length)
	d.setFault(0)
	f.restart(m)
}

func (f *faultInjector) failSync(m *machine, length time.Duration) {
	if m.process() == nil {
		return
	}
	m.allowExit()
	m.currentDisk().setFault(diskFailing)
	sleep(f.stop, length)
	if m.process() == nil {
		f.restart(m)
	}
}

// allowExit marks m as having a disk fault, so that a fatal error in its
// current process isn't reported as a violation.
func (m *machine) allowExit() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mayExit = true
}

// currentDisk returns m's disk, which changes when the member is replaced.
func (m *machine) currentDisk() *disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.disk
}

const days = 24 * time.Hour

func (f *faultInjector) setClock(m *machine, length time.Duration) {
	if off := m.clock.offset(); off != 0 {
		return
	}
	m.clock.set([]time.Duration{3 * days, -days, time.Hour, -10 * time.Second}[m.i%4])
	f.recordClockSkew()
	sleep(f.stop, 2*length)
	m.clock.set(0)
}

// setAllClocks sets every clock three days ahead, as a broken time server
// would, and later corrects them. If chosen has an even index, an administrator
// also confirms the wrong time.
func (f *faultInjector) setAllClocks(chosen *machine, length time.Duration) {
	for _, m := range f.machines {
		m.clock.set(3 * days)
	}
	f.recordClockSkew()
	sleep(f.stop, length)
	if chosen.i%2 == 0 {
		f.confirmClocks()
	}
	sleep(f.stop, length)
	for _, m := range f.machines {
		m.clock.set(0)
	}
}

// recordClockSkew updates w.maxSkew, the furthest that a majority's clocks have
// ever been ahead. State machine time must not get further ahead than that. The
// majority is computed for one fewer voter, since a removal may be in progress.
func (w *world) recordClockSkew() {
	for _, at := range w.machines {
		n := 0
		for _, m := range w.machines {
			if m.clock.offset() >= at.clock.offset() {
				n++
			}
		}
		w.mu.Lock()
		if n > (w.Topology.Hosts()-1)/2 {
			w.maxSkew = max(w.maxSkew, at.clock.offset())
		}
		w.mu.Unlock()
	}
}

// heal clears all faults and restarts any stopped members.
func (w *world) heal() {
	w.net.heal()
	for _, m := range w.machines {
		m.currentDisk().setFault(0)
		m.currentDisk().stall(0)
		m.clock.set(0)
		w.restart(m)
	}
}

// restartAll starts any stopped members. It's needed even after heal, because a
// sync that was already stalled stays stalled and can still stop its process.
func (w *world) restartAll() {
	for _, m := range w.machines {
		w.restart(m)
	}
}

// restartStopped restarts any process that has been down for more than 40
// seconds. It runs until stop is closed.
func (w *world) restartStopped(stop <-chan struct{}) {
	secondsDown := map[*machine]int{}
	for !sleep(stop, time.Second) {
		for _, m := range w.machines {
			if m.process() != nil {
				secondsDown[m] = 0
				continue
			}
			if secondsDown[m]++; secondsDown[m] > 40 {
				w.restart(m)
			}
		}
	}
}
