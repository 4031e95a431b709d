package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

func TestProposalsSucceedAfterTheLeaderFails(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		old := w.leader()
		if _, err := old.node.Propose(w.timeout(time.Minute), testEntry(kindAdd, 1)); err != nil {
			t.Fatal(err)
		}
		old.stop()
		next := w.leader(old)
		answer, err := next.node.Propose(w.timeout(time.Minute), testEntry(kindAdd, 2))
		if err != nil {
			t.Fatal(err)
		}
		index, err := next.node.Linearize(w.timeout(time.Minute))
		if err != nil || index < binary.BigEndian.Uint64(answer) {
			t.Fatalf("read at %d, %v, after an entry at %d", index, err, binary.BigEndian.Uint64(answer))
		}
		if next.machine.added[1] == 0 {
			t.Error("the new leader is missing an entry that the old one committed")
		}
		old.start()
		if _, err := old.node.Propose(w.timeout(time.Minute), testEntry(kindAdd, 3)); err != nil {
			t.Fatal("the restarted member cannot propose:", err)
		}
	})
}

// Raft backs off exponentially when a follower doesn't respond. That must not
// delay a follower that has come back, because it can't accept mail until it
// has caught up.
func TestReturningMemberGetsTheLogWithinSeconds(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	inWorld(t, 3, 7, func(w *world) {
		lead := w.leader()
		h := w.hosts[(lead.i+1)%3]
		for i, away := range []time.Duration{5 * time.Second, 10 * time.Second, 30 * time.Second, 5 * time.Minute, time.Hour} {
			h.stop()
			answer, err := lead.node.Propose(w.timeout(time.Minute), testEntry(kindAdd, uint64(i+1)))
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(away)
			h.start()
			time.Sleep(2 * time.Second) // the next heartbeat may come a second after the restart
			if index, _ := h.machine.Applied(); index < binary.BigEndian.Uint64(answer) {
				t.Errorf("after %s of downtime, the member applied %d, want at least %d", away, index, binary.BigEndian.Uint64(answer))
			}
		}
	})
}

// Despite leader changes and retries, each proposal must have a single result
// that all members agree on.
func TestProposalsHaveOneResultDuringLeaderChanges(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	inWorld(t, 3, 2, func(w *world) {
		w.slowTo(20 * time.Millisecond)
		w.leader()
		var key, done atomic.Uint64
		var got sync.Map
		ctx, cancel := context.WithCancel(context.Background())
		for i := range w.hosts {
			for range 8 {
				w.tasks.Go(func() {
					for ctx.Err() == nil {
						n := w.node(i)
						if n == nil {
							time.Sleep(time.Second)
							continue
						}
						k := key.Add(1)
						answer, err := n.Propose(w.timeout(time.Minute), testEntry(kindAdd, k))
						if err == nil {
							got.Store(k, binary.BigEndian.Uint64(answer))
							done.Add(1)
						} else if n.ctx.Err() == nil {
							t.Errorf("key %d: %v", k, err)
						}
						time.Sleep(50 * time.Millisecond)
					}
				})
			}
		}
		for range 3 {
			time.Sleep(5 * time.Second)
			h := w.leader()
			w.isolate(h)
			w.leader(h)
			time.Sleep(3 * time.Second)
			w.heal()
			time.Sleep(5 * time.Second)
			h = w.leader()
			h.stop()
			w.leader(h)
			h.start()
		}
		cancel()
		time.Sleep(10 * time.Second)
		if done.Load() < 1000 {
			t.Errorf("only %d proposals had a result, want at least 1000", done.Load())
		}
		for _, h := range w.hosts {
			h.machine.mu.Lock()
			got.Range(func(k, index any) bool {
				if h.machine.added[k.(uint64)] != index.(uint64) {
					t.Errorf("host %d has key %d at index %d, but the proposer got index %d", h.i, k, h.machine.added[k.(uint64)], index)
				}
				return true
			})
			h.machine.mu.Unlock()
		}
	})
}

func TestNoQuorumErrorShowsWhetherTheResultIsUnknown(t *testing.T) {
	inWorld(t, 3, 3, func(w *world) {
		h := w.leader()
		w.isolate(h)
		// The leader adds the entry to its log before it notices that it is disconnected.
		_, err := h.node.Propose(w.timeout(10*time.Second), testEntry(kindAdd, 1))
		var none *NoQuorumError
		if !errors.As(err, &none) || !none.Unknown || !errors.Is(err, ErrNoQuorum) {
			t.Errorf("proposal appended without a quorum: got %v, want an unknown outcome", err)
		}
		// By now it has noticed, and rejects new entries.
		_, err = h.node.Propose(w.timeout(10*time.Second), testEntry(kindAdd, 2))
		if !errors.As(err, &none) || none.Unknown {
			t.Errorf("proposal that was never appended: got %v, want a known outcome", err)
		}
		if _, err := h.node.Linearize(w.timeout(10 * time.Second)); !errors.Is(err, ErrNotLeader) {
			t.Errorf("Linearize without a quorum: %v, want ErrNotLeader", err)
		}
		if _, err := h.node.ProposeTerm(w.timeout(time.Second), 1, testEntry(kindAdd, 3)); !errors.As(err, &none) || none.Unknown {
			t.Errorf("ProposeTerm after the term ended: got %v, want a known outcome", err)
		}
	})
}

func TestCallsTimeOutWhileTheMachineHangs(t *testing.T) {
	inWorld(t, 1, 4, func(w *world) {
		h := w.leader()
		release := h.machine.pause()
		_, err := h.node.Propose(w.timeout(3*time.Second), testEntry(kindAdd, 1))
		var none *NoQuorumError
		if !errors.As(err, &none) || !none.Unknown {
			t.Errorf("Propose returned %v, want an unknown outcome", err)
		}
		if _, err := h.node.Linearize(w.timeout(3 * time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Linearize returned %v, want %v", err, context.DeadlineExceeded)
		}
		release()
		if _, err := h.node.Propose(w.timeout(3*time.Second), testEntry(kindAdd, 1)); err != nil {
			t.Error(err)
		}
	})
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	inWorld(t, 1, 5, func(w *world) {
		n := w.leader().node
		for _, entry := range [][]byte{nil, make([]byte, entryHeaderSize-1), make([]byte, maxEntrySize+1)} {
			if _, err := n.Propose(w.timeout(time.Second), entry); !errors.Is(err, ErrInvalidEntry) {
				t.Errorf("%d bytes: %v", len(entry), err)
			}
		}
		body := encodeProposal(context.Background(), testEntry(kindAdd, 1))
		if _, err := n.HandlePropose(context.Background(), pki.Identity{Role: pki.RoleClient}, body); err == nil {
			t.Error("a client was allowed to propose an entry")
		}
		if _, err := n.HandleLease(context.Background(), pki.Identity{Role: pki.RoleMember, Member: 7}, []byte{0xa1, 1, 8}); err == nil {
			t.Error("a member was allowed to request another member's lease")
		}
		entry := testEntry(kindAdd, 1)
		before := bytes.Clone(entry)
		if _, err := n.Propose(w.timeout(time.Second), entry); err != nil || !bytes.Equal(entry, before) {
			t.Errorf("Propose modified the caller's entry, or failed: %v", err)
		}
	})
}

func TestOnLeaderRunsOneAtATime(t *testing.T) {
	inWorld(t, 3, 6, func(w *world) {
		var running atomic.Int32
		var terms []uint64
		var mu sync.Mutex
		for _, h := range w.hosts {
			n := h.node
			busy := &atomic.Bool{}
			n.OnLeader(func(ctx context.Context, term uint64) {
				if !busy.CompareAndSwap(false, true) {
					t.Error("two OnLeader calls overlapped on one member")
				}
				running.Add(1)
				mu.Lock()
				terms = append(terms, term)
				mu.Unlock()
				if has := h.machine.opened(); has != term {
					t.Errorf("the OnLeader function ran in term %d, but the state is in term %d", term, has)
				}
				<-ctx.Done()
				time.Sleep(time.Second) // slow to return
				running.Add(-1)
				busy.Store(false)
			})
		}
		h := w.leader()
		time.Sleep(time.Second)
		if err := h.node.TransferLeadership(0); err != nil {
			t.Error(err)
		}
		time.Sleep(10 * time.Second)
		w.isolate(w.leader())
		time.Sleep(20 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		if running.Load() != 1 || len(terms) < 3 {
			t.Errorf("%d functions are running, want 1; terms %v, want at least 3", running.Load(), terms)
		}
	})
}

func TestStoppingLeaderHandsOver(t *testing.T) {
	inWorld(t, 3, 9, func(w *world) {
		old := w.leader()
		next, drained := w.hosts[(old.i+1)%3], w.hosts[(old.i+2)%3]
		w.drained.Store(uint64(drained.id))
		time.Sleep(5 * time.Second) // let the followers send heartbeats
		if err := old.node.HandOver(w.timeout(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if leader, _ := old.node.Leader(); leader != next.id {
			t.Errorf("got leader %v, want %v", leader, next.id)
		}
		if err := old.node.HandOver(w.timeout(time.Minute)); err != nil {
			t.Errorf("HandOver failed on a follower: %v", err)
		}
		old.stop()
		time.Sleep(5 * time.Second) // let next notice that old has stopped
		if silent := next.node.Unresponsive(); len(silent) != 1 || silent[0] != old.id {
			t.Errorf("got unresponsive members %v, want only %v", silent, old.id)
		}
		if err := next.node.HandOver(w.timeout(time.Minute)); !errors.Is(err, ErrNoSuccessor) {
			t.Errorf("got %v with a stopped and a drained member, want ErrNoSuccessor", err)
		}
	})
}

// A member that can accept connections but not open them will never win an
// election, and each attempt to transfer leadership to it stops mail for
// several seconds.
func TestFailedSuccessorIsRarelyChosenAgain(t *testing.T) {
	inWorld(t, 3, 10, func(w *world) {
		old := w.leader()
		broken, stopped := w.hosts[(old.i+1)%3], w.hosts[(old.i+2)%3]
		stopped.stop()
		broken.mute.Store(true)
		// yield does what a drained leader would do.
		yield := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end) && w.leader() == old; time.Sleep(200 * time.Millisecond) {
				old.node.TransferLeadership(0)
			}
		}
		yield(10 * time.Minute)
		if n := broken.chosen.Load(); n == 0 || n > 7 {
			t.Errorf("mail was stopped %d times in ten minutes, want 1 to 7 times", n)
		}
		broken.mute.Store(false)
		yield(10*time.Minute + 10*time.Second)
		if w.leader() != broken {
			t.Error("leadership wasn't transferred after the successor recovered")
		}
	})
}

// Raft times out the transfer request, but keeps rejecting entries until the
// peer responds (hashicorp/raft #696).
func TestStuckTransferStopsTheProcess(t *testing.T) {
	inWorld(t, 3, 8, func(w *world) {
		h := w.leader()
		time.Sleep(5 * time.Second) // let the followers send heartbeats
		h.stuck = 20 * time.Second
		if err := h.node.TransferLeadership(0); err == nil {
			t.Error("the transfer succeeded although the peer never responded")
		}
		if len(h.fatal) != 0 {
			t.Errorf("Fatal was called too early: %v", h.fatal)
		}
		if _, err := h.node.Propose(w.timeout(6*time.Second), testEntry(kindAdd, 1)); err == nil {
			t.Error("an entry was accepted")
		}
		if len(h.fatal) != 1 {
			t.Errorf("Fatal was called with %v, want one error", h.fatal)
		}
		h.fatal = nil
		time.Sleep(h.stuck) // Raft's goroutine exits when the peer responds
	})
}

func TestConfigurationChangesOnlyFromTheGivenIndex(t *testing.T) {
	inWorld(t, 3, 7, func(w *world) {
		n := w.leader().node
		other := w.other(n)
		err := n.RemoveServer(w.timeout(time.Minute), other, 0)
		index := n.raft.LastIndex()
		if err != nil || len(n.Voters()) != 2 {
			t.Fatalf("voters %v, %v", n.Voters(), err)
		}
		addr := w.hosts[other-1].addr
		if err := n.AddNonvoter(w.timeout(time.Minute), other, addr, index-1); err == nil {
			t.Error("the configuration was changed despite a mismatched index")
		}
		err = n.AddNonvoter(w.timeout(time.Minute), other, addr, index)
		next := n.raft.LastIndex()
		if err != nil || next <= index || len(n.Voters()) != 2 {
			t.Errorf("added at %d after %d, voters %v, %v", next, index, n.Voters(), err)
		}
	})
}

// other returns the ID of any member other than n.
func (w *world) other(n *Node) mail.MemberID {
	for _, h := range w.hosts {
		if h.node != n {
			return h.id
		}
	}
	return 0
}
