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

// confirm returns nil if this member was still the leader in l's term at some
// point after the call started.
func (n *Node) confirm(ctx context.Context, l *leadership) error {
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
		c.next = &confirmation{lead: l, done: make(chan struct{})} // waiters from an older term are woken by its context
	}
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

// confirmOnce triggers Raft heartbeats and waits for a majority to respond to
// requests sent after the call started. Raft's VerifyLeader isn't sufficient,
// because it also counts responses to older requests.
func (n *Node) confirmOnce(l *leadership) error {
	since := n.Boot()
	ctx, cancel := context.WithTimeout(l.ctx, 2*electionTimeout)
	defer cancel()
	if _, err := awaitFuture(ctx, n, n.raft.VerifyLeader); err != nil {
		return fmt.Errorf("confirm leadership: %w", errors.Join(ErrNotLeader, err))
	}

	for {
		ok, changed := n.transport.isConfirmed(l.term, since, n.cfg.ID, n.Voters())
		if ok {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("confirm leadership: no response from a majority: %w", ErrNotLeader)
		}
	}

	// Our own vote counted toward the majority. If we had voted for another
	// leader, our term would be higher.
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return errTermOver
	}

	// Members can only get leases while confirmations are succeeding, so that's
	// also the only time we may declare them down for not having one.
	l.leases.recordConfirmation(n.Boot(), n.cfg.Span())
	return nil
}
