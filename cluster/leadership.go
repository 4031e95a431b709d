package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file tracks the current leader and handles leadership transfers.
//
// The winner of an election may not have applied all of its predecessors'
// entries yet. It therefore "opens" its term by proposing an entry, and doesn't
// act as leader until it has applied that entry. A leader that's about to stop
// transfers leadership first, so that mail isn't delayed by an election
// timeout.

// noMember is the zero ID, which is never assigned to a member.
const noMember mail.MemberID = 0

// epoch is a period during which this member's idea of the leader doesn't
// change. Requests to the leader use the epoch's context, so they're canceled
// if the leader is replaced.
type epoch struct {
	leader mail.MemberID // noMember if unknown
	addr   string
	ctx    context.Context // canceled when the leader changes
	cancel context.CancelFunc

	complains atomic.Bool // set while the leader seems crashed or stalled, to ask for an election; see replace.go
}

func newEpoch(parent context.Context, leader mail.MemberID, addr string) *epoch {
	e := &epoch{leader: leader, addr: addr}
	e.ctx, e.cancel = context.WithCancel(parent)
	return e
}

// leadership holds the state for a term in which this member is the leader,
// including the cluster time and the leases that it has granted.
type leadership struct {
	term         uint64
	ctx          context.Context // canceled when leadership is lost
	cancel       context.CancelFunc
	ready        chan struct{} // closed once the term's opening entry has been applied
	openingIndex uint64        // index of the opening entry; valid once ready is closed
	time         *timekeeper
	leases       *termLeases
}

// readyLeadership returns the current leadership, or nil if this member isn't
// the leader or hasn't opened its term yet.
func (n *Node) readyLeadership() *leadership {
	l := n.lead.Load()
	if l == nil {
		return nil
	}
	select {
	case <-l.ready:
		return l
	default:
		return nil
	}
}

// awaitReady is like readyLeadership, but if this member has just won an
// election, it waits for the term to open. This matters for lease requests,
// which arrive as soon as the members learn of the election. It returns nil if
// ctx is done or leadership is lost first.
func (n *Node) awaitReady(ctx context.Context) *leadership {
	if l := n.lead.Load(); l != nil {
		select {
		case <-l.ready:
			return l
		case <-l.ctx.Done():
		case <-ctx.Done():
		}
	}
	return nil
}

// trackLeaderChanges keeps n.epoch and n.lead up to date until the node stops.
func (n *Node) trackLeaderChanges() {
	observations := make(chan raft.Observation, 1) // drops are harmless, since updateLeader queries Raft
	o := raft.NewObserver(observations, false /* blocking */, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)
	defer n.endTerm()

	n.updateLeader()
	for {
		select {
		case isLeader := <-n.raft.LeaderCh():
			// The channel only keeps the latest value, so two trues in a row
			// mean that we lost leadership and then won a new term.
			n.endTerm()
			if isLeader {
				n.beginTerm()
			}
			n.updateLeader()
		case <-observations:
			n.updateLeader()
		case <-n.ctx.Done():
			return
		}
	}
}

// updateLeader starts a new epoch if the leader has changed, and clears the new
// leader's transfer backoff.
func (n *Node) updateLeader() {
	addr, server := n.raft.LeaderWithID()
	id := memberOf(server)
	old := n.epoch.Load()
	if old.leader == id && old.addr == string(addr) {
		return
	}
	n.epoch.Store(newEpoch(n.ctx, id, string(addr)))
	old.cancel()
	n.mu.Lock()
	delete(n.transferBackoffs, id)
	n.mu.Unlock()
}

// beginTerm creates the leadership for a term that this member has just won,
// and starts opening the term in the background.
func (n *Node) beginTerm() {
	_, lastTimestamp := n.cfg.Machine.Applied()
	began := n.SinceBoot()
	l := &leadership{
		term:   n.raft.CurrentTerm(),
		ready:  make(chan struct{}),
		time:   newTimekeeper(n.wallClock, n.cfg.FollowJumpAt, n.cfg.ID, lastTimestamp),
		leases: newTermLeases(began, n.memberIDs()),
	}
	// A zero lastTimestamp means a new log, which has no cluster time yet.
	// We're its only voter, so our wall clock sets the time. With an existing
	// log, finishOpening adds our clock reading later, because only an
	// up-to-date state can tell us whether the clock has jumped.
	if lastTimestamp == 0 {
		l.time.addReadingAndAdjust(n.cfg.ID, n.wallClock.read(), n.Voters())
	}
	l.ctx, l.cancel = context.WithCancel(n.ctx)
	n.lead.Store(l)
	n.work.Go(func() { n.openTerm(l) })
}

// endTerm cancels and discards the current leadership, if there is one.
func (n *Node) endTerm() {
	l := n.lead.Swap(nil)
	if l == nil {
		return
	}
	l.cancel()
	n.publishLeadership(nil)
}

// openTerm proposes the term's opening entry, retrying until it's applied or
// leadership is lost. Once it's applied, our state includes everything that
// earlier leaders committed, and no older entry can still be committed.
func (n *Node) openTerm(l *leadership) {
	for l.ctx.Err() == nil {
		o, err := n.submitEntry(l.ctx, l, n.cfg.TermEntry(l.term))
		if err == nil {
			n.finishOpening(l, o.index)
			return
		}
		n.log.Debug("term not opened yet", "term", l.term, "error", err)
		await.Sleep(l.ctx, minRetryDelay)
	}
}

// finishOpening marks l as ready, now that its opening entry has been applied at index.
func (n *Node) finishOpening(l *leadership, index uint64) {
	// We may have lost and regained leadership before the entry was appended.
	// In that case it landed in a later term, which trackLeaderChanges opens
	// separately, with a new leadership.
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return
	}
	_, lastTimestamp := n.cfg.Machine.Applied()
	// The entries we've just applied may have later timestamps than we knew of
	// in beginTerm.
	l.time.advanceTo(lastTimestamp)
	l.time.addReadingAndAdjust(n.cfg.ID, n.wallClock.read(), n.Voters())
	// Leases from earlier leaders may still be valid. Their length depends on
	// the longest takeover span that was recently in effect, which we couldn't
	// look up until the state was up to date.
	l.leases.maxEarlierLease = leaseDuration(n.cfg.LongestTakeoverSpan())
	l.openingIndex = index
	close(l.ready)
	// endTerm may have discarded l in the meantime. It still can after this
	// check, so OnLeader also checks l.ctx.
	if n.lead.Load() == l {
		n.log.Info("became leader", "term", l.term, "index", index)
		n.publishLeadership(l)
	}
}

// publishLeadership passes l to the goroutines started by OnLeader. l is a
// leadership whose term has opened, or nil once it has ended. It does nothing
// if l is no longer current. The check must be made under n.mu, or a slow
// finishOpening could overwrite a later term's leadership.
func (n *Node) publishLeadership(l *leadership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.lead.Load() != l {
		return
	}
	n.publishedLead = l
	close(n.leadChanged)
	n.leadChanged = make(chan struct{})
}

// OnLeader arranges for f to be called in the background each time this member
// becomes leader and has opened its term. The context is canceled when
// leadership is lost. Calls to f never overlap.
//
// If an entry depends on the leases granted in this term, f must propose it
// with ProposeTerm, so that it isn't retried under a later leader.
func (n *Node) OnLeader(f func(ctx context.Context, term uint64)) {
	n.work.Go(func() {
		for n.ctx.Err() == nil {
			n.mu.Lock()
			l, changed := n.publishedLead, n.leadChanged
			n.mu.Unlock()
			if l != nil && l.ctx.Err() == nil {
				f(l.ctx, l.term)
				<-l.ctx.Done()
				continue
			}
			select {
			case <-changed:
			case <-n.ctx.Done():
			}
		}
	})
}

// HandOver transfers leadership to another voter and waits until this member
// has seen the new leader. It does nothing and returns nil if this member isn't
// the leader, or if ctx is done before its term opens. Call it before stopping,
// since the others would otherwise take seconds to notice that the leader is
// gone.
func (n *Node) HandOver(ctx context.Context) error {
	if n.awaitReady(ctx) == nil {
		return nil
	}
	if err := n.TransferLeadership(AnySuccessor); err != nil {
		return err
	}
	for {
		e := n.epoch.Load()
		if e.leader != noMember && e.leader != n.cfg.ID {
			return nil
		}
		select {
		case <-e.ctx.Done():
		case <-ctx.Done():
			return fmt.Errorf("wait for the new leader: %w", ctx.Err())
		}
	}
}

// AnySuccessor tells TransferLeadership to choose the most up-to-date voter.
const AnySuccessor = noMember

// TransferLeadership transfers leadership to the given voter, or to the best
// candidate if to is AnySuccessor. The error wraps ErrNotLeader if this member
// isn't the leader, or ErrNoSuccessor if there's no eligible voter.
//
// Raft doesn't accept entries during a transfer, so if one hangs, we call
// Config.Fatal to stop the process.
func (n *Node) TransferLeadership(to mail.MemberID) error {
	successor, err := n.selectSuccessor(to)
	if err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}

	n.log.Info("transferring leadership", "to", successor.ID)
	n.startTransferBackoff(memberOf(successor.ID))
	done := make(chan error, 1)
	go func() {
		_, err := awaitFuture(context.Background(), n, func() raft.Future {
			return n.raft.LeadershipTransferToServer(successor.ID, successor.Address)
		})
		done <- err
	}()

	// Use two consecutive timers. If the first expires only because this
	// process was paused, the second still gives the transfer time to finish.
	for _, wait := range []time.Duration{2 * electionTimeout, electionTimeout} {
		select {
		case err := <-done:
			if err != nil {
				return fmt.Errorf("transfer leadership: %w", err)
			}
			return nil
		case <-time.After(wait):
		}
	}

	err = fmt.Errorf("transfer leadership: timed out after %v", 3*electionTimeout)
	n.cfg.Fatal(err)
	return err
}

// MaxLag is the number of log entries that a member can be behind and still
// count as caught up, meaning that it can use a lease or take over as leader.
const MaxLag = 1000

// A successor must have sent a lease request within maxHeartbeatAge, and responded
// to a Raft request sent within maxResponseAge. Raft sends several requests per
// second, so the second condition rules out a member that has only just stopped.
const (
	maxHeartbeatAge = 4 * time.Second
	maxResponseAge  = time.Second
)

// Transferring leadership to a member that can't win the election stops mail
// for several seconds. Heartbeats don't reveal every cause, such as being
// unable to open connections. We therefore back off exponentially from choosing
// a member that hasn't become leader since it was last chosen.
const (
	minTransferBackoff = 10 * time.Second
	maxTransferBackoff = 10 * time.Minute
)

type transferBackoff struct {
	delay time.Duration
	until time.Duration // value of Node.SinceBoot at which the member is eligible again
}

// startTransferBackoff starts or doubles the backoff for a member that has just
// been chosen as successor. The transfer counts as a failure until updateLeader
// sees the member become leader.
func (n *Node) startTransferBackoff(member mail.MemberID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delay := min(max(2*n.transferBackoffs[member].delay, minTransferBackoff), maxTransferBackoff)
	n.transferBackoffs[member] = transferBackoff{delay: delay, until: n.SinceBoot() + delay}
}

func (n *Node) inTransferBackoff(id mail.MemberID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.SinceBoot() < n.transferBackoffs[id].until
}

// selectSuccessor returns a voter that is ready to become leader immediately,
// or ErrNoSuccessor if there is none. If to is AnySuccessor, it picks the voter
// with the least lag among those not in backoff. Otherwise it considers only
// that member, which must be ready but may be in backoff.
//
// A voter is ready if it's responsive, not marked down, and applying entries
// fast enough (neither Stalled nor more than MaxLag behind). We also skip one
// that should only lead as a last resort (Config.Yields), such as a drained
// member, or that is withholding its vote (Config.Abstains).
func (n *Node) selectSuccessor(to mail.MemberID) (best raft.Server, err error) {
	l := n.readyLeadership()
	if l == nil {
		return best, ErrNotLeader
	}

	now, beats := n.SinceBoot(), n.Heartbeats()
	leastLag := uint64(MaxLag + 1)
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		wanted := id == to || to == AnySuccessor && !n.inTransferBackoff(id)
		if id == n.cfg.ID || s.Suffrage != raft.Voter || !wanted {
			continue
		}

		beat, hasReported := beats[id]
		if !hasReported || beat.Stalled || beat.Lag >= leastLag {
			continue
		}
		alive := now-beat.At <= maxHeartbeatAge && n.transport.hasResponded(s.ID, l.term, now-maxResponseAge)
		if !alive || n.cfg.Down(id) || n.cfg.Yields(id) {
			continue
		}
		if n.cfg.Abstains != nil && n.cfg.Abstains(id) {
			continue
		}

		best, leastLag = s, beat.Lag
	}

	if best.ID == "" {
		return best, ErrNoSuccessor
	}
	return best, nil
}

// Unresponsive returns the other members that haven't responded to a Raft request
// sent within maxResponseAge, or nil if this member isn't the leader. Under
// heavy load this can include healthy members. Callers may avoid giving them
// work, but must not take anything away from them.
func (n *Node) Unresponsive() (ids []mail.MemberID) {
	l := n.readyLeadership()
	if l == nil {
		return nil
	}
	since := n.SinceBoot() - maxResponseAge
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		if id != n.cfg.ID && !n.transport.hasResponded(s.ID, l.term, since) {
			ids = append(ids, id)
		}
	}
	return ids
}

// ErrNoSuccessor is returned when the requested member isn't ready to become
// leader. For AnySuccessor, it means that no other voter is ready.
var ErrNoSuccessor = errors.New(
	"no other voter can become leader: all are down, lagging or drained, or failed an earlier transfer")

// transferGuard detects a stuck leadership transfer. After an interrupted
// transfer, Raft can reject entries forever, even in later terms
// (hashicorp/raft #696). The guard stops the process if the rejections continue
// without interruption for twice the election timeout.
type transferGuard struct {
	mu    sync.Mutex
	first time.Duration // boot time of the first consecutive rejection
	last  time.Duration // boot time of the latest rejection; 0 if the last proposal wasn't rejected
}

// stopIfStuck records a proposal's outcome, and calls Config.Fatal if the
// transfer is stuck. It's called after every proposal. rejected indicates that
// Raft rejected the proposal because a transfer was in progress.
func (t *transferGuard) stopIfStuck(n *Node, rejected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !rejected {
		t.last = 0
		return
	}
	now := n.SinceBoot()
	// Propose waits at most 1.5*maxRetryDelay, including jitter, between
	// attempts. After a much longer gap, this rejection may be from a different
	// transfer, so start counting again.
	if t.last == 0 || now-t.last > 4*maxRetryDelay {
		t.first = now
	}
	t.last = now
	if now-t.first > 2*electionTimeout {
		n.cfg.Fatal(fmt.Errorf("raft has rejected all entries for %v because a leadership transfer is stuck", now-t.first))
		t.first = now
	}
}
