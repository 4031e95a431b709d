package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/await"
)

// followersOf returns all hosts except the leader.
func (w *world) followersOf(lead *host) (followers []*host) {
	for _, h := range w.hosts {
		if h != lead {
			followers = append(followers, h)
		}
	}
	return followers
}

// proposeFor has each host propose entries sequentially for d of virtual time.
// It returns the number applied.
func (w *world) proposeFor(d time.Duration, hosts ...*host) (applied int) {
	ctx := w.timeout(d)
	counts := make(chan int)
	for _, h := range hosts {
		go func() {
			count := 0
			for await.Sleep(ctx, 200*time.Millisecond) {
				if _, err := h.node.Propose(ctx, testEntry(kindAdd, 1)); err == nil {
					count++
				}
			}
			counts <- count
		}()
	}
	for range hosts {
		applied += <-counts
	}
	return applied
}

func TestDegradedLeaderIsReplacedOnce(t *testing.T) {
	faults := map[string]func(lead *host) (repair func()){
		"blocked port": func(lead *host) func() { lead.deaf.Store(true); return func() {} },
		"slow log":     func(lead *host) func() { lead.disk.delay.Store(int64(4 * time.Second)); return func() {} },
		"frozen state": func(lead *host) func() { return lead.machine.pause() },
	}
	for name, begin := range faults {
		for _, voters := range []int{3, 5} {
			inWorld(t, voters, 1, func(w *world) {
				lead := w.leader()
				followers := w.followersOf(lead)
				defer begin(lead)()
				w.proposeFor(25*time.Second, followers...)
				term := followers[0].node.raft.CurrentTerm()
				if n := w.proposeFor(30*time.Second, followers[0]); n < 100 {
					w.t.Errorf("%s, %d voters: only %d entries were applied", name, voters, n)
				}
				if followers[0].node.raft.CurrentTerm() != term {
					w.t.Errorf("%s, %d voters: there was another election", name, voters)
				}
			})
		}
	}
}

// The new leader's disk freezes between Raft's no-op and the opening entry, so
// the followers' commit index stays at the no-op.
func TestLeaderThatCannotOpenItsTermIsReplaced(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		old := w.leader()
		w.proposeFor(time.Second, old)
		next := w.followersOf(old)[0]
		next.disk.delay.Store(int64(100 * time.Millisecond))
		old.node.raft.LeadershipTransferToServer(raft.ServerID(next.id.String()), raft.ServerAddress(next.addr))
		for ctx := w.timeout(time.Second); next.node.raft.State() != raft.Leader && await.Sleep(ctx, time.Millisecond); {
		}
		time.Sleep(50 * time.Millisecond) // the no-op is being written
		defer next.disk.hold()()

		time.Sleep(time.Second)
		if next.node.raft.State() != raft.Leader || next.node.IsLeader() {
			w.t.Error("the new leader didn't stall while opening its term")
		}
		if w.proposeFor(30*time.Second, old) == 0 {
			w.t.Error("no entries were applied")
		}
	})
}

// A split vote occasionally forces a second election, so we only require the
// median case to be fast.
func TestCrashedLeaderIsReplacedImmediately(t *testing.T) {
	for _, voters := range []int{3, 5} {
		inWorld(t, voters, 1, func(w *world) {
			prompt := 0 // crashes that took one election, with an entry applied within a second
			for range 5 {
				lead := w.leader()
				followers := w.followersOf(lead)
				w.proposeFor(time.Second, followers...)
				term := lead.node.raft.CurrentTerm()
				lead.stop()
				applied := w.proposeFor(time.Second, followers[0])
				if applied > 0 && w.leader().node.raft.CurrentTerm() == term+1 {
					prompt++
				}
				lead.start()
				time.Sleep(3 * time.Second)
			}
			if prompt < 3 {
				w.t.Errorf("only %d of 5 crashed leaders were replaced promptly", prompt)
			}
		})
	}
}

func TestLeaderIsKeptIfItIsNotToBlame(t *testing.T) {
	faults := map[string]func(w *world, lead *host){
		"one follower has lost the leader": func(w *world, lead *host) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.cuts[[2]int{w.followersOf(lead)[0].i, lead.i}] = true
		},
		"all disks are slow, and the leader's a little more": func(w *world, lead *host) {
			for _, h := range w.hosts {
				h.disk.delay.Store(int64(500 * time.Millisecond))
			}
			lead.disk.delay.Store(int64(1800 * time.Millisecond))
		},
		"a follower must not vote": func(w *world, lead *host) {
			w.followersOf(lead)[0].abstains.Store(true)
			lead.deaf.Store(true)
		},
	}
	for name, begin := range faults {
		inWorld(t, 3, 1, func(w *world) {
			lead := w.leader()
			w.proposeFor(time.Second, lead)
			term := lead.node.raft.CurrentTerm()
			begin(w, lead)
			w.proposeFor(time.Minute, w.hosts...)
			for _, h := range w.hosts {
				if h.node.raft.CurrentTerm() != term {
					w.t.Errorf("%s: host %d started a new term", name, h.i)
				}
			}
		})
	}
}

// The followers' vote requests are dropped, so the first election fails and the
// old leader is the only member that can campaign.
func TestDegradedLeaderIsNotReelected(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		lead := w.leader()
		w.proposeFor(time.Second, lead)
		term := lead.node.raft.CurrentTerm()
		lead.deaf.Store(true)
		for _, h := range w.followersOf(lead) {
			h.mute.Store(true)
		}
		for ctx := w.timeout(time.Minute); lead.node.IsLeader() && await.Sleep(ctx, 100*time.Millisecond); {
		}
		time.Sleep(leaderGracePeriod - time.Second)
		if got := lead.node.raft.CurrentTerm(); got > term+1 || lead.node.IsLeader() {
			w.t.Errorf("the old leader of term %d campaigned, and is now in term %d", term, got)
		}
	})
}

func TestLeadershipIsNotHandedBackToDegradedLeader(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		lead := w.leader()
		lead.disk.delay.Store(int64(4 * time.Second))
		w.proposeFor(25*time.Second, w.followersOf(lead)...)
		time.Sleep(time.Minute) // an idle member seems healthy
		next := w.leader(lead)
		for _, h := range w.followersOf(lead) {
			if h != next {
				w.drained.Store(uint64(h.id))
			}
		}
		if err := next.node.HandOver(context.Background()); err == nil || lead.chosen.Load() > 0 {
			w.t.Error("the member with the slow disk was asked to lead")
		}
	})
}

func TestUnreachableLeaderDoesNotBlameTheMajority(t *testing.T) {
	const span = 3 * time.Second
	inWorldOf(t, 3, 1, span, func(w *world) {
		lead := w.leader()
		w.proposeFor(time.Second, lead)
		lead.deaf.Store(true)
		for ctx := w.timeout(2 * leaderGracePeriod); await.Sleep(ctx, 100*time.Millisecond); {
			if overdue := lead.node.Overdue(span); len(overdue) > 0 {
				w.t.Fatalf("members %v would be declared down", overdue)
			}
		}
	})
}
