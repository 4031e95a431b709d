package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The network has no latency here, so followers should catch up without virtual
// time advancing. They'd only fall behind if they waited for a timer.
func TestFollowersLearnOfACommitImmediately(t *testing.T) {
	for _, voters := range []int{3, 5} {
		inWorld(t, voters, 1, func(w *world) {
			lead := w.leader()
			time.Sleep(time.Second)
			for key := range uint64(10) {
				if _, err := w.followersOf(lead)[0].node.Propose(w.timeout(time.Minute), testEntry(kindAdd, key)); err != nil {
					w.t.Fatal(err)
				}
				synctest.Wait()
				want, _ := lead.machine.Applied()
				for _, h := range w.hosts {
					if got, _ := h.machine.Applied(); got != want {
						w.t.Errorf("host %d applied index %d, want the leader's %d", h.i, got, want)
					}
				}
			}
		})
	}
}

// A member that has lost and regained leadership may have applied a different
// entry from the one it sent in the earlier term.
func TestCommitIsAnnouncedOnlyInTheTermOfTheRequest(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		lead := w.leader()
		time.Sleep(time.Second)
		addr, peer := raft.NewInmemTransport(raft.ServerAddress(w.followersOf(lead)[0].addr))
		lead.trans.Connect(addr, peer)
		term, last := lead.node.raft.CurrentTerm(), lead.node.raft.LastIndex()
		isSent := func(term uint64) bool {
			lead.node.announceCommit("", addr, &raft.AppendEntriesRequest{Term: term, Entries: []*raft.Log{{Index: last, Term: term}}})
			synctest.Wait()
			for len(peer.Consumer()) > 0 {
				// Raft's own requests have a header.
				if request := (<-peer.Consumer()).Command.(*raft.AppendEntriesRequest); request.ID == nil {
					return true
				}
			}
			return false
		}
		if isSent(term - 1) {
			w.t.Error("the commit was announced in an earlier term")
		}
		if !isSent(term) {
			w.t.Error("the commit was not announced in the current term")
		}
	})
}
