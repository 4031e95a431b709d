package fsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
)

// A single log entry both activates a copy and creates the resubmit request for
// its missing mail. If power fails during any of that entry's disk writes, the
// member must restart with either both changes or neither.
func TestCrashDuringActivation(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "maildir:/b"}}})
	id := m.must(command.KindAccept, command.Accept{Submission: m.submission(1, m1, m1, m2)}).ID
	m.must(command.KindReport, reportOf(m1, id))
	m.now = m.now.Add(time.Minute)
	m.f.Sync()
	m.close()

	var mu sync.Mutex // the disk is written from several goroutines
	var crashed []*vfs.MemFS
	rng := rand.New(rand.NewPCG(1, 1))
	armed := false
	arm := func(on bool) { mu.Lock(); defer mu.Unlock(); armed = on }
	m.openDir(errorfs.Wrap(m.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if armed && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for _, percent := range []int{0, 50, 100} {
				crashed = append(crashed, m.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng}))
			}
		}
		return nil
	})), "state")
	before := m.hash()
	arm(true)
	m.must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1})
	m.f.Sync()
	arm(false)
	after, last := m.hash(), m.log[len(m.log)-1]

	seen := map[string]int{}
	for i, fs := range append(crashed, m.fs.CrashClone(vfs.CrashCloneCfg{})) {
		c := &machine{t: t, now: m.now, term: 1}
		c.open(fs)
		what := activationEffects(c.f)
		seen[what]++
		switch hash := c.hash(); {
		case what == "neither" && hash != before, what == "both" && hash != after:
			t.Errorf("crash %d: found %s of the changes, but the state hash doesn't match", i, what)
		case what != "neither" && what != "both":
			t.Errorf("crash %d: %s", i, what)
		}
		if c.f.ApplyBatch([]*raft.Log{last}); c.hash() != after { // the entry is still in the log
			t.Errorf("crash %d: state differs after replaying the entry", i)
		}
		c.close()
	}
	if seen["neither"] == 0 || seen["both"] == 0 {
		t.Errorf("%d crashes gave the outcomes %v, want both \"neither\" and \"both\"", len(crashed), seen)
	}
}

// activationEffects reports whether the state reflects both the activation of
// copy b and its resubmit request ("both") or neither of them ("neither").
// Otherwise it describes the inconsistent state.
func activationEffects(f *FSM) string {
	v := f.View()
	defer v.Close()
	d, _ := v.Database("DB1")
	r, made := v.Request(1)
	e := slices.Collect(v.BoundaryEvents(0))[0].Events[0]
	switch active := d.Active == "b" && d.Activation == 2 && d.Request == 1 && d.Copy("a").DataThrough == d.ActivatedAt; {
	case active && made && r.Activation == 2 && r.IsOpen() && e.Kind == tables.BoundaryActivate && e.Count == 1:
		return "both"
	case d.Active == "a" && d.Activation == 1 && d.Request == 0 && !made && e.Kind != tables.BoundaryActivate:
		return "neither"
	default:
		return fmt.Sprintf("database %+v, request %+v, event %+v", d, r, e)
	}
}

func TestUnwritableCopyNeedsATestUntilItIsHealthy(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	for i, step := range []struct{ healthy, storesNothing, needsTest bool }{
		{},
		{storesNothing: true, needsTest: true},
		{needsTest: true}, // its server is stopped for the repair
		{healthy: true},
		{},
	} {
		verdict := command.CopyHealth{Database: "DB1", Copy: "a", Addr: "maildir:/x", Healthy: step.healthy, Unwritable: step.storesNothing}
		m.must(command.KindHealth, command.Health{Term: m.term, Copies: []command.CopyHealth{verdict}})
		v := m.f.View()
		r := v.Health("DB1")[0]
		v.Close()
		if r.NeedsTest != step.needsTest || r.Unwritable != step.storesNothing {
			t.Errorf("step %d: %+v", i, r)
		}
	}
}
