package simulation

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
	"mailraft/member"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/store/raftlog"

	"github.com/hashicorp/raft"
)

// The simulation runs the real engine of a member without an operating system. A machine stands in for the host, and a
// process for one run of the member. This file starts, crashes and stops them.

// machine holds the parts of a member that survive a crash: its disk, clocks
// and address.
type machine struct {
	world *world
	i     int
	name  string
	clock *clock

	isBacklogFull atomic.Bool // its cluster port drops pings, as after a long stop of the process

	mu       sync.Mutex
	id       mail.MemberID // member to which the disk belongs
	role     role
	disk     *disk
	starts   uint64
	running  *process // nil if the member is stopped
	starting bool
	away     bool // it is being replaced by another member and must not be started
	excused  bool // a disk fault was injected, so its process may stop
}

// clock simulates the clocks of a machine. The boot-time clock runs slightly fast
// or slow, and the wall clock can be wrong.
type clock struct {
	start time.Time
	rate  float64

	mu    sync.Mutex
	wrong time.Duration
}

// Boot implements cluster.Clock.
func (c *clock) Boot() time.Duration { return time.Duration(float64(time.Since(c.start)) * c.rate) }

// Wall implements cluster.Clock.
func (c *clock) Wall() mail.Time { return mail.At(time.Now().Add(c.off())) }

func (c *clock) off() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wrong
}

func (c *clock) set(wrong time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrong = wrong
}

// process is one run of a member, from its start to its crash.
type process struct {
	machine  *machine
	id       mail.MemberID
	role     role
	disk     *disk
	ctx      context.Context // canceled when the process ends
	cancel   context.CancelFunc
	gone     <-chan struct{} // ctx.Done()
	trans    *raft.InmemTransport
	contents *listener
	log      *raftlog.Store
	engine   *member.Engine
	port     *clusterPort // nil except in episodes

	mu      sync.Mutex
	users   int           // callers that use the engine now
	closing chan struct{} // created when the engine is to be closed; closed when users is 0
}

// enter keeps the engine open until leave is called. It returns false if the
// engine is being closed.
func (p *process) enter() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closing != nil {
		return false
	}
	p.users++
	return true
}

func (p *process) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.users--; p.users == 0 && p.closing != nil {
		close(p.closing)
	}
}

// waitUntilUnused rejects new callers, and waits until the present ones have left.
func (p *process) waitUntilUnused() {
	p.mu.Lock()
	if p.closing == nil { // a process can crash while it is being stopped
		p.closing = make(chan struct{})
		if p.users == 0 {
			close(p.closing)
		}
	}
	p.mu.Unlock()
	<-p.closing
}

func (p *process) dead() bool { return p.ctx.Err() != nil }

// process returns the running process, or nil.
func (m *machine) process() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running
}

// config returns the configuration of the member.
func (m *machine) config() (config.Config, error) {
	c := config.Config{Name: m.name, Site: m.currentRole().site, Hostname: m.name + ".example.test", Dir: "/data"}
	c.Cluster.Listen, c.Disk.SpaceMin = "127.0.0.1:1", "1MiB"
	c.Content.RefillRate = m.world.refillRate
	if m.world.shortLogs {
		c.Log.EntriesMax, c.Log.SnapshotEntries, c.Log.SnapshotEvery = 60, 60, time.Second
	}
	return c, c.Complete()
}

const journalName = "raft.journal"

// start starts a member with the data on its disk.
func (m *machine) start() error {
	w := m.world
	c, err := m.config()
	if err != nil {
		return fmt.Errorf("start %s: %w", m.name, err)
	}
	m.mu.Lock()
	m.starts++
	m.excused = false
	p := &process{machine: m, id: m.id, role: m.role, disk: m.disk, contents: newListener()}
	id := &datadir.Identity{ID: m.id, Name: m.name, Addr: m.name, Starts: m.starts}
	m.mu.Unlock()
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.gone = p.ctx.Done()
	had := w.reportedLogEnd(p.id)
	_, p.trans = raft.NewInmemTransportWithTimeout(raft.ServerAddress(m.name), 2*time.Second)
	fs, log := p.disk.open(p.gone, p.fatal)
	db, err := raftlog.WithJournal(log, fs, journalName, uint64(id.Starts))
	if err != nil {
		p.cancel()
		return fmt.Errorf("start %s: %w", m.name, err)
	}
	db = processLog{Bolt: db, process: p, close: sync.OnceValue(db.Close)}
	p.log = raftlog.Guard(db, raftlog.Options{Path: "log of " + m.name, Logger: w.log, Fatal: p.fatal})
	wires := member.Wires{
		Received:  filepath.Join(w.dir, m.name, fmt.Sprint(id.Starts)),
		Transport: &raftNet{p.trans, p},
		Link:      p,
		Content:   p.dial,
		Ping:      p.ping,
		Clock:     m.clock,
	}
	if w.episode != "" {
		wires, err = p.openPort(id)
	}
	if err == nil {
		p.engine, err = member.OpenEngine(c, id, fs, p.log, wires, w.log.Named(m.name), p.fatal)
	}
	if err == nil && p.port != nil {
		err = p.port.start(id)
	}
	if err != nil {
		p.cancel()
		_ = p.log.Close()
		return fmt.Errorf("start %s: %w", m.name, err)
	}
	if w.episode == "" { // episodes roll disks back
		p.checkLogEnd(had)
	}
	m.mu.Lock()
	m.running = p
	m.mu.Unlock()
	p.engine.Serve(p.contents)
	p.engine.Deliver(map[string]deliver.Transport{"lmtp": p.newTransport()}, w.lease(p.engine.Node().Lease()))
	w.tasks.Go(p.restartOnRequest)
	return nil
}

// processLog is the Raft log of one process.
type processLog struct {
	raftlog.Bolt
	process *process
	close   func() error
}

// Close implements raftlog.Bolt. It may be called twice, because an engine that fails to open may or may not have closed the log.
func (l processLog) Close() error { return l.close() }

// StoreLogs implements raftlog.Bolt.
func (l processLog) StoreLogs(logs []*raft.Log) error { return l.stopAfter(l.Bolt.StoreLogs(logs)) }

// DeleteRange implements raftlog.Bolt.
func (l processLog) DeleteRange(low, high uint64) error {
	return l.stopAfter(l.Bolt.DeleteRange(low, high))
}

// stopAfter stops the process if a write has failed, and then hides the error. A real process would have exited.
// Here its Raft runs a moment longer, without any effect, and would panic if it could not store a new term.
func (l processLog) stopAfter(err error) error {
	if err != nil {
		l.process.fatal(err)
	}
	if l.process.dead() {
		return nil
	}
	return err
}

// reportedLogEnd returns the last log index that a member has reported to the others.
func (w *world) reportedLogEnd(id mail.MemberID) (index uint64) {
	w.forEachProcess(func(p *process) {
		v := p.engine.State().View()
		defer v.Close()
		if row, ok := v.Member(id); ok {
			index = max(index, row.Commit)
		}
	})
	return index
}

// checkLogEnd reports a violation if the log lost entries that the member had
// reported before, because the others would then reject it permanently.
func (p *process) checkLogEnd(had uint64) {
	last, err := p.log.LastIndex()
	applied, _ := p.engine.State().Applied()
	if last = max(last, applied); err != nil || last < had {
		p.machine.world.violate("%s: log ends at %d, but the member had reported %d: %v", p.machine.name, last, had, err)
	}
}

// restartOnRequest restarts the process if an installed snapshot requires it.
func (p *process) restartOnRequest() {
	select {
	case err := <-p.engine.Restart():
		p.machine.world.event("%s restarting: %v", p.machine.name, err)
		if p.crash() {
			p.machine.world.restart(p.machine)
		}
	case <-p.gone:
	}
}

// fatal ends a process after an error from which it cannot continue safely.
func (p *process) fatal(err error) {
	m := p.machine
	m.mu.Lock()
	known := m.running != p || m.excused || m.isIntruder() || p.dead()
	m.mu.Unlock()
	if !known {
		m.world.violate("%s stopped with no fault injected: %v", m.name, err)
	}
	m.world.event("%s stopping: %v", m.name, err)
	if p.crash() {
		m.world.count.stops.Add(1)
	}
}

// crash ends the process immediately, and discards the data that was not synced.
func (p *process) crash() bool {
	m := p.machine
	m.mu.Lock()
	if m.running != p {
		m.mu.Unlock()
		return false
	}
	m.running = nil
	if p.port != nil {
		p.keepInFlight()
	}
	p.cancel() // the process has no effect from here on
	p.disk.crash()
	m.mu.Unlock()
	m.world.net.breakConns(m.i, -1)
	m.world.tasks.Go(p.closeEngine)
	return true
}

// closeEngine ends the goroutines of a crashed process.
func (p *process) closeEngine() {
	p.waitUntilUnused()
	p.engine.Close(p.ctx)
	_ = p.trans.Close()
}

// stop shuts the process down cleanly.
func (m *machine) stop() {
	p := m.process()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	p.waitUntilUnused()
	p.engine.Close(ctx)
	m.mu.Lock()
	m.running = nil
	m.mu.Unlock()
	p.cancel()
	_ = p.trans.Close()
}
