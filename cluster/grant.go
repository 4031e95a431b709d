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

// This file implements the leader's side of leases. Before reassigning a member's
// messages, the leader stops granting it leases and waits for the existing ones to
// expire. That way a message's old and new owners never deliver at the same time.

// HandleLease handles a lease request from another member. It returns an error
// if the request is malformed or wasn't sent by the member that it names. A
// denied lease is reported in the response instead.
func (n *Node) HandleLease(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
	var req Heartbeat
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, fmt.Errorf("read lease request: %w", err)
	}
	if peer.Role != pki.RoleMember || peer.Member != req.Member || req.Member == 0 {
		return nil, fmt.Errorf("lease request for member %v was sent by a different peer", req.Member)
	}
	return cbor.Marshal(n.grantLease(ctx, req))
}

// grantLease grants or denies a lease. A grant includes our applied log index,
// and the member can't use the lease until it has applied that index too. This
// ensures that it knows which messages it still owns. The order of the steps
// matters:
//
//  1. Read the applied index.
//  2. Confirm with a majority that we're still the leader.
//  3. Record the lease, under the same lock that BlockLeases takes.
//
// If steps 1 and 2 were swapped, a new leader could reassign the member's
// messages between them, and the lease would be unsafe.
func (n *Node) grantLease(ctx context.Context, req Heartbeat) leaseResponse {
	l := n.awaitReady(ctx)
	if l == nil {
		return leaseResponse{Reason: "not the leader"}
	}

	// Record the heartbeat, even if we go on to deny the lease.
	span := n.cfg.TakeoverSpan()
	index, _ := n.cfg.Machine.Applied()
	// Complete covers all messages, so it implies CompleteActive.
	req.CompleteActive = max(req.CompleteActive, req.Complete)
	// If BlockLeases is called between now and step 3, the ticket no longer
	// matches, and the lease is denied.
	ticket := l.leases.recordHeartbeat(req, index, n.SinceBoot(), span)
	l.time.addReadingAndAdjust(req.Member, reading{wall: req.Wall, jumped: req.Jumped}, n.Voters())

	if index < l.openingIndex { // the index of our term's first entry, which awaitReady waited for
		return leaseResponse{Reason: "the leader's state has rolled back"} // can't happen, but a lease would be unsafe
	}
	if reason := l.leases.denialReason(req.Member, ticket); reason != "" {
		return leaseResponse{Reason: reason}
	}
	if n.cfg.Down(req.Member) {
		return leaseResponse{Reason: "this member is down"}
	}
	if !slices.Contains(n.memberIDs(), req.Member) { // removed, so others now own its messages
		return leaseResponse{Reason: "not a member of this cluster"}
	}

	// Steps 1 to 3 start here. Read the index again, because the lease's index
	// must cover every entry that reassigned the member's messages while it was
	// down, and the member may have been marked up since the first read.
	index, _ = n.cfg.Machine.Applied()
	if err := n.confirmLeadership(ctx, l); err != nil {
		return leaseResponse{Reason: err.Error()}
	}

	length := leaseDuration(span)
	if reason := l.leases.addLease(req.Member, ticket, n.SinceBoot(), length); reason != "" {
		return leaseResponse{Reason: reason}
	}
	return leaseResponse{Index: index, Length: length}
}

// Overdue returns the members that should be declared down: those that haven't
// been granted a lease for span, and whose leases have all expired. It returns
// nil if this member isn't the leader. Call BlockLeases before declaring a
// member down.
//
// When a member comes back up, its time without a lease is counted from the
// last call that saw it down. Overdue must therefore be called frequently, or
// that member could be declared down again too soon.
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
	// If most voters aren't reaching us, we're probably the one at fault. They
	// tolerate a stalled leader for leaderGracePeriod, so wait well beyond that
	// to let them elect another before we declare anyone down.
	if !n.heardFromMajority(span / 2) {
		span = max(span, 3*leaderGracePeriod)
	}
	return l.leases.overdue(up, down, n.SinceBoot(), span)
}

// heardFromMajority reports whether a majority of the voters have requested a
// lease within the given duration.
func (n *Node) heardFromMajority(within time.Duration) bool {
	voters, heard := n.Voters(), 0
	for _, beat := range n.Heartbeats() {
		if slices.Contains(voters, beat.Member) && n.SinceBoot()-beat.At <= within {
			heard++
		}
	}
	return heard > len(voters)/2
}

// BlockLeases stops granting leases to a member until AllowLeases is called or
// the term ends. It reports whether all of the member's existing leases have
// expired. If they haven't, call it again later. It always returns false if
// this member isn't the leader.
//
// To take messages away from their owner, wait for BlockLeases to return true,
// propose the entry with ProposeTerm, and only then call AllowLeases.
func (n *Node) BlockLeases(id mail.MemberID) (expired bool) {
	l := n.readyLeadership()
	return l != nil && l.leases.setBlocked(id, true, n.SinceBoot())
}

// AllowLeases undoes BlockLeases. Call it once the entry that reassigns the
// member's messages has been applied or has definitely failed, but never while
// the outcome is unknown.
func (n *Node) AllowLeases(id mail.MemberID) {
	if l := n.readyLeadership(); l != nil {
		l.leases.setBlocked(id, false, n.SinceBoot())
	}
}

// Heartbeats returns each member's most recent heartbeat in the current term,
// or nil if this member isn't the leader.
func (n *Node) Heartbeats() Heartbeats {
	l := n.readyLeadership()
	if l == nil {
		return nil
	}
	return l.leases.heartbeats()
}
