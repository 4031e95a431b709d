package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestLeaderFailsBeforeAVoterHearsOfAPromotion(t *testing.T) {
	// Running members skip the pre-vote when their leader crashes, but restarted ones don't.
	for _, isRestarted := range []bool{false, true} {
		inWorld(t, 3, 1, func(w *world) {
			leader := w.leader()
			behind, promoted := w.hosts[(leader.i+1)%3], w.hosts[(leader.i+2)%3]
			promoteUnseen(w, leader, promoted, behind)
			w.isolate(leader)
			leader.stop()
			if isRestarted {
				behind.stop()
				promoted.stop()
				behind.start()
				promoted.start()
			}

			if got := w.leader(leader); got != promoted {
				w.t.Errorf("host %d became the leader without the promotion", got.i)
			}
		})
	}
}

// promoteUnseen makes promoted a non-voter, and then a voter again while behind isn't listening.
func promoteUnseen(w *world, leader, promoted, behind *host) {
	must := func(err error) {
		if err != nil {
			w.t.Fatal(err)
		}
	}
	must(leader.node.RemoveServer(w.timeout(time.Minute), promoted.id, 0))
	must(leader.node.AddNonvoter(w.timeout(time.Minute), promoted.id, promoted.addr, 0))
	time.Sleep(5 * time.Second)

	w.slowTo(10 * time.Millisecond) // Raft sends the entry before it starts counting the new voter's responses
	w.mu.Lock()
	w.cuts[[2]int{leader.i, behind.i}] = true
	w.mu.Unlock()
	must(leader.node.AddVoter(w.timeout(time.Minute), promoted.id, promoted.addr, 0))
	if !slices.Contains(behind.node.memberIDs(), promoted.id) || slices.Contains(behind.node.Voters(), promoted.id) {
		w.t.Fatalf("the other voter has the configuration %v", behind.node.Configuration())
	}
}

func TestOnlyNonvotersAreTakenForVoters(t *testing.T) {
	config := raft.Configuration{Servers: []raft.Server{{ID: "new", Suffrage: raft.Nonvoter}, {ID: "a"}, {ID: "b"}}}
	for id, want := range map[string]string{"new": "a", "b": "b", "removed": "removed"} {
		if got := asVoter([]byte(id), config); string(got) != want {
			t.Errorf("%s: got %s, want %s", id, got, want)
		}
	}
}
