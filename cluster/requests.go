package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Only the leader can supply the index for a linearizable read or transfer
// leadership. These RPCs let other members request both, so that an
// administrator can connect to any member.
var (
	commitIndexMethod = link.Method[link.None, uint64]{Kind: 0x22}
	transferMethod    = link.Method[mail.MemberID, link.None]{Kind: 0x23}
)

// HandleRequests registers the node's handlers for requests from other members.
func (n *Node) HandleRequests(mux link.Mux) {
	mux.Add(KindPropose, n.HandlePropose)
	mux.Add(KindLease, n.HandleLease)
	// Members use the next two requests to detect and replace a failing leader
	// (see replace.go).
	probeMethod.Handle(mux, n.handleProbe)
	pollMethod.Handle(mux, func(_ context.Context, _ pki.Identity, term uint64) (pollResponse, error) {
		return n.complaintStatus(term), nil
	})
	commitIndexMethod.Handle(mux, func(ctx context.Context, _ pki.Identity, _ link.None) (uint64, error) {
		return n.Linearize(ctx)
	})
	transferMethod.Handle(mux, func(_ context.Context, _ pki.Identity, to mail.MemberID) (link.None, error) {
		return link.None{}, n.TransferLeadership(to)
	})
}

// leaderPollInterval is how often we check again while waiting for a leader.
const leaderPollInterval = 50 * time.Millisecond

// RequestCommitIndex returns a log index that covers everything committed
// before the call. It can be called on any member, and gets the index from the
// leader after a quorum has confirmed its leadership. It retries until ctx is
// done.
func (n *Node) RequestCommitIndex(ctx context.Context) (uint64, error) {
	for {
		index, err := n.requestCommitIndexOnce(ctx)
		if err == nil {
			return index, nil
		}
		if !await.Sleep(ctx, leaderPollInterval) {
			return 0, errors.Join(ctx.Err(), err)
		}
	}
}

func (n *Node) requestCommitIndexOnce(ctx context.Context) (uint64, error) {
	leader, addr := n.Leader()
	switch leader {
	case n.cfg.ID:
		return n.Linearize(ctx)
	case noMember:
		return 0, ErrNotLeader
	}
	return commitIndexMethod.Call(ctx, n.cfg.Link, addr, link.None{})
}

// RequestTransfer asks the leader to transfer leadership to the given member, or
// to the best candidate if to is AnySuccessor. It can be called on any member. It
// waits until this member sees a new leader, and returns that leader's ID.
func (n *Node) RequestTransfer(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
	previous, addr := n.Leader()
	var err error
	switch previous {
	case noMember:
		return 0, mail.Replyf(421, "4.3.2", "no quorum: cannot transfer leadership without a leader")
	case to:
		return to, nil
	case n.cfg.ID:
		err = n.TransferLeadership(to)
	default:
		_, err = transferMethod.Call(ctx, n.cfg.Link, addr, to)
	}
	if err != nil {
		return 0, err
	}

	for {
		if leader, _ := n.Leader(); leader != noMember && leader != previous {
			return leader, nil
		}
		if !await.Sleep(ctx, leaderPollInterval) {
			return 0, fmt.Errorf("transfer leadership: %w", ctx.Err())
		}
	}
}
