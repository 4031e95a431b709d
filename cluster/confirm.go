package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"mailraft/internal/await"
)

// A leader that was paused or cut off may have been replaced without knowing it. So before it
// grants a lease or answers a consistent read, a majority must confirm that it still leads.
// A lease permits a member to deliver mail for a few seconds.

var errTermOver = fmt.Errorf("confirm leadership: %w", ErrNotLeader)

// confirmations lets callers share one confirmation, because each costs a round trip to the
// followers. A caller that arrives during a confirmation must wait for the next confirmation,
// because the current one may only prove that this member led before the call.
type confirmations struct {
	mu   sync.Mutex
	next *confirmation // has not begun yet; nil if no caller waits
	kick chan struct{} // wakes runConfirmations; has room for one value
}

// confirmation is one round of asking the followers. err is valid after done is closed.
type confirmation struct {
	lead *leadership
	done chan struct{}
	err  error
}

// confirm returns nil if this member was still the leader in the term of l at some moment
// after the call.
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

// join returns the next confirmation for l, and has runConfirmations begin it.
func (c *confirmations) join(l *leadership) (*confirmation, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.next == nil || c.next.lead.term < l.term {
		c.next = &confirmation{lead: l, done: make(chan struct{})} // callers of an older term notice its end
	}
	if c.next.lead != l {
		return nil, errTermOver
	}
	await.Signal(c.kick)
	return c.next, nil
}

// takeNext returns the confirmation that callers wait for, or nil. Later callers get a new one.
func (c *confirmations) takeNext() *confirmation {
	c.mu.Lock()
	defer c.mu.Unlock()
	round := c.next
	c.next = nil
	return round
}

// runConfirmations confirms leadership while callers wait for it.
func (n *Node) runConfirmations() {
	for {
		select {
		case <-n.confirmations.kick:
		case <-n.ctx.Done():
			return
		}
		if round := n.confirmations.takeNext(); round != nil {
			round.err = n.confirmOnce(round.lead)
			close(round.done)
		}
	}
}

// confirmOnce lets Raft send heartbeats, and waits until a majority has answered to
// requests that were sent after the call began. Raft's VerifyLeader alone is not enough,
// because it also accepts answers to older requests.
func (n *Node) confirmOnce(l *leadership) error {
	since := n.Boot()
	ctx, cancel := context.WithTimeout(l.ctx, 2*electionTimeout)
	defer cancel()
	if _, err := awaitFuture(ctx, n, n.raft.VerifyLeader); err != nil {
		return fmt.Errorf("confirm leadership: %w", errors.Join(ErrNotLeader, err))
	}

	for {
		ok, moved := n.transport.isConfirmed(l.term, since, n.cfg.ID, n.Voters())
		if ok {
			break
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("confirm leadership: no response from a majority: %w", ErrNotLeader)
		}
	}

	// If this member had voted for another leader, its term would be higher.
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return errTermOver
	}

	// The leader declares members down only while it is confirmed regularly, because only then can they get leases.
	l.leases.noteConfirmation(n.Boot(), n.cfg.Span())
	return nil
}
