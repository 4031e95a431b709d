package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// A member may deliver mail only while it has a lease from the leader. Without leases, a member
// that is cut off from the others would keep delivering messages that they have taken over, and
// recipients would get them twice. This file is the member's side: it renews the lease every
// few seconds, and tells deliveries whether it is valid. grant.go is the leader's side.
//
// All times here are boot times (see Clock), so a wrong wall clock cannot extend a lease.

// LeaseMax is the longest lease. A new leader does not know the leases of the previous leader,
// but it knows this limit.
const LeaseMax = 10 * time.Second

// leaseTime returns the length of leases. span is how long a member may be without a lease
// before its messages are taken over. A third of the span ensures that the member stops
// delivering long before that, even if its clock is slower.
func leaseTime(span time.Duration) time.Duration { return min(LeaseMax, span/3) }

// Lease is a member's permission to deliver mail. The leader grants it together with its
// applied index. It is valid only after this member has applied that index, so that the
// member knows all earlier changes of ownership. No later change is made before the lease
// ends.
type Lease struct {
	clock   Clock
	applied func() uint64

	mu      sync.Mutex
	until   time.Duration // the lease ends at this boot time
	run     uint64        // increased when the lease becomes valid after a gap
	waiting []grant       // grants whose index is not applied yet, oldest first
}

// grant is a lease as the leader has granted it. It counts only after index is applied here.
type grant struct {
	index uint64
	until time.Duration
}

// waitingMax limits the number of waiting grants. More than one is needed: a member that is
// always a few seconds behind would never reach the index of the newest one in time.
const waitingMax = 16

func newLease(clock Clock, applied func() uint64) *Lease {
	return &Lease{clock: clock, applied: applied}
}

// Valid reports whether this member may deliver now. It must be called before a delivery
// and again before the final dot, with which the receiving server takes the message.
func (l *Lease) Valid() bool { return l.Left() > 0 }

// Run returns the number of the current period in which the lease is valid without a gap,
// or 0 if it is not valid. A delivery must end in the same period in which it began,
// because other members may have taken over the message in a gap.
func (l *Lease) Run() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.useGrants()
	if l.until <= l.clock.Boot() {
		return 0
	}
	return l.run
}

// Left returns how long the lease is still valid. It is 0 or negative if the lease is not
// valid.
func (l *Lease) Left() time.Duration { return l.Until() - l.clock.Boot() }

// Until returns the end of the lease in boot time, or 0 if there was none.
func (l *Lease) Until() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.useGrants()
	return l.until
}

// addGrant adds a lease that was granted for a request sent at sent. The leader counts
// length from a later moment, so the lease ends here first.
func (l *Lease) addGrant(index uint64, sent, length time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiting) == waitingMax {
		l.waiting = slices.Delete(l.waiting, 0, 1)
	}
	l.waiting = append(l.waiting, grant{index: index, until: sent + length})
	l.useGrants()
}

// useGrants extends the lease by each waiting grant whose index is applied, and drops grants
// that have expired while they waited. The caller must hold mu.
func (l *Lease) useGrants() {
	if len(l.waiting) == 0 {
		return
	}
	applied, now := l.applied(), l.clock.Boot()
	l.waiting = slices.DeleteFunc(l.waiting, func(g grant) bool {
		if g.index <= applied {
			if l.until <= now && g.until > now {
				l.run++ // after a gap
			}
			l.until = max(l.until, g.until)
		}
		return g.index <= applied || g.until <= now
	})
}

// Heartbeat is the request for a lease, which reports the condition of the member. Field numbers are
// never reused.
type Heartbeat struct {
	Member   mail.MemberID `cbor:"1,keyasint"`
	Applied  uint64        `cbor:"2,keyasint"`           // the last index that the member has applied
	Complete uint64        `cbor:"3,keyasint"`           // the member has all content that it keeps up to this index
	Commit   uint64        `cbor:"4,keyasint"`           // the highest commit index that the member knows
	Wall     mail.Time     `cbor:"5,keyasint"`           // its wall clock
	Starts   uint64        `cbor:"6,keyasint"`           // how often its data directory was started
	Active   uint64        `cbor:"7,keyasint,omitempty"` // like Complete, but only content of undelivered messages
	Format   uint64        `cbor:"8,keyasint,omitempty"` // newest format of log entries that the member knows
	Jumped   bool          `cbor:"9,keyasint,omitempty"` // Wall has jumped ahead; see jumpDetector

	// The leader adds these fields. The times are its boot times.
	At        time.Duration `cbor:"-"` // when it received the heartbeat
	LastLease time.Duration `cbor:"-"` // when it last granted the member a lease; 0 if it has not in this term
	Lag       uint64        `cbor:"-"` // entries that the member has not applied yet
	Stalled   bool          `cbor:"-"` // the state of the member does not advance, or too slowly, so it gets no lease
}

// leaseAnswer is a lease, or the reason why there is none.
type leaseAnswer struct {
	Index   uint64        `cbor:"1,keyasint,omitempty"`
	Length  time.Duration `cbor:"2,keyasint,omitempty"` // in nanoseconds; 0 if the request is refused
	Refused string        `cbor:"3,keyasint,omitempty"`
}

// Limits for the time between two requests, and for the time to wait for an answer.
const (
	askMin    = 100 * time.Millisecond
	askMax    = LeaseMax / 4
	answerMin = time.Second
	answerMax = LeaseMax / 2
)

// keepLease requests a lease four times per lease, again after 100 ms if that fails, and
// immediately when the leader changes.
func (n *Node) keepLease() {
	for n.ctx.Err() == nil {
		length := leaseTime(n.cfg.Span())
		e := n.epoch.Load()
		pause := clamp(length/4, askMin, askMax)
		if err := n.requestLease(e, clamp(length/2, answerMin, answerMax)); err != nil {
			n.log.Debug("cannot get a lease, will retry", "leader", e.leader, "error", err)
			pause = askMin
		}
		await.Sleep(e.ctx, pause)
	}
}

func clamp(d, low, high time.Duration) time.Duration { return min(max(d, low), high) }

// requestLease sends one request. The lease is counted from the time before it was sent, so
// that delays can only shorten it.
func (n *Node) requestLease(e *epoch, wait time.Duration) error {
	if e.leader == noMember {
		return ErrNotLeader
	}

	ctx, cancel := context.WithTimeout(e.ctx, wait)
	defer cancel()
	sent := n.Boot()
	applied, _ := n.cfg.Machine.Applied()
	all, active := n.cfg.Complete()
	clock := n.wall.read()
	answer, err := n.sendLeaseRequest(ctx, e, Heartbeat{
		Member:   n.cfg.ID,
		Applied:  applied,
		Complete: all,
		Active:   active,
		Commit:   n.raftLog.limitToWritten(n.raft.CommitIndex()),
		Wall:     clock.wall,
		Jumped:   clock.jumped,
		Starts:   n.cfg.Starts,
		Format:   n.cfg.Format,
	})
	if err != nil {
		return fmt.Errorf("request lease: %w", err)
	}

	if answer.Length <= 0 {
		return fmt.Errorf("request lease: denied: %s", answer.Refused)
	}
	n.lease.addGrant(answer.Index, sent, min(answer.Length, LeaseMax))
	return nil
}

// sendLeaseRequest sends a request to the leader, which may be this member.
func (n *Node) sendLeaseRequest(ctx context.Context, e *epoch, req Heartbeat) (leaseAnswer, error) {
	if e.leader == n.cfg.ID {
		return n.answerLease(ctx, req), nil
	}
	body, err := cbor.Marshal(req)
	if err != nil {
		return leaseAnswer{}, err
	}
	body, err = n.cfg.Link.Call(ctx, e.addr, KindLease, body)
	if err != nil {
		return leaseAnswer{}, err
	}
	var answer leaseAnswer
	if err := cbor.Unmarshal(body, &answer); err != nil {
		return leaseAnswer{}, errors.Join(errors.New("malformed response"), err)
	}
	return answer, nil
}
