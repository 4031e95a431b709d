package cluster

import (
	"context"
	"fmt"
)

// Linearize waits until the local state includes everything committed before
// the call, and returns the applied index. A subsequent read of the state is
// then linearizable. This is Raft's ReadIndex technique, which doesn't write to
// the log. The error wraps ErrNotLeader if this member isn't the leader or
// can't confirm that it still is.
func (n *Node) Linearize(ctx context.Context) (uint64, error) {
	l := n.readyLeadership()
	if l == nil {
		return 0, fmt.Errorf("read: %w", ErrNotLeader)
	}
	// Read the commit index before confirming leadership. Otherwise another
	// leader could commit entries between the two steps.
	//
	// Wait for at least the opening entry, because that covers everything from
	// earlier terms. It also keeps us from waiting for the no-op entry that Raft
	// appends just before it, which never reaches the state machine.
	index := max(n.raft.CommitIndex(), l.openingIndex)
	if err := n.confirmLeadership(ctx, l); err != nil {
		return 0, fmt.Errorf("read: %w", err)
	}
	applied, err := n.waitApplied(ctx, index)
	if err != nil {
		return 0, fmt.Errorf("read at index %d: %w", index, err)
	}
	return applied, nil
}

// waitApplied blocks until the state machine has applied index, and returns its
// current applied index.
func (n *Node) waitApplied(ctx context.Context, index uint64) (uint64, error) {
	for {
		changed := n.cfg.Machine.Changed()
		if applied, _ := n.cfg.Machine.Applied(); applied >= index {
			return applied, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-n.ctx.Done():
			return 0, n.ctx.Err()
		}
	}
}
