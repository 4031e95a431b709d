package simulation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/lab/internal/shape"
	"mailraft/member/datadir"
	"mailraft/member/peering"
)

// A member with a corrupt log or state heals by discarding them, along with the
// entries it has acknowledged and its votes. These tests check that no
// committed entry is lost as a result.

// A corruptionWorld is a cluster whose members suffer disk corruption. It
// tracks the entries that any member has applied.
type corruptionWorld struct {
	*world
	mu        sync.Mutex
	committed map[uint64]string // each entry's term and checksum, by index
	healings  int
}

func runWithCorruption(t *testing.T, seed int64, s shape.Topology, hasShortLogs bool, story func(*corruptionWorld) error) {
	o := withTrace(Options{Seed: seed, Topology: s, Dir: t.TempDir()})
	o.scenario = "damage"
	synctest.Test(t, func(t *testing.T) {
		c := &corruptionWorld{world: newWorld(o), committed: map[uint64]string{}}
		c.shortLogs = hasShortLogs
		defer c.killAll()
		if err := c.createBoundary(); err != nil {
			t.Fatal(err)
		}
		stop := make(chan struct{})
		c.tasks.Go(func() {
			for !sleep(stop, 200*time.Millisecond) {
				c.compareEntries()
			}
		})
		clients := c.startTraffic()
		err := story(c)
		c.heal()
		err = errors.Join(err, c.waitFor("all members vote and accept mail", settleTimeout, c.isRecovered))
		clients.stop()
		close(stop)
		err = errors.Join(err, c.awaitMail(clients))
		c.compareEntries()
		c.checkStates()
		if err != nil {
			t.Error(err)
		}
		for _, violation := range c.violations {
			t.Error(violation)
		}
		t.Logf("%d healings, %d entries compared", c.healings, len(c.committed))
	})
}

// compareEntries reports a violation if two members have applied different
// entries at the same index.
func (c *corruptionWorld) compareEntries() {
	c.forEachProcess(func(p *process) {
		const newest = 50
		applied, _ := p.engine.State().Applied()
		for i := applied; i > 0 && i+newest > applied; i-- {
			var l raft.Log
			if p.log.GetLog(i, &l) != nil || p.engine.State().Installing() {
				return
			}
			entry := fmt.Sprintf("term %d, checksum %x", l.Term, crc32.ChecksumIEEE(l.Data))
			c.mu.Lock()
			if known, ok := c.committed[i]; ok && known != entry {
				c.violate("%s has applied entry %d with %s, but %s was committed", p.machine.name, i, entry, known)
			}
			c.committed[i] = entry
			c.mu.Unlock()
		}
	})
}

// awaitMail waits until all accepted messages are delivered.
func (c *corruptionWorld) awaitMail(clients *traffic) error {
	for _, letters := range clients.byMember {
		for _, l := range letters {
			hasArrived := func() bool { _, ok := c.lmtp.arrivals.Load(l.messageID); return ok || l.err != nil }
			if err := c.waitFor(l.messageID+" is delivered", settleTimeout, hasArrived); err != nil {
				return err
			}
		}
	}
	return c.waitFor("the queue is empty", settleTimeout, c.idle)
}

// tryHealing does what a stopped member would do at startup on finding its log
// or state corrupt.
func (c *corruptionWorld) tryHealing(m *machine) error {
	config, err := m.config()
	if err != nil {
		return err
	}
	d := m.currentDisk()
	id := *d.identity
	id.Name, id.Addr, id.Starts = m.name, m.name, m.starts+1
	self := pki.Identity{Role: pki.RoleMember, Member: id.ID, Name: m.name}
	dial := func(ctx context.Context, addr, protocol string) (net.Conn, error) {
		to := c.machineAt(addr)
		if err := c.net.handshake(ctx, m.i, to.i); err != nil {
			return nil, err
		}
		there := to.process()
		if there == nil || there.port.allow(self, protocol) != nil {
			return nil, errRefused
		}
		near, far := c.net.connect(m.i, to.i)
		select {
		case there.port.listeners[protocol].backlog <- portConn{conn: far, peer: self}:
			return portConn{conn: near, peer: there.port.self}, nil
		default:
			return nil, errRefused
		}
	}
	if err := peering.Heal(&config, &id, d.fs, dial, errors.New("a bad block"), c.log.Named(m.name)); err != nil {
		c.event("%s does not heal: %v", m.name, err)
		return err
	}
	c.event("%s has put its log and its state aside", m.name)
	c.mu.Lock()
	c.healings++
	c.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.log = newLogDisk() // the simulated log is not in the directory
	return d.fs.Remove(journalName)
}

// passAWeek skips the week that must pass before a member can heal again,
// provided it has caught up.
func (m *machine) passAWeek() {
	id := m.currentDisk().identity
	if _, isRolledBack := id.Mark(datadir.MarkRolledBack); !isRolledBack {
		_ = id.ClearMark("healed")
	}
}

// The leader commits entries with only one follower, which then loses them. If
// the leader fails before that follower has recovered them, the remaining
// members must not elect a leader.
func TestHealedMemberVotesOnlyWithItsEntries(t *testing.T) {
	for _, s := range []shape.Topology{shape.Three, shape.Pair} {
		t.Run(s.String(), func(t *testing.T) {
			runWithCorruption(t, 1, s, false, func(c *corruptionWorld) error {
				damaged := c.machines[1]
				other := func(m *machine) *machine { return c.machines[2-m.i] }
				behind := other(c.choose(true))
				behind.currentDisk().stall(8 * time.Second) // it responds, but stores no entries
				time.Sleep(5 * time.Second)
				damaged.kill()
				if err := c.tryHealing(damaged); err != nil {
					return err
				}
				leader := c.choose(true)
				term := leader.process().engine.Node().Stats()["term"]
				leader.kill()
				c.restart(damaged)
				if now := damaged.process().engine.Node().Stats()["term"]; now != term {
					c.violate("%s has forgotten term %s, and would follow a leader of term %s", damaged.name, term, now)
				}
				time.Sleep(time.Second) // later, the other member's greeting would also keep it from voting
				if reason, _ := damaged.process().port.greeter.Restriction(); reason == "" {
					c.violate("%s may vote before it has its entries", damaged.name)
				}
				time.Sleep(3 * time.Minute)
				if id, _ := other(leader).process().engine.Node().Leader(); id != 0 {
					return errors.New("a member with no log entries helped elect a leader")
				}
				return nil
			})
		})
	}
}

func TestOnlyAMinorityHeals(t *testing.T) {
	runWithCorruption(t, 2, shape.Three, false, func(c *corruptionWorld) error {
		m1, m2 := c.machines[0], c.machines[1]
		time.Sleep(5 * time.Second)
		m1.kill()
		m2.kill()
		if c.tryHealing(m1) == nil {
			return errors.New("m1 healed while m2 was down")
		}
		c.restart(m2)
		if err := c.tryHealing(m1); err != nil {
			return err
		}
		m2.kill()
		c.restart(m1)
		if c.tryHealing(m2) == nil {
			return errors.New("m2 healed before m1 had caught up")
		}
		if err := c.waitFor("m1 votes again", settleTimeout, c.isRecovered); err != nil {
			return err
		}
		m1.kill()
		if c.tryHealing(m1) == nil {
			return errors.New("m1 healed twice in a week")
		}
		return nil
	})
}

func TestHealingBySnapshot(t *testing.T) {
	runWithCorruption(t, 3, shape.Pair, true, func(c *corruptionWorld) error {
		m1, m2 := c.machines[0], c.machines[1]
		isShortened := func() bool {
			n := 0
			c.forEachProcess(func(p *process) {
				if first, _ := p.log.FirstIndex(); first > 1 {
					n++
				}
			})
			return n == len(c.machines)
		}
		if err := c.waitFor("all logs are shortened", 5*time.Minute, isShortened); err != nil {
			return err
		}
		m1.kill()
		if err := c.tryHealing(m1); err != nil {
			return err
		}
		if err := c.waitFor("m1 votes again", settleTimeout, c.isRecovered); err != nil {
			return err
		}
		m2.kill()
		return c.waitFor("m1 accepts mail without m2", settleTimeout, func() bool {
			return m1.sendOnce(&submission{messageID: "<without-m2@simulation>", rcpts: []string{"user@example.test"}}) == nil
		})
	})
}

// TestCorruptionStorms corrupts random members concurrently while links fail
// and processes crash. SIM_ROUNDS sets the number of seeds.
func TestCorruptionStorms(t *testing.T) {
	shapes := []shape.Topology{shape.Pair, shape.Five, shape.Three}
	first := envInt(t, "SIM_FIRST", 1)
	for seed := first; seed < first+envInt(t, "SIM_ROUNDS", 2); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			runWithCorruption(t, seed, shapes[seed%3], seed%2 == 0, (*corruptionWorld).storm)
		})
	}
}

func (c *corruptionWorld) storm() error {
	const minRounds, maxRounds, minHealings = 5, 40, 2
	for round := 0; round < minRounds || c.healings < minHealings; round++ {
		if round == maxRounds {
			return errors.New("the members did not heal")
		}
		var faults sync.WaitGroup
		for _, m := range c.machines {
			other := c.machines[c.randIntN(len(c.machines))]
			delay, length := c.randomDuration(0, 3*time.Second), c.randomDuration(0, 15*time.Second)
			switch c.randIntN(6) {
			case 0, 1:
				faults.Go(func() {
					time.Sleep(delay)
					m.kill()
					m.passAWeek()
					_ = c.tryHealing(m) // otherwise it keeps running with the corruption
					c.restart(m)
				})
			case 2:
				faults.Go(func() {
					time.Sleep(delay)
					m.kill()
					time.Sleep(length)
					c.restart(m)
				})
			case 3:
				c.net.setCut(true, [2]int{m.i, other.i}, [2]int{other.i, m.i})
			}
		}
		faults.Wait()
		time.Sleep(c.randomDuration(0, 10*time.Second))
		c.heal()
		time.Sleep(c.randomDuration(0, 20*time.Second))
	}
	return nil
}

// TestLostContentStorms repeatedly corrupts every copy of a message, and makes
// one readable again while the other members may be unable to fetch it.
// SIM_ROUNDS sets the number of seeds.
func TestLostContentStorms(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates several minutes of traffic")
	}
	shapes := []shape.Topology{shape.Three, shape.Pair}
	first := envInt(t, "SIM_FIRST", 1)
	for seed := first; seed < first+envInt(t, "SIM_ROUNDS", 2); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			runWithCorruption(t, seed, shapes[seed%2], false, (*corruptionWorld).loseAndFindContent)
		})
	}
}

func (c *corruptionWorld) loseAndFindContent() error {
	if _, err := c.propose(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "2d"}}); err != nil {
		return err
	}

	const intact, corrupt = "<lost@simulation>", "<LOST@simulation>"
	s := &submission{messageID: intact, rcpts: []string{"user@example.test"}}
	time.Sleep(reconnectTime)
	if err := c.machines[0].sendOnce(s); err != nil {
		return err
	}
	time.Sleep(fetchTime)

	stop := make(chan struct{})
	defer close(stop)
	c.tasks.Go(func() {
		var claims falseClaims
		for !sleep(stop, 2300*time.Millisecond) { // out of step with the members' timers
			claims = c.checkAllMail(claims)
		}
	})
	awaitRow := func(what string, is func(*tables.Message) bool) error {
		return c.waitFor(what, settleTimeout, func() bool {
			all := true
			c.forEachProcess(func(p *process) {
				v := p.engine.State().View()
				defer v.Close()
				m, ok := v.Message(s.id)
				all = all && ok && is(m)
			})
			return all
		})
	}

	servers := c.mailMembers()
	for range 2 {
		for _, m := range c.machines {
			c.replaceInSegments(m, intact, corrupt)
		}
		c.forEachProcess(func(p *process) { p.engine.Repair().HandleCorruption(p.engine.Content().Verify(s.content)) })
		if err := awaitRow("the message is lost", (*tables.Message).Lost); err != nil {
			return err
		}
		time.Sleep(c.randomDuration(0, 30*time.Second))

		finder := servers[c.randIntN(len(servers))]
		c.replaceInSegments(finder, corrupt, intact)
		if c.randIntN(2) == 0 {
			finder.kill()
			c.restart(finder)
		}
		if err := awaitRow("the message is found", func(m *tables.Message) bool { return !m.Lost() }); err != nil {
			return err
		}

		finder.kill()
		time.Sleep(c.randomDuration(10*time.Second, 30*time.Second))
		c.restart(finder)
		if err := awaitRow("every server has it", func(m *tables.Message) bool { return len(m.Holders) >= len(servers) }); err != nil {
			return err
		}
	}
	return nil
}

// replaceInSegments overwrites text in m's content store with other text of the
// same length.
func (c *corruptionWorld) replaceInSegments(m *machine, from, to string) {
	config, err := m.config()
	dir := config.Path(datadir.DirContent)
	d := m.currentDisk()
	d.mu.Lock()
	defer d.mu.Unlock()

	names, listErr := d.fs.List(dir)
	for _, name := range names {
		if strings.HasSuffix(name, ".seg") {
			err = errors.Join(err, replaceInFile(d.fs, d.fs.PathJoin(dir, name), from, to))
		}
	}
	if err = errors.Join(err, listErr); err != nil {
		c.violate("cannot change the content on %s: %v", m.name, err)
	}
}

func replaceInFile(fs vfs.FS, path, from, to string) error {
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(f)
	if at := bytes.LastIndex(data, []byte(from)); err == nil && at >= 0 {
		_, err = f.WriteAt([]byte(to), int64(at))
	}
	return errors.Join(err, f.Sync(), f.Close())
}
