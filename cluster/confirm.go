package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"mailraft/internal/await"
)

// A leader that was paused or partitioned may have been replaced without
// knowing it. Before granting a lease or serving a linearizable read, it
// therefore checks with a majority of the voters that it's still the leader.

var errTermOver = fmt.Errorf("confirm leadership: %w", ErrNotLeader)

// confirmations batches concurrent leadership checks, since each one costs a
// round trip to the followers. Callers always join the next round rather than
// the one in progress, which might only prove that we were the leader before
// they called.
type confirmations struct {
	mu   sync.Mutex
	next *confirmation // the round that hasn't started yet; nil if nobody is waiting
	wake chan struct{} // wakes runConfirmations; capacity 1
}

// confirmation is one round of checking with the followers. err is valid once
// done is closed.
type confirmation struct {
	lead *leadership
	done chan struct{}
	err  error
}

// confirmLeadership returns nil if this member was still the leader at some point after
// the call started. l identifies the term that it must have been leading, and
// l.ctx is canceled when that leadership ends.
func (n *Node) confirmLeadership(ctx context.Context, l *leadership) error {
	round, err := n.confirmations.join(l)
	if err != nil {
		return err
	}
	select {
	case <-round.done:
		return round.err
	case <-ctx.Done():
		return fmt.Errorf("confirm leadership: %w", ctx.Err())
	case <-l.ctx.Done():
		return errTermOver
	}
}

// join returns the next round for l and wakes runConfirmations to start it.
func (c *confirmations) join(l *leadership) (*confirmation, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.next == nil || c.next.lead.term < l.term {
		// It's safe to drop an older term's round, since its waiters give up
		// when that term's context is canceled.
		c.next = &confirmation{lead: l, done: make(chan struct{})}
	}
	// The pending round belongs to a newer leadership, so l is over.
	if c.next.lead != l {
		return nil, errTermOver
	}
	await.Signal(c.wake)
	return c.next, nil
}

// takeNext removes and returns the pending round, or nil if there is none.
// Subsequent calls to join create a new round.
func (c *confirmations) takeNext() *confirmation {
	c.mu.Lock()
	defer c.mu.Unlock()
	round := c.next
	c.next = nil
	return round
}

// runConfirmations runs rounds on demand, one at a time, until the node stops.
func (n *Node) runConfirmations() {
	for {
		select {
		case <-n.confirmations.wake:
		case <-n.ctx.Done():
			return
		}
		if round := n.confirmations.takeNext(); round != nil {
			round.err = n.confirmOnce(round.lead)
			close(round.done)
		}
	}
}

// confirmOnce waits for a majority to respond to requests sent after the call
// started. It calls Raft's VerifyLeader to send heartbeats, but that isn't
// sufficient, because VerifyLeader also counts responses to older requests. We
// therefore ask the transport, which knows when each request was sent.
func (n *Node) confirmOnce(l *leadership) error {
	since := n.SinceBoot() // the current time, on the clock that the transport uses
	ctx, cancel := context.WithTimeout(l.ctx, 2*electionTimeout)
	defer cancel()
	if _, err := awaitFuture(ctx, n, n.raft.VerifyLeader); err != nil {
		return fmt.Errorf("confirm leadership: %w", errors.Join(ErrNotLeader, err))
	}

	for {
		ok, mayHaveChanged := n.transport.isConfirmed(l.term, since, n.cfg.ID, n.Voters())
		if ok {
			break
		}
		select {
		case <-mayHaveChanged:
		case <-ctx.Done():
			return fmt.Errorf("confirm leadership: no response from a majority: %w", ErrNotLeader)
		}
	}

	// We counted ourselves toward the majority, which is only valid if we
	// haven't voted for another leader since. Doing so would have raised our
	// term.
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return errTermOver
	}

	// A member that has had no lease for TakeoverSpan is declared down, but we
	// can only grant leases while confirmations are succeeding. Record this
	// one, so that time when we couldn't grant any isn't held against the
	// members.
	l.leases.recordConfirmation(n.SinceBoot(), n.cfg.TakeoverSpan())
	return nil
}
