package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"mailraft/cluster/pki"
)

// Only the leader can append to the log, so followers forward their proposals
// to it. This file contains the wire format and the leader's handler. The
// follower's side is in proposeOnce.

// forwardTimeout is the longest the leader will spend on a forwarded proposal.
const forwardTimeout = 30 * time.Second

// timeoutSize is the length of a forwarded proposal's header, in bytes. The
// header is the sender's timeout in milliseconds, as a big-endian uint32, and
// is followed by the entry.
const timeoutSize = 4

// A response is one of these status bytes, followed by the result or an error message.
const (
	statusOK        byte = 1
	statusNotLeader byte = 2 // the entry was not committed
	statusUnknown   byte = 3 // the entry may or may not be committed
	statusInvalid   byte = 4 // the entry is malformed
)

func encodeProposal(ctx context.Context, entry []byte) []byte {
	timeout := forwardTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline), 0))
	}
	body := make([]byte, timeoutSize, timeoutSize+len(entry))
	binary.BigEndian.PutUint32(body, uint32(timeout.Milliseconds()))
	return append(body, entry...)
}

// parseProposalResponse returns the state machine's result from a response, or
// the error that corresponds to its status. The error wraps errUnknown if the
// entry may have been committed.
func parseProposalResponse(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, fmt.Errorf("empty response: %w", errUnknown)
	}
	switch b[0] {
	case statusOK:
		return b[1:], nil
	case statusNotLeader:
		return nil, fmt.Errorf("%w: %s", ErrNotLeader, b[1:])
	case statusInvalid:
		return nil, fmt.Errorf("%w: %s", ErrInvalidEntry, b[1:])
	}
	return nil, fmt.Errorf("%w: %s", errUnknown, b[1:])
}

// HandlePropose handles a proposal forwarded by another member. The outcome is
// encoded in the response, and an error is returned only if the peer isn't a
// member. A proposal is never forwarded a second time.
func (n *Node) HandlePropose(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
	if peer.Role != pki.RoleMember {
		return nil, fmt.Errorf("propose: %q is not a member", peer.Name)
	}
	if len(body) < timeoutSize || checkEntry(body[timeoutSize:]) != nil {
		return append([]byte{statusInvalid}, fmt.Sprintf("%d bytes", len(body))...), nil
	}

	timeout := time.Duration(binary.BigEndian.Uint32(body)) * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, min(timeout, forwardTimeout))
	defer cancel()

	l := n.lead.Load()
	// We aren't the leader, so the sender will have to retry elsewhere.
	if l == nil {
		return []byte{statusNotLeader}, nil
	}

	result, err := n.proposeLocal(ctx, l, body[timeoutSize:])
	switch {
	case err == nil:
		return append([]byte{statusOK}, result...), nil
	case errors.Is(err, errUnknown):
		return append([]byte{statusUnknown}, err.Error()...), nil
	}
	// Any other error means that the entry will never be committed.
	return append([]byte{statusNotLeader}, err.Error()...), nil
}
