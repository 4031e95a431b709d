package cluster

import (
	"context"
	"slices"
	"testing"
	"time"

	"mailraft/internal/mail"
)

// requestLease requests a lease from n on behalf of the member with the given
// host index.
func (w *world) requestLease(n *Node, member int, applied uint64) leaseResponse {
	return n.grantLease(w.timeout(time.Minute), Heartbeat{Member: mail.MemberID(member + 1), Applied: applied, Wall: n.clock.Wall()})
}

func TestNoLeaseBeforeTheTermIsOpen(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		old := w.leader()
		var releases []func()
		for _, h := range w.hosts {
			if h != old {
				releases = append(releases, h.machine.pause())
			}
		}
		old.stop()
		time.Sleep(20 * time.Second) // a leader is elected, but cannot open its term
		elected := 0
		for _, h := range w.hosts {
			if h == old {
				continue
			}
			if h.node.lead.Load() != nil {
				elected++
			}
			if a := w.requestLease(h.node, h.i, 1); a.Length != 0 || h.node.IsLeader() || h.node.Lease().Valid() {
				t.Errorf("host %d granted %v before its term was open", h.i, a)
			}
		}
		if elected != 1 {
			t.Fatalf("%d leaders elected", elected)
		}
		for _, release := range releases {
			release()
		}
		next := w.leader(old)
		l := next.node.readyLeadership()
		applied, _ := next.machine.Applied()
		if a := w.requestLease(next.node, next.i, applied); a.Length != leaseDuration(w.span) || a.Index < l.openingIndex {
			t.Errorf("granted %v, but the leader's term opened at index %d", a, l.openingIndex)
		}
	})
}

func TestLeaseIsNotValidBeforeItsIndexIsApplied(t *testing.T) {
	inWorld(t, 3, 2, func(w *world) {
		leader := w.leader()
		h := w.hosts[(leader.i+1)%3]
		time.Sleep(5 * time.Second)
		if !h.node.Lease().Valid() {
			t.Fatal("the follower has no lease")
		}
		release := h.machine.pause()
		propose := func(key uint64) {
			if _, err := leader.node.Propose(w.timeout(time.Minute), testEntry(kindAdd, key)); err != nil {
				t.Fatal(err)
			}
		}
		propose(1)
		// Every new grant has an index that the member hasn't applied.
		time.Sleep(4 * time.Second)
		until := h.node.Lease().Until()
		time.Sleep(4 * time.Second)
		if got := h.node.Lease().Until(); got != until {
			t.Errorf("the lease was extended from %v to %v before its index was applied", until, got)
		}
		time.Sleep(until - h.clock.SinceBoot() + time.Second)
		if h.node.Lease().Valid() {
			t.Error("the lease is still valid after it expired")
		}
		release()
		time.Sleep(time.Second)
		if !h.node.Lease().Valid() {
			t.Error("the lease is not valid after its index was applied")
		}
	})
}

func TestDisconnectedLeaderLosesItsOwnLease(t *testing.T) {
	inWorld(t, 3, 3, func(w *world) {
		h := w.leader()
		time.Sleep(5 * time.Second)
		if !h.node.Lease().Valid() {
			t.Fatal("the leader has no lease")
		}
		w.isolate(h)
		time.Sleep(MaxLease + time.Second)
		if h.node.Lease().Valid() {
			t.Error("the disconnected leader's lease is still valid")
		}
		next := w.leader(h)
		if got := next.node.Overdue(w.span); len(got) != 0 {
			t.Errorf("got overdue members %v before the takeover span elapsed", got)
		}
		time.Sleep(w.span)
		if got := next.node.Overdue(w.span); !slices.Equal(got, []mail.MemberID{h.id}) {
			t.Errorf("got overdue members %v, want %v", got, h.id)
		}
		if next.node.Heartbeats()[h.id].LastLease != 0 {
			t.Error("the disconnected member got a lease")
		}
	})
}

func TestLeaseIsDeniedWhenOthersMayOwnTheMessages(t *testing.T) {
	inWorld(t, 3, 4, func(w *world) {
		n := w.leader().node
		time.Sleep(5 * time.Second)
		applied, _ := n.cfg.Machine.Applied()
		follower := (int(n.cfg.ID)) % 3
		id := mail.MemberID(follower + 1)
		granted := func() bool { return w.requestLease(n, follower, applied+1000).Length > 0 }
		if !granted() {
			t.Fatal("a healthy member was denied a lease")
		}
		n.BlockLeases(id)
		if granted() {
			t.Error("a blocked member got a lease")
		}
		term := n.readyLeadership().term
		if _, err := n.ProposeTerm(context.Background(), term, testEntry(kindDown, uint64(id), term)); err != nil {
			t.Fatal(err)
		}
		n.AllowLeases(id)
		if granted() {
			t.Error("a member that is down got a lease")
		}
		if _, err := n.Propose(w.timeout(time.Minute), testEntry(kindUp, uint64(id))); err != nil {
			t.Fatal(err)
		}
		if !granted() {
			t.Error("the member was denied a lease after it came up")
		}
		if err := n.RemoveServer(w.timeout(time.Minute), id, 0); err != nil {
			t.Fatal(err)
		}
		if granted() {
			t.Error("a removed member got a lease")
		}
		if ids := n.Heartbeats(); len(ids) != 3 {
			t.Errorf("got %d heartbeats, want 3", len(ids))
		}
	})
}

func TestWrongClockDoesNotChangeClusterTime(t *testing.T) {
	inWorld(t, 3, 5, func(w *world) {
		h := w.leader()
		time.Sleep(10 * time.Second)
		if _, ok := h.node.ClusterTimeAhead(); !ok {
			t.Fatal("no majority agrees on the time, although all clocks are correct")
		}
		off := func() time.Duration {
			now, _ := h.node.ClusterTime()
			return now.Sub(mail.At(time.Now())).Abs()
		}
		h.clock.set(72 * time.Hour)
		time.Sleep(10 * time.Second)
		if _, ok := h.node.ClusterTimeAhead(); ok || off() > maxSkew {
			t.Errorf("with a wrong clock on the leader: clocks agree = %t, cluster time is off by %v", ok, off())
		}
		h.clock.set(0)
		w.hosts[(h.i+1)%3].clock.set(72 * time.Hour)
		time.Sleep(10 * time.Second)
		if _, ok := h.node.ClusterTimeAhead(); !ok || off() > maxSkew {
			t.Errorf("with a wrong clock on a follower: clocks agree = %t, cluster time is off by %v", ok, off())
		}
	})
}
