package member

import (
	"context"
	"fmt"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// TransferLeader makes another member the leader: the given one, or the one with the
// most complete log if to is zero. It returns the new leader.
func (m *Member) TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	was, addr := m.node.Leader()
	var err error
	switch was {
	case 0:
		return 0, mail.Replyf(421, "4.3.2", "no quorum: there is no leader whose role could be transferred")
	case to:
		return to, nil
	case m.id.ID:
		err = m.node.TransferLeadership(to)
	default:
		_, err = transferMethod.Call(ctx, m.caller, addr, to)
	}
	for err == nil {
		if id, _ := m.node.Leader(); id != 0 && id != was {
			return id, nil
		}
		select {
		case <-time.After(leaderRetry):
		case <-ctx.Done():
			err = fmt.Errorf("transfer leadership: %w", ctx.Err())
		}
	}
	return 0, err
}

// handleTransfer answers the request of another member to transfer leadership.
func (m *Engine) handleTransfer(_ context.Context, _ pki.Identity, to mail.MemberID) (link.None, error) {
	return link.None{}, m.node.TransferLeadership(to)
}
