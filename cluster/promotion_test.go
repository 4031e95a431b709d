package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestLeaderFailsBeforeAVoterHearsOfAPromotion(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		leader := w.leader()
		behind, promoted := w.hosts[(leader.i+1)%3], w.hosts[(leader.i+2)%3]
		must := func(err error) {
			if err != nil {
				w.t.Fatal(err)
			}
		}

		n := leader.node
		must(n.RemoveServer(w.timeout(time.Minute), promoted.id, 0))
		must(n.AddNonvoter(w.timeout(time.Minute), promoted.id, promoted.addr, 0))
		time.Sleep(5 * time.Second)

		w.mu.Lock()
		w.cuts[[2]int{leader.i, behind.i}] = true
		w.mu.Unlock()
		must(n.AddVoter(w.timeout(time.Minute), promoted.id, promoted.addr, 0))
		w.isolate(leader)
		leader.stop()
		if slices.Contains(behind.node.Voters(), promoted.id) {
			w.t.Fatal("the other voter has heard of the promotion")
		}

		if got := w.leader(leader); got != promoted {
			w.t.Errorf("host %d became the leader without the promotion", got.i)
		}
	})
}

func TestOnlyNonvotersAreTakenForVoters(t *testing.T) {
	config := raft.Configuration{Servers: []raft.Server{{ID: "new", Suffrage: raft.Nonvoter}, {ID: "a"}, {ID: "b"}}}
	for id, want := range map[string]string{"new": "a", "b": "b", "removed": "removed"} {
		if got := asVoter([]byte(id), config); string(got) != want {
			t.Errorf("%s: got %s, want %s", id, got, want)
		}
	}
}
