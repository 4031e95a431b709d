package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"mailraft/cluster/port/porttest"
)

// testFSM records which entries have been applied.
type testFSM struct {
	mu      sync.Mutex
	changed *sync.Cond
	applied map[string]bool
}

func newTestFSM() *testFSM {
	f := &testFSM{applied: map[string]bool{}}
	f.changed = sync.NewCond(&f.mu)
	return f
}

func (f *testFSM) Apply(l *raft.Log) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied[string(l.Data)] = true
	f.changed.Broadcast()
	return nil
}

func (f *testFSM) waitFor(data string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for !f.applied[data] {
		f.changed.Wait()
	}
}
func (f *testFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("no snapshots") }
func (f *testFSM) Restore(io.ReadCloser) error         { return nil }

// failingStore is an in-memory log. If failNext is set, it fails the next
// append and signals on failed.
type failingStore struct {
	*raft.InmemStore
	failNext atomic.Bool
	failed   chan struct{}
}

func (s *failingStore) StoreLogs(l []*raft.Log) error {
	if s.failNext.Swap(false) {
		s.failed <- struct{}{}
		return errors.New("injected failure")
	}
	return s.InmemStore.StoreLogs(l)
}
func (s *failingStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

type testNode struct {
	*raft.Raft
	store *failingStore
	fsm   *testFSM
}

// startNodes starts three Raft nodes over real ports. The first one returned is the
// leader.
func startNodes(t *testing.T) []*testNode {
	t.Helper()
	b := porttest.New(t, "mail-a")
	var transports []raft.Transport
	var conf raft.Configuration
	for i := range 3 {
		tr := newTransport(t, b, i+1)
		transports = append(transports, tr)
		conf.Servers = append(conf.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint(i)), Address: tr.LocalAddr()})
	}
	var nodes []*testNode
	leaders := make(chan raft.Observation, 64)
	for i, tr := range transports {
		c := raft.DefaultConfig()
		c.LocalID, c.Logger = conf.Servers[i].ID, hclog.NewNullLogger()
		n := &testNode{
			store: &failingStore{InmemStore: raft.NewInmemStore(), failed: make(chan struct{}, 1)},
			fsm:   newTestFSM(),
		}
		snaps := raft.NewInmemSnapshotStore()
		if err := raft.BootstrapCluster(c, n.store, n.store, snaps, tr, conf); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(c, n.fsm, n.store, n.store, snaps, tr)
		if err != nil {
			t.Fatal(err)
		}
		n.Raft = r
		t.Cleanup(func() { r.Shutdown().Error() })
		r.RegisterObserver(raft.NewObserver(leaders, false, func(o *raft.Observation) bool {
			s, ok := o.Data.(raft.RaftState)
			return ok && s == raft.Leader
		}))
		nodes = append(nodes, n)
	}
	for {
		for i, n := range nodes {
			if n.State() == raft.Leader {
				nodes[0], nodes[i] = nodes[i], nodes[0]
				return nodes
			}
		}
		select {
		case <-leaders:
		case <-t.Context().Done():
			t.Fatal("no leader was elected")
		}
	}
}

// commit proposes an entry to each node in turn until one commits it.
func commit(t *testing.T, nodes []*testNode, data string) {
	t.Helper()
	for {
		for _, n := range nodes {
			if n.Apply([]byte(data), 10*time.Second).Error() == nil {
				return
			}
		}
		select {
		case <-time.After(10 * time.Millisecond): // there may be no leader right now
		case <-t.Context().Done():
			t.Fatal("the entry was not committed")
		}
	}
}

func TestThreeNodesElectAndReplicate(t *testing.T) {
	nodes := startNodes(t)
	for i := range 50 {
		commit(t, nodes, fmt.Sprint("entry ", i))
	}
	large := strings.Repeat("x", 300_000)
	commit(t, nodes, large)
	for _, n := range nodes {
		n.fsm.waitFor("entry 0")
		n.fsm.waitFor("entry 49")
		n.fsm.waitFor(large)
	}
}

// Regression test for hashicorp/raft #612. It fails if MaxRPCsInFlight is 2.
func TestFollowerThatFailsAnAppendDoesNotWedge(t *testing.T) {
	nodes := startNodes(t)
	follower := nodes[1]
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	for range 8 {
		load.Go(func() {
			for ctx.Err() == nil {
				commit(t, nodes, "load")
			}
		})
	}
	for i := range 6 {
		// The leader would only pipeline to a follower that has caught up.
		entry := fmt.Sprint("entry ", i)
		commit(t, nodes, entry)
		follower.fsm.waitFor(entry)
		follower.store.failNext.Store(true)
		<-follower.store.failed
	}
	commit(t, nodes, "last entry")
	follower.fsm.waitFor("last entry")
	cancel()
	load.Wait()
}
