package cluster

import (
	"context"
	"fmt"
)

// Linearize makes the next read of the state consistent, without writing to the log (ReadIndex in Raft's
// terms). It waits until the state of this member contains everything that was committed before the
// call, and returns the applied index. It works only on the leader.
//
// The commit index must be read before leadership is confirmed. Otherwise another leader
// could commit entries in between.
func (n *Node) Linearize(ctx context.Context) (uint64, error) {
	l := n.readyLeadership()
	if l == nil {
		return 0, fmt.Errorf("read: %w", ErrNotLeader)
	}
	// The index is at least that of the entry with which this leader opened its term, so it
	// covers all earlier terms. Waiting for Raft's own no-op entry would never end, because the state
	// machine does not see it. But that entry comes before the opening entry, so index is never its index.
	index := max(n.raft.CommitIndex(), l.index) // l.index is the index of the opening entry
	if err := n.confirm(ctx, l); err != nil {
		return 0, fmt.Errorf("read: %w", err)
	}
	applied, err := n.waitApplied(ctx, index)
	if err != nil {
		return 0, fmt.Errorf("read at index %d: %w", index, err)
	}
	return applied, nil
}

// waitApplied waits until the machine has applied index, and returns the applied index.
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
