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

// This file follows who leads, and passes leadership on.
//
// Winning an election is not enough to act as the leader, because the winner's state may
// still lack entries of earlier leaders. So the winner first "opens" its term: it proposes
// an entry, and leads only after it has applied that entry itself. A leader that is about to
// stop transfers leadership, so that mail does not wait for an election timeout.
//
// Two types describe this. Every member has an epoch, which says whom it knows as the leader. Only the leader also
// has a leadership, which has the common time and the leases (permissions to deliver mail) of its term.

// noMember is an id that no member has: no leader is known, or no successor is named.
const noMember mail.MemberID = 0

// epoch is a period in which this member knows the same leader. Requests to the leader use
// its context, so that they do not keep waiting for a leader that was replaced.
type epoch struct {
	leader mail.MemberID // noMember if no leader is known
	addr   string
	ctx    context.Context // ends when the known leader changes
	end    context.CancelFunc

	complains atomic.Bool // this member gets no proper service from the leader; see judgeLeader
}

func newEpoch(parent context.Context, leader mail.MemberID, addr string) *epoch {
	e := &epoch{leader: leader, addr: addr}
	e.ctx, e.end = context.WithCancel(parent)
	return e
}

// leadership is a term in which this member leads.
type leadership struct {
	term   uint64
	ctx    context.Context // ends when this member no longer leads
	end    context.CancelFunc
	ready  chan struct{} // closed when this member has applied the entry that opens the term
	index  uint64        // of that entry; valid after ready is closed
	time   *timekeeper
	leases *termLeases
}

// readyLeadership returns the current leadership, or nil if this member does not lead or
// has not opened its term yet.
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

// awaitReady is like readyLeadership, but waits until the term is open. All members ask for a
// lease as soon as they know a new leader.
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

// watchLeader keeps Node.epoch and Node.lead up to date until the node stops.
func (n *Node) watchLeader() {
	heard := make(chan raft.Observation, 1) // one is enough, because updateLeader asks Raft for the current leader
	o := raft.NewObserver(heard, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)
	defer n.endTerm()

	n.updateLeader()
	for {
		select {
		case leads := <-n.raft.LeaderCh():
			// The channel keeps only the latest value. So true after true means that this
			// member has lost leadership and won a new term.
			n.endTerm()
			if leads {
				n.beginTerm()
			}
			n.updateLeader()
		case <-heard:
			n.updateLeader()
		case <-n.ctx.Done():
			return
		}
	}
}

// updateLeader starts a new epoch if the leader has changed.
func (n *Node) updateLeader() {
	addr, server := n.raft.LeaderWithID()
	id := memberOf(server)
	old := n.epoch.Load()
	if old.leader == id && old.addr == string(addr) {
		return
	}
	n.epoch.Store(newEpoch(n.ctx, id, string(addr)))
	old.end()
	n.mu.Lock()
	delete(n.chosen, id) // it leads, so it has not failed as a successor
	n.mu.Unlock()
}

func (n *Node) beginTerm() {
	_, now := n.cfg.Machine.Applied()
	began := n.Boot()
	l := &leadership{
		term:   n.raft.CurrentTerm(),
		ready:  make(chan struct{}),
		time:   newTimekeeper(n.wall, n.cfg.FollowJumpAt, n.cfg.ID, now),
		leases: newTermLeases(began, n.memberIDs()),
	}
	// A new log has no time yet, and this member is its only voter. So its clock sets the time of the very first entry.
	// In an older log, the clock is read only when the state is complete, and shows whether the clock has jumped.
	if now == 0 {
		l.time.addReading(n.cfg.ID, n.wall.read(), n.Voters())
	}
	l.ctx, l.end = context.WithCancel(n.ctx)
	n.lead.Store(l)
	n.work.Go(func() { n.openTerm(l) })
}

func (n *Node) endTerm() {
	l := n.lead.Swap(nil)
	if l == nil {
		return
	}
	l.end()
	n.setLeadership(nil)
}

// openTerm proposes the entry that opens the term until it is applied. After that, the
// state of this member contains everything that earlier leaders have committed, and no
// older entry can be committed later.
func (n *Node) openTerm(l *leadership) {
	for l.ctx.Err() == nil {
		o, err := n.submitEntry(l.ctx, l, n.cfg.Term(l.term))
		if err == nil {
			n.finishOpening(l, o.index)
			return
		}
		n.log.Debug("term not opened yet", "term", l.term, "error", err)
		await.Sleep(l.ctx, retryMin)
	}
}

// finishOpening makes the leadership ready after its opening entry was applied at index.
func (n *Node) finishOpening(l *leadership, index uint64) {
	// This member may have lost and won leadership before the entry was added to the log.
	// Then the entry is in a later term, which needs its own opening entry.
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return
	}
	_, now := n.cfg.Machine.Applied()
	l.time.raiseTo(now)
	l.time.addReading(n.cfg.ID, n.wall.read(), n.Voters())
	// The state is complete now, so it tells how long the leases of earlier leaders can last.
	l.leases.earlierLeaseMax = leaseTime(n.cfg.LongestSpan())
	l.index = index
	close(l.ready)
	if n.lead.Load() == l {
		n.log.Info("became leader", "term", l.term, "index", index)
		n.setLeadership(l)
	}
}

// setLeadership passes the leadership to the functions of OnLeader.
func (n *Node) setLeadership(l *leadership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lastLead = l
	close(n.leadCh)
	n.leadCh = make(chan struct{})
}

// OnLeader calls f whenever this member leads and its term is open. ctx ends when it no
// longer leads. The next call begins after the previous one has returned. Entries that
// depend on leases must be proposed with ProposeTerm.
func (n *Node) OnLeader(f func(ctx context.Context, term uint64)) {
	n.work.Go(func() {
		for n.ctx.Err() == nil {
			n.mu.Lock()
			l, changed := n.lastLead, n.leadCh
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

// HandOver makes another member the leader if this member leads, and returns when the new
// leader is known here. A member that is about to stop calls it, because the others would notice
// the missing leader only after seconds.
func (n *Node) HandOver(ctx context.Context) error {
	if n.awaitReady(ctx) == nil {
		return nil // this member does not lead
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

// AnySuccessor lets TransferLeadership choose the voter that is least behind.
const AnySuccessor = noMember

// TransferLeadership makes the voter to, or AnySuccessor, the leader. No entries are accepted
// until the new leader is elected, so a transfer that hangs stops the process.
func (n *Node) TransferLeadership(to mail.MemberID) error {
	successor, err := n.findSuccessor(to)
	if err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}

	n.log.Info("transferring leadership", "to", successor.ID)
	n.noteChoice(memberOf(successor.ID))
	done := make(chan error, 1)
	go func() {
		_, err := awaitFuture(context.Background(), n, func() raft.Future {
			return n.raft.LeadershipTransferToServer(successor.ID, successor.Address)
		})
		done <- err
	}()

	// The wait has two steps, because a pause of this process could use up a single timer.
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

// LagMax is the largest number of log entries by which a member may be behind
// and still count as caught up: it can use a lease, and lead.
const LagMax = 1000

// A member may become the next leader only if it has sent a heartbeat within heartbeatAge, and has
// answered a request that was sent within answerAge. Raft sends several requests each second, so
// these limits exclude a member that has just stopped.
const (
	heartbeatAge = 4 * time.Second
	answerAge    = time.Second
)

// A transfer to a member that cannot win the election stops mail for seconds. The reason can be a fault
// that its heartbeats do not show, for example that it cannot open connections. So a member that has not led
// since it was chosen is chosen again only after a pause, which doubles each time.
const (
	successionPauseMin = 10 * time.Second
	successionPauseMax = 10 * time.Minute
)

// succession describes a member that was chosen to lead, and has not led since.
type succession struct {
	pause time.Duration
	until time.Duration // boot time at which the pause ends
}

// noteChoice begins the pause of a member that is chosen as successor. updateLeader ends it if the member leads.
func (n *Node) noteChoice(member mail.MemberID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	pause := min(max(2*n.chosen[member].pause, successionPauseMin), successionPauseMax)
	n.chosen[member] = succession{pause: pause, until: n.Boot() + pause}
}

// hasFailedToLead reports whether it is too early to choose a member again.
func (n *Node) hasFailedToLead(id mail.MemberID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.Boot() < n.chosen[id].until
}

// findSuccessor returns a voter that could lead at once: the member to, or for AnySuccessor the
// voter that is least behind and has not just failed to lead. It returns ErrNoSuccessor if there is none.
func (n *Node) findSuccessor(to mail.MemberID) (best raft.Server, err error) {
	l := n.readyLeadership()
	if l == nil {
		return best, ErrNotLeader
	}

	now, beats := n.Boot(), n.Heartbeats()
	leastLag := uint64(LagMax + 1)
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		wanted := id == to || to == AnySuccessor && !n.hasFailedToLead(id)
		if id == n.cfg.ID || s.Suffrage != raft.Voter || !wanted {
			continue
		}

		beat, hasReported := beats[id]
		if !hasReported || beat.Stalled || beat.Lag >= leastLag {
			continue
		}
		alive := now-beat.At <= heartbeatAge && n.transport.hasAnswered(s.ID, l.term, now-answerAge)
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

// Silent returns the other members that have not answered this leader within answerAge. On a busy machine
// that includes healthy members, so callers may only avoid them, and must not take anything from them.
func (n *Node) Silent() (ids []mail.MemberID) {
	l := n.readyLeadership()
	if l == nil {
		return nil
	}
	since := n.Boot() - answerAge
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		if id != n.cfg.ID && !n.transport.hasAnswered(s.ID, l.term, since) {
			ids = append(ids, id)
		}
	}
	return ids
}

// ErrNoSuccessor means that the requested member, or any other, cannot lead now.
var ErrNoSuccessor = errors.New(
	"no other voter can become leader: all are down, lagging or drained, or failed an earlier transfer")

// transferGuard detects a transfer of leadership that does not end. After an interrupted
// transfer, Raft can refuse all entries for ever, even in later terms (hashicorp/raft
// #696). If Raft refuses entries without a pause for twice the election timeout, the
// process stops.
type transferGuard struct {
	mu    sync.Mutex
	first time.Duration // boot time at which the current series of refusals began
	last  time.Duration // boot time of the last refusal; 0 if the last proposal was not refused
}

// checkRefusal is called after each proposal. refused means that Raft has refused it
// because of a transfer.
func (t *transferGuard) checkRefusal(n *Node, refused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !refused {
		t.last = 0
		return
	}
	now := n.Boot()
	// A longer gap than several retries of Propose begins a new series.
	if t.last == 0 || now-t.last > 4*retryMax {
		t.first = now
	}
	t.last = now
	if now-t.first > 2*electionTimeout {
		n.cfg.Fatal(fmt.Errorf("raft has rejected all entries for %v because a leadership transfer is stuck", now-t.first))
		t.first = now
	}
}
