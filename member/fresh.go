package member

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"mailraft/cluster"
	"mailraft/internal/mail"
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
	b, err := m.caller.Call(ctx, addr, kindFresh, nil)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, mail.Replyf(451, "4.3.0", "malformed answer from the leader")
	}
	return binary.BigEndian.Uint64(b), nil
}

// handleFresh answers committedIndex if this member is the leader.
func (m *Engine) handleFresh(ctx context.Context) ([]byte, error) {
	index, err := m.node.Linearize(ctx)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, index), nil
}
