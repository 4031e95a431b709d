package simulation

import (
	"math/rand/v2"
	"time"
)

// This file makes things fail during a simulation: processes, networks, disks and clocks. The seed of the run chooses the
// faults and their times.

// faults injects random faults until end. Each fault is repaired after some time.
type faults struct {
	*world
	rng  *rand.Rand
	stop <-chan struct{}
	end  time.Time
}

// fault is a fault that do injects into a machine, and repairs after length.
type fault struct {
	name   string
	weight int
	do     func(f *faults, m *machine, length time.Duration)
}

var faultTable = []fault{
	{"crash", 5, (*faults).crashMember},
	{"power loss everywhere", 2, (*faults).losePower},
	{"isolate", 6, (*faults).isolate},
	{"cut one way", 4, (*faults).cutOneWay},
	{"break connections", 3, (*faults).breakConns},
	{"slow network", 2, (*faults).slowNetwork},
	{"cut off from the mailbox server", 2, (*faults).cutMailbox},
	{"stall disk", 4, (*faults).stallDisk},
	{"full disk", 3, (*faults).limitSpace},
	{"failing disk", 2, (*faults).failSync},
	{"disk without any space", 2, (*faults).fillDisk},
	{"wrong clock", 3, (*faults).setClock},
	{"wrong clocks everywhere", 1, (*faults).setAllClocks},
}

func (f *faults) run() {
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
		f.begin(faultTable[chosen], f.length())
		if sleep(f.stop, time.Duration(500+f.rng.IntN(9000))*time.Millisecond) {
			return
		}
	}
}

func (f *faults) begin(x fault, length time.Duration) {
	members := f.members()
	m := members[f.rng.IntN(len(members))]
	f.event("%s: %s for %v", x.name, m.name, length)
	f.count.countFault(x.name)
	f.tasks.Go(func() { x.do(f, m, length) })
}

// repeatFault injects the fault chosen in Options.Only, long enough for a takeover, with
// pauses in which the boundary recovers.
func (f *faults) repeatFault() {
	sleep(f.stop, f.span)
	for _, x := range faultTable {
		if x.name == f.Only {
			f.begin(x, 2*f.span)
		}
	}
	sleep(f.stop, 2*f.span)
}

// length draws the duration of a fault: from 0.1 seconds to three times
// shadow-resubmit-time-span, after which members are declared down.
func (f *faults) length() time.Duration {
	most := 3 * f.span
	for range f.rng.IntN(2) * f.rng.IntN(4) {
		most /= 3
	}
	return 100*time.Millisecond + time.Duration(f.rng.Int64N(int64(most)))
}

func (f *faults) crashMember(m *machine, length time.Duration) {
	p := m.process()
	if p == nil || !p.crash() {
		return
	}
	f.count.crashes.Add(1)
	sleep(f.stop, length)
	f.restart(m)
}

// restart starts a member unless it runs, is being replaced, or has a full disk.
func (w *world) restart(m *machine) {
	m.mu.Lock()
	busy := m.running != nil || m.starting || m.away || m.disk.is(diskFull)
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

func (f *faults) losePower(_ *machine, length time.Duration) {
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

// isolate cuts a member off from the other members, but not from the clients and
// the mailbox server.
func (f *faults) isolate(m *machine, length time.Duration) {
	var ways [][2]int
	for _, o := range f.machines {
		if o != m {
			ways = append(ways, [2]int{o.i, m.i}, [2]int{m.i, o.i})
		}
	}
	f.cutFor(length, ways...)
}

func (f *faults) cutOneWay(m *machine, length time.Duration) {
	other := (m.i + 1) % len(f.machines)
	f.cutFor(length, [2]int{m.i, other})
}

func (f *faults) cutMailbox(m *machine, length time.Duration) {
	f.cutFor(length, [2]int{m.i, f.outside()}, [2]int{f.outside(), m.i})
}

func (f *faults) cutFor(length time.Duration, ways ...[2]int) {
	f.net.cut(true, ways...)
	sleep(f.stop, length)
	f.net.cut(false, ways...)
}

func (f *faults) breakConns(m *machine, _ time.Duration) { f.net.breakConns(m.i, -1) }

func (f *faults) slowNetwork(_ *machine, length time.Duration) {
	f.net.setSlow(min(length/4, 3*time.Second))
	sleep(f.stop, length)
	f.net.setSlow(0)
}

// stallDisk blocks every sync. The Raft log gives up after ten seconds.
func (f *faults) stallDisk(m *machine, length time.Duration) {
	length = min(length, 30*time.Second)
	m.excuse()
	m.device().stall(length)
	sleep(f.stop, length)
}

func (f *faults) limitSpace(m *machine, length time.Duration) {
	m.device().set([]diskFault{diskLow, diskContentFull}[m.i%2])
	sleep(f.stop, length)
	m.device().set(0)
}

// fillDisk fails all writes, so that the process stops.
func (f *faults) fillDisk(m *machine, length time.Duration) {
	if m.process() == nil {
		return
	}
	m.excuse()
	d := m.device()
	d.set(diskFull)
	sleep(f.stop, length)
	d.set(0)
	f.restart(m)
}

func (f *faults) failSync(m *machine, length time.Duration) {
	if m.process() == nil {
		return
	}
	m.excuse()
	m.device().set(diskFailing)
	sleep(f.stop, length)
	if m.process() == nil {
		f.restart(m)
	}
}

// excuse allows the process to stop because of an injected disk fault.
func (m *machine) excuse() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.excused = true
}

// device returns the current disk of the machine.
func (m *machine) device() *disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.disk
}

const days = 24 * time.Hour

func (f *faults) setClock(m *machine, length time.Duration) {
	if off := m.clock.off(); off != 0 {
		return
	}
	m.clock.set([]time.Duration{3 * days, -days, time.Hour, -10 * time.Second}[m.i%4])
	f.noteClocks()
	sleep(f.stop, 2*length)
	m.clock.set(0)
}

// setAllClocks sets all clocks three days ahead, as a broken time server would, and
// corrects them later. Depending on the chosen machine, an administrator confirms the wrong time.
func (f *faults) setAllClocks(chosen *machine, length time.Duration) {
	for _, m := range f.machines {
		m.clock.set(3 * days)
	}
	f.noteClocks()
	sleep(f.stop, length)
	if chosen.i%2 == 0 {
		f.confirmClocks()
	}
	sleep(f.stop, length)
	for _, m := range f.machines {
		m.clock.set(0)
	}
}

// noteClocks records how far the clocks of a majority were ever ahead. State machine
// time may be that far ahead, but not further. During a removal, the majority is that of one voter fewer.
func (w *world) noteClocks() {
	for _, at := range w.machines {
		n := 0
		for _, m := range w.machines {
			if m.clock.off() >= at.clock.off() {
				n++
			}
		}
		w.mu.Lock()
		if n > (w.Shape.Hosts()-1)/2 {
			w.ahead = max(w.ahead, at.clock.off())
		}
		w.mu.Unlock()
	}
}

// heal repairs all faults and starts all members.
func (w *world) heal() {
	w.net.heal()
	for _, m := range w.machines {
		m.device().set(0)
		m.device().stall(0)
		m.clock.set(0)
		w.restart(m)
	}
}

// restartAll starts all members that have stopped. It is needed after heal, because a sync that hung before keeps hanging.
func (w *world) restartAll() {
	for _, m := range w.machines {
		w.restart(m)
	}
}

// restartStopped restarts processes that have been down for more than 40 seconds.
func (w *world) restartStopped(stop <-chan struct{}) {
	idle := map[*machine]int{}
	for !sleep(stop, time.Second) {
		for _, m := range w.machines {
			if m.process() != nil {
				idle[m] = 0
				continue
			}
			if idle[m]++; idle[m] > 40 {
				w.restart(m)
			}
		}
	}
}
