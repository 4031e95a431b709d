package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"mailraft/cluster/pki"
)

// Only the leader can add entries to the log, so a follower forwards its proposals. This file has
// the format of that request and its answer, and the leader's handler.

// handleTime limits how long the leader waits for a forwarded proposal.
const handleTime = 30 * time.Second

// A forwarded proposal consists of the milliseconds that the sender will wait, and the entry.
const waitBytes = 4

// An answer consists of one of these bytes, and the result or an error text.
const (
	answerResult    byte = 1
	answerNotLeader byte = 2 // the entry was not committed
	answerUnknown   byte = 3 // the entry may have been committed
	answerRefused   byte = 4 // the entry is invalid
)

func encodeProposal(ctx context.Context, entry []byte) []byte {
	wait := handleTime
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, max(time.Until(end), 0))
	}
	body := make([]byte, waitBytes, waitBytes+len(entry))
	binary.BigEndian.PutUint32(body, uint32(wait.Milliseconds()))
	return append(body, entry...)
}

func parseAnswer(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, fmt.Errorf("empty response: %w", errUnknown)
	}
	switch b[0] {
	case answerResult:
		return b[1:], nil
	case answerNotLeader:
		return nil, fmt.Errorf("%w: %s", ErrNotLeader, b[1:])
	case answerRefused:
		return nil, fmt.Errorf("%w: %s", ErrEntry, b[1:])
	}
	return nil, fmt.Errorf("%w: %s", errUnknown, b[1:])
}

// HandlePropose answers a proposal that another member has forwarded. It never forwards it
// again.
func (n *Node) HandlePropose(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
	if peer.Role != pki.RoleMember {
		return nil, fmt.Errorf("propose: %q is not a member", peer.Name)
	}
	if len(body) < waitBytes || checkEntry(body[waitBytes:]) != nil {
		return append([]byte{answerRefused}, fmt.Sprintf("%d bytes", len(body))...), nil
	}

	wait := time.Duration(binary.BigEndian.Uint32(body)) * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, min(wait, handleTime))
	defer cancel()

	l := n.lead.Load()
	// This member does not lead, so the sender must look for the leader again.
	if l == nil {
		return []byte{answerNotLeader}, nil
	}

	result, err := n.proposeHere(ctx, l, body[waitBytes:])
	switch {
	case err == nil:
		return append([]byte{answerResult}, result...), nil
	case errors.Is(err, errUnknown):
		return append([]byte{answerUnknown}, err.Error()...), nil
	}
	return append([]byte{answerNotLeader}, err.Error()...), nil
}
