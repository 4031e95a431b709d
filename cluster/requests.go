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

// These requests let any member use two things that only the leader can do: name the index for a
// consistent read, and transfer leadership. So an administrator can talk to any member.
var (
	commitIndexMethod = link.Method[link.None, uint64]{Kind: 0x22}
	transferMethod    = link.Method[mail.MemberID, link.None]{Kind: 0x23}
)

// HandleRequests registers the handlers for the requests that other nodes send to this node.
func (n *Node) HandleRequests(mux link.Mux) {
	mux.Add(KindPropose, n.HandlePropose)
	mux.Add(KindLease, n.HandleLease)
	probeMethod.Handle(mux, n.answerProbe)
	pollMethod.Handle(mux, func(_ context.Context, _ pki.Identity, term uint64) (opinion, error) {
		return n.opinionOf(term), nil
	})
	commitIndexMethod.Handle(mux, func(ctx context.Context, _ pki.Identity, _ link.None) (uint64, error) {
		return n.Linearize(ctx)
	})
	transferMethod.Handle(mux, func(_ context.Context, _ pki.Identity, to mail.MemberID) (link.None, error) {
		return link.None{}, n.TransferLeadership(to)
	})
}

// leaderRetry is how long a member waits before it looks for the leader again.
const leaderRetry = 50 * time.Millisecond

// AskCommitIndex returns a log index that includes everything that was committed before the call. The leader
// names the index after a quorum has confirmed that it still leads. AskCommitIndex tries again until ctx ends.
func (n *Node) AskCommitIndex(ctx context.Context) (uint64, error) {
	for {
		index, err := n.askCommitIndexOnce(ctx)
		if err == nil {
			return index, nil
		}
		if !await.Sleep(ctx, leaderRetry) {
			return 0, errors.Join(ctx.Err(), err)
		}
	}
}

func (n *Node) askCommitIndexOnce(ctx context.Context) (uint64, error) {
	leader, addr := n.Leader()
	switch leader {
	case n.cfg.ID:
		return n.Linearize(ctx)
	case noMember:
		return 0, ErrNotLeader
	}
	return commitIndexMethod.Call(ctx, n.cfg.Link, addr, link.None{})
}

// AskTransfer asks the leader to make the member to, or AnySuccessor, the leader. It returns the
// new leader as soon as this member knows it.
func (n *Node) AskTransfer(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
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
		if !await.Sleep(ctx, leaderRetry) {
			return 0, fmt.Errorf("transfer leadership: %w", ctx.Err())
		}
	}
}
