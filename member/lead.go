package member

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"mailraft/internal/mail"
)

// TransferLeader makes another member the leader: the given one, or the one with the
// most complete log if to is zero. It returns the new leader.
func (m *Member) TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	was, addr := m.node.Leader()
	body := binary.BigEndian.AppendUint64(nil, uint64(to))
	var err error
	switch was {
	case 0:
		return 0, mail.Replyf(421, "4.3.2", "no quorum: there is no leader whose role could be transferred")
	case to:
		return to, nil
	case m.id.ID:
		_, err = m.handleLead(body)
	default:
		_, err = m.caller.Call(ctx, addr, kindLead, body)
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

// handleLead answers the request of another member to transfer leadership.
func (m *Member) handleLead(body []byte) ([]byte, error) {
	if len(body) != 8 {
		return nil, mail.Replyf(501, "5.5.4", "malformed request to transfer leadership")
	}
	return nil, m.node.TransferLeadership(mail.MemberID(binary.BigEndian.Uint64(body)))
}
