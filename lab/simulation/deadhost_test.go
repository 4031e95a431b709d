package simulation

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/lab/internal/shape"
)

// These tests put a database's two copies on the same hosts as two members, and
// check when it fails over.

const (
	siteDatabase    = "DB2"
	maxFastFailover = 15 * time.Second // failover from a dead host usually takes 7 s, but election times are random
	minSlowFailover = 29 * time.Second // earliest possible failover triggered by failover-after
	maxSlowFailover = 70 * time.Second
)

// A site is a world with a two-copy database. Each copy is named after its machine.
type site struct {
	*world
	t               *testing.T
	active, passive *machine
	activation      uint64
}

var hostFaults = map[string]func(s *site){
	"power cut": func(s *site) {
		s.cutPower(s.active)
		s.expectFailover(5*time.Second, maxFastFailover)
	},
	"isolation": func(s *site) {
		s.disconnect(true, s.active)
		s.expectFailover(5*time.Second, maxFastFailover)
	},
	"five power cuts": func(s *site) {
		for range 5 {
			s.cutPower(s.active)
			s.expectFailover(5*time.Second, maxFastFailover)
			s.disconnect(false, s.passive)
			s.restart(s.passive)
			s.expectNoFailover(45 * time.Second)
			s.reportSync()
		}
	},
	"longer parameter": func(s *site) {
		s.apply(command.KindConfigure, command.Configure{Set: map[string]string{"host-failover-after": "20s"}})
		s.cutPower(s.active)
		s.expectFailover(19*time.Second, 24*time.Second)
	},
	"one mailbox lags": func(s *site) {
		s.reportSync(tables.FailedMailbox{Mailbox: "anna"})
		s.cutPower(s.active)
		time.Sleep(2 * time.Second)
		s.reportSync(tables.FailedMailbox{Mailbox: tables.AllMailboxes}) // because of the power cut
		s.expectFailover(0, maxFastFailover)
	},
	"broken sync": func(s *site) {
		time.Sleep(15 * time.Second) // the service doesn't report shorter failures
		s.reportSync(tables.FailedMailbox{Mailbox: tables.AllMailboxes})
		s.cutPower(s.active)
		s.expectFailover(minSlowFailover, maxSlowFailover)
	},
	"stopped sync": func(s *site) {
		time.Sleep(35 * time.Second)
		s.cutPower(s.active)
		s.expectFailover(minSlowFailover, maxSlowFailover)
	},
	"host without a member": func(s *site) {
		s.apply(command.KindServer, command.ServerReport{Database: siteDatabase, Copy: s.active.name})
		s.cutPower(s.active)
		s.expectFailover(minSlowFailover, maxSlowFailover)
	},
	"stopped programs": func(s *site) {
		s.active.kill()
		for _, m := range s.machines {
			s.net.setRule(refuse, m.i, s.active.i)
		}
		s.expectFailover(minSlowFailover, maxSlowFailover)
	},
	"full backlog": func(s *site) {
		s.active.kill()
		s.active.isBacklogFull.Store(true)
		s.expectNoFailover(minSlowFailover)
	},
	"short cuts": func(s *site) {
		for range 5 {
			s.disconnect(true, s.active)
			time.Sleep(4 * time.Second)
			s.disconnect(false, s.active)
			s.expectNoFailover(time.Second)
		}
	},
	"cut link": func(s *site) {
		s.net.setCut(true, [2]int{s.active.i, s.passive.i}, [2]int{s.passive.i, s.active.i})
		s.expectNoFailover(minSlowFailover)
	},
	"dead third host": func(s *site) {
		s.cutPower(s.machines[2])
		s.expectNoFailover(maxSlowFailover)
	},
	"dead network": func(s *site) {
		s.disconnect(true, s.machines...)
		time.Sleep(15 * time.Second)
		s.disconnect(false, s.machines...)
		s.disconnect(true, s.active) // it returns last
		time.Sleep(4 * time.Second)
		s.disconnect(false, s.active)
		s.expectNoFailover(maxSlowFailover)
	},
}

// TestHostFaults injects each fault into the active host, once as the leader
// and once as a follower. It runs SIM_ROUNDS seeds starting at SIM_FIRST,
// cycling through three topologies.
func TestHostFaults(t *testing.T) {
	rounds, first := envInt(t, "SIM_ROUNDS", 0), envInt(t, "SIM_FIRST", 1)
	if rounds == 0 {
		t.Skip("SIM_ROUNDS is not set")
	}

	for name, fault := range hostFaults {
		for _, e := range []Scenario{{Fault: name, OnLeader: true}, {Fault: name}} {
			for seed := first; seed < first+rounds; seed++ {
				t.Run(fmt.Sprint(e, "/", seed), func(t *testing.T) {
					t.Parallel()
					o := withTrace(Options{Seed: seed, Dir: t.TempDir(), scenario: name})
					o.Topology = []shape.Topology{shape.Five, shape.Pair, shape.Three}[seed%3]
					synctest.Test(t, func(t *testing.T) { fault(newSite(t, o, e.OnLeader)) })
				})
			}
		}
	}
}

// A split vote occasionally forces a second election, so we only require the
// median case to be fast.
func TestOldClusterReplacesCrashedLeaderImmediately(t *testing.T) {
	var times []time.Duration
	for seed := range int64(3) {
		o := withTrace(Options{Seed: seed, Topology: shape.Pair, Dir: t.TempDir(), scenario: "crash"})
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, o, true)
			s.active.kill()
			crashed := time.Now()
			s.apply(command.KindTick, command.Tick{})
			times = append(times, time.Since(crashed))
		})
	}
	slices.Sort(times)
	if times[1] > 1500*time.Millisecond {
		t.Errorf("entries were committed again after %v", times)
	}
}

// A member that is cut off while campaigning returns with a later term.
func TestDistantCandidateRejoins(t *testing.T) {
	o := withTrace(Options{Topology: shape.Three, Dir: t.TempDir(), scenario: "candidate"})
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, o, true)
		distant := s.machines[s.net.distant]
		leader, candidate := s.active.process().engine.Node(), distant.process().engine.Node()
		term := candidate.Stats()["term"]
		s.tasks.Go(func() { _ = leader.TransferLeadership(distant.id) })
		for began := time.Now(); candidate.Stats()["term"] == term; time.Sleep(time.Millisecond) {
			if time.Since(began) > time.Second {
				t.Fatal("the member is not campaigning")
			}
		}

		s.disconnect(true, distant)
		time.Sleep(20 * time.Second)
		s.disconnect(false, distant)
		if err := s.waitFor("all members accept mail", 30*time.Second, s.ready); err != nil {
			t.Error(err)
		}
	})
}

func newSite(t *testing.T, o Options, activeLeads bool) *site {
	s := &site{world: newWorld(o), t: t, activation: 1}
	t.Cleanup(func() {
		s.net.heal()
		s.killAll()
		for _, violation := range s.violations {
			t.Error(violation)
		}
	})
	s.net.distant = len(s.machines) - 1
	if err := s.createBoundary(); err != nil {
		t.Fatal(err)
	}
	s.age()

	s.active, s.passive = s.machines[0], s.machines[1] // the first machine leads
	if !activeLeads {
		s.active, s.passive = s.passive, s.active
	}
	copies := []tables.Copy{
		{Name: s.active.name, Addr: directory.Addr("lmtp://" + s.active.name + copySuffix)},
		{Name: s.passive.name, Addr: directory.Addr("lmtp://" + s.passive.name + copySuffix)},
	}
	s.apply(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: siteDatabase, Copies: copies})
	for _, m := range s.machines[:2] {
		s.apply(command.KindServer, command.ServerReport{Database: siteDatabase, Copy: m.name, Member: m.id})
	}

	time.Sleep(s.randomDuration(10*time.Second, 15*time.Second))
	s.reportSync()
	return s
}

// age moves the leadership to the second machine and back, and restarts the
// remaining members. That leaves the second machine with dead connections.
func (s *site) age() {
	for _, m := range []*machine{s.machines[1], s.machines[0]} {
		node := m.process().engine.Node()
		s.ops.retry("transfer leadership", func() error {
			_, err := node.RequestTransfer(s.t.Context(), m.id)
			return err
		})
		time.Sleep(3 * time.Second) // let the new leader fill its connection pools
	}
	for _, m := range s.machines[2:] {
		m.kill()
		s.restart(m)
		if err := s.waitFor(m.name+" is back", settleTimeout, s.isRecovered); err != nil {
			s.t.Fatal(err)
		}
	}
}

// apply proposes a command on the passive host, which none of the faults stop.
func (s *site) apply(k command.Kind, body any) {
	s.t.Helper()
	if a, err := s.passive.process().engine.Propose(s.t.Context(), k, body); err != nil || a.Rejected != nil {
		s.t.Fatal(err, a.Rejected)
	}
}

func (s *site) reportSync(failed ...tables.FailedMailbox) {
	s.t.Helper()
	filled := tables.Copy{Name: s.passive.name}
	if len(failed) == 0 {
		filled.DataThrough = mail.At(time.Now().Add(-time.Second))
	}
	s.apply(command.KindDatabase, command.DatabaseChange{Op: ops.Report, Name: siteDatabase, Copies: []tables.Copy{filled}, Failed: failed})
}

// disconnect cuts or restores all network links of the given machines.
func (s *site) disconnect(isCut bool, machines ...*machine) {
	for _, m := range machines {
		for _, other := range s.machines {
			s.net.setCut(isCut && other != m, [2]int{m.i, other.i}, [2]int{other.i, m.i})
		}
	}
}

func (s *site) cutPower(m *machine) {
	s.disconnect(true, m)
	m.kill()
}

func (s *site) hasFailedOver() bool {
	v := s.passive.process().engine.State().View()
	defer v.Close()
	d, _ := v.Database(siteDatabase)
	return d.Activation != s.activation
}

func (s *site) expectNoFailover(within time.Duration) {
	s.t.Helper()
	time.Sleep(within)
	if within > 0 && s.hasFailedOver() {
		s.t.Fatalf("the database failed over within %v", within)
	}
}

func (s *site) expectFailover(earliest, latest time.Duration) {
	s.t.Helper()
	began := time.Now()
	s.expectNoFailover(earliest)
	for !s.hasFailedOver() {
		if time.Since(began) > latest {
			s.t.Fatalf("the database did not fail over within %v", latest)
		}
		time.Sleep(100 * time.Millisecond)
	}

	s.t.Logf("failover after %v", time.Since(began))
	s.active, s.passive = s.passive, s.active
	s.activation++
}
