//go:build e2e

package member

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/raft"
)

// shortLog makes members take frequent snapshots and keep only a few log entries.
func shortLog(c *config.Config) {
	c.Log.MaxEntries, c.Log.SnapshotEntries, c.Log.SnapshotInterval = 20, 20, 50*time.Millisecond
}

func (h *testBoundary) logOf(i int) (first, last uint64) {
	h.t.Helper()
	first, err := h.members[i].stores.Log.FirstIndex()
	if err != nil {
		h.t.Fatal(err)
	}
	if last, err = h.members[i].stores.Log.LastIndex(); err != nil {
		h.t.Fatal(err)
	}
	return first, last
}

// A member that's too far behind to catch up from the log receives a snapshot
// while the cluster keeps accepting mail, even if it's stopped several times
// during the transfer. New members receive a snapshot in the same way.
func TestSnapshotCatchesUpMemberThatWasDown(t *testing.T) {
	h := newTestBoundary(t, 3, shortLog)
	h.send(20)
	_, last := h.logOf(1)
	h.stop(1)
	h.send(30)
	h.until("the others have deleted log entries that it needs", func() bool {
		first, _ := h.logOf(0)
		return first > last+1
	})
	for i := range 3 { // interrupts the transfer at different moments
		h.start(1)
		time.Sleep(time.Duration(i*150) * time.Millisecond)
		h.stop(1)
	}
	h.start(1)
	h.send(30)
	h.ready()
	h.until("a snapshot was installed", func() bool {
		first, _ := h.logOf(1) // 0 if the log is empty
		return first > last+1
	})
	h.awaitAllContent(1, 80)
	h.sameState()
}

// offline opens a stopped member's stores and calls f.
func (h *testBoundary) offline(i int, f func(*datadir.Offline) error) {
	h.t.Helper()
	dir, err := datadir.OpenOffline(&h.configs[i], quiet, func(err error) { h.t.Error(err) })
	if err != nil {
		h.t.Fatal(err)
	}
	if err := errors.Join(f(dir), dir.Close()); err != nil {
		h.t.Fatal(err)
	}
}

// A former leader returns with entries that it couldn't commit without a
// majority, so its log is even longer than the others'. It receives a snapshot,
// discards its log and is then restarted (hashicorp/raft #697).
func TestConflictingLogIsDiscarded(t *testing.T) {
	h := newTestBoundary(t, 3, shortLog)
	h.send(10)
	leader := -1
	h.until("a leader", func() bool {
		for i, m := range h.members {
			if m.node.IsLeader() {
				leader = i
			}
		}
		return leader >= 0
	})
	others := []int{(leader + 1) % 3, (leader + 2) % 3}
	for i := range h.members {
		h.stop(i)
	}
	const alone = 1500
	var before uint64
	h.offline(leader, func(dir *datadir.Offline) (err error) {
		tick, err1 := command.Encode(command.KindTick, command.Tick{})
		own := make([]*raft.Log, alone)
		for i := range own {
			own[i] = &raft.Log{Type: raft.LogCommand, Data: tick}
		}
		before, err = dir.Log.LastIndex()
		// The others may have elected a new leader while stopping. These entries
		// mustn't share a term with that leader's.
		err2 := dir.Log.SetUint64([]byte("CurrentTerm"), 50)
		return errors.Join(err, err1, err2, dir.Log.Extend(0, 0, own))
	})
	for _, i := range others { // their next term must differ from these entries' term
		h.offline(i, func(dir *datadir.Offline) error { return dir.Log.SetUint64([]byte("CurrentTerm"), 99) })
		h.start(i)
	}
	h.until("the others accept mail", func() bool { return h.members[others[0]].queue.Ready() == nil })
	h.until("the others have deleted log entries that it needs", func() bool {
		h.propose(command.KindTick, command.Tick{})
		for _, i := range others { // either of them may be the leader
			if first, _ := h.logOf(i); first <= before+1 {
				return false
			}
		}
		return true
	})
	if _, last := h.logOf(others[0]); last >= before+alone/2 {
		t.Fatalf("the other members' log already ends at %d", last)
	}
	h.start(leader)
	select {
	case err := <-h.members[leader].Restart():
		t.Log(err)
	case <-h.ctx.Done():
		t.Fatal("the member did not request a restart")
	}
	h.stop(leader)
	h.start(leader)
	h.ready()
	h.send(10)
	h.awaitAllContent(leader, 20)
	h.sameState()
}

// The log has a size limit in bytes. Entries are deleted when it's exceeded,
// and members that were down for too long receive a snapshot.
func TestLogIsLimitedBySize(t *testing.T) {
	const (
		maxSize   = 2 << 20
		entrySize = 1 << 10 // about the size of a message's entry
		sessions  = 64
	)
	h := newTestBoundary(t, 3, func(c *config.Config) { c.Log.MaxSize = "2MiB" })
	h.send(10)
	_, away := h.logOf(2)
	h.stop(2)
	long := command.Configure{Set: map[string]string{"nobody-knows": ""}, Reason: strings.Repeat("x", entrySize)} // rejected but logged
	var work sync.WaitGroup
	for range sessions {
		work.Go(func() {
			for range 2 * maxSize / entrySize / sessions {
				if _, err := h.members[0].Propose(h.ctx, command.KindConfigure, long); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	work.Wait()
	for i, m := range h.members[:2] {
		h.until("the log fits", func() bool { return m.stores.Log.EntryBytes() <= maxSize })
		first, last := h.logOf(i)
		if first <= away || last < first {
			t.Errorf("m%d: log has entries %d to %d, want those up to %d deleted", i+1, first, last, away)
		}
	}
	h.stop(0)
	h.start(0)
	h.start(2)
	h.ready()
	h.until("a snapshot was installed", func() bool {
		first, _ := h.logOf(2)
		return first > away+1
	})
	h.send(10)
	h.awaitAllContent(2, 20)
	h.sameState()
}
