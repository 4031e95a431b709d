package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fxamacker/cbor/v2"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// This file is the leader's side of leases. A lease permits a member to deliver mail for a few
// seconds. The leader grants leases on request, and blocks them before it has a member's messages
// taken over, so that the old and the new owner of a message never deliver at the same time.
//
// The "span" is how long a member may be without a lease before it is declared down and loses its messages (the
// parameter shadow-resubmit-time-span). Each request for a lease is also a heartbeat: it reports the member's
// progress.

// HandleLease answers a lease request from another member.
func (n *Node) HandleLease(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
	var req Heartbeat
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, fmt.Errorf("read lease request: %w", err)
	}
	if peer.Role != pki.RoleMember || peer.Member != req.Member || req.Member == 0 {
		return nil, fmt.Errorf("lease request for member %v was sent by a different peer", req.Member)
	}
	return cbor.Marshal(n.answerLease(ctx, req))
}

// answerLease grants a lease or refuses it. The order is important:
//
//  1. The leader reads the applied index, which the member must reach.
//  2. A majority confirms that this member still leads.
//  3. The lease is recorded. BlockLeases uses the same lock.
//
// If the index were read after the confirmation, another leader could have changed the
// owner of messages before that index.
func (n *Node) answerLease(ctx context.Context, req Heartbeat) leaseAnswer {
	l := n.awaitReady(ctx)
	if l == nil {
		return leaseAnswer{Refused: "not the leader"}
	}

	span := n.cfg.Span()
	index, _ := n.cfg.Machine.Applied()
	req.Active = max(req.Active, req.Complete)
	// The ticket becomes invalid if BlockLeases is called for the member before step 3.
	ticket := l.leases.recordHeartbeat(req, index, n.Boot(), span)
	l.time.addReading(req.Member, reading{wall: req.Wall, jumped: req.Jumped}, n.Voters())

	if index < l.index { // l.index is the entry with which this leader opened its term
		return leaseAnswer{Refused: "the leader's state has rolled back"} // impossible, but a lease would be unsafe
	}
	if why := l.leases.refusal(req.Member, ticket); why != "" {
		return leaseAnswer{Refused: why}
	}
	if n.cfg.Down(req.Member) {
		return leaseAnswer{Refused: "this member is down"}
	}
	if !slices.Contains(n.memberIDs(), req.Member) { // it was removed, and other members have its messages
		return leaseAnswer{Refused: "not a member of this cluster"}
	}

	// The index is read again, because the member may have been down at the first reading. The
	// index must include every entry that took messages from the member while it was down.
	index, _ = n.cfg.Machine.Applied()
	if err := n.confirm(ctx, l); err != nil {
		return leaseAnswer{Refused: err.Error()}
	}

	length := leaseTime(span)
	if why := l.leases.addLease(req.Member, ticket, n.Boot(), length); why != "" {
		return leaseAnswer{Refused: why}
	}
	return leaseAnswer{Index: index, Length: length}
}

// Overdue returns the members that should be declared down, because they got no lease for
// span and all their leases have ended. The caller must call BlockLeases before it declares
// them down.
//
// It must be called often, because for a member that comes up, the time counts from the
// last call in which it was down.
func (n *Node) Overdue(span time.Duration) []mail.MemberID {
	l := n.readyLeadership()
	if l == nil {
		return nil
	}
	var up, down []mail.MemberID
	for _, id := range n.memberIDs() {
		if n.cfg.Down(id) {
			down = append(down, id)
		} else {
			up = append(up, id)
		}
	}
	if !n.isAskedByMajority(span / 2) {
		span = max(span, 3*patience) // the fault is probably here, so give the majority time to replace this leader
	}
	return l.leases.findOverdue(up, down, n.Boot(), span)
}

// isAskedByMajority reports whether a majority of the voters has asked for a lease within the given time.
func (n *Node) isAskedByMajority(within time.Duration) bool {
	voters, asking := n.Voters(), 0
	for _, beat := range n.Heartbeats() {
		if slices.Contains(voters, beat.Member) && n.Boot()-beat.At <= within {
			asking++
		}
	}
	return asking > len(voters)/2
}

// BlockLeases stops granting leases to a member until AllowLeases is called or the term
// ends. It returns true if all leases of the member have ended. If not, call it again
// later.
//
// An entry that takes messages from their owner must be proposed with ProposeTerm after
// BlockLeases has returned true and before AllowLeases is called.
func (n *Node) BlockLeases(id mail.MemberID) (over bool) {
	l := n.readyLeadership()
	return l != nil && l.leases.setBlocked(id, true, n.Boot())
}

// AllowLeases ends the effect of BlockLeases, as the end of the term does. Call it when the
// entry that takes the messages is applied or was certainly not committed, but not while the
// result is unknown.
func (n *Node) AllowLeases(id mail.MemberID) {
	if l := n.readyLeadership(); l != nil {
		l.leases.setBlocked(id, false, n.Boot())
	}
}

// Heartbeats returns the last heartbeat of each member in this term, or nil if this member does not lead.
func (n *Node) Heartbeats() Heartbeats {
	l := n.readyLeadership()
	if l == nil {
		return nil
	}
	return l.leases.heartbeats()
}
