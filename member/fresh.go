package member

import (
	"context"
	"errors"
	"time"

	"mailraft/cluster"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
)

// leaderRetry is how long a member waits before it asks for the leader again.
const leaderRetry = 50 * time.Millisecond

// catchUp returns when this member has applied everything that was committed when it
// was called. The leader names the log index, after a quorum has confirmed that it
// still leads. Without a quorum, catchUp fails after commit-timeout.
func (m *Engine) catchUp(ctx context.Context) error {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	for {
		index, err := m.committedIndex(ctx)
		if err == nil {
			return m.WaitApplied(ctx, index)
		}
		select {
		case <-time.After(leaderRetry):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

// committedIndex returns the leader's commit index.
func (m *Engine) committedIndex(ctx context.Context) (uint64, error) {
	leader, addr := m.node.Leader()
	switch leader {
	case m.id.ID:
		return m.node.Linearize(ctx)
	case 0:
		return 0, cluster.ErrNotLeader
	}
	return commitIndexMethod.Call(ctx, m.caller, addr, link.None{})
}

// handleCommitIndex answers committedIndex if this member is the leader.
func (m *Engine) handleCommitIndex(ctx context.Context, _ pki.Identity, _ link.None) (uint64, error) {
	return m.node.Linearize(ctx)
}
