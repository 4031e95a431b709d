package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/cluster/link"
)

// This file lets any member append an entry to the Raft log. Followers forward
// the entry to the leader, which stamps it with the cluster time and passes it
// to Raft. A new leader only accepts proposals once it has opened its term.
//
// Throughout, errors distinguish an entry that definitely wasn't committed from
// one whose outcome is unknown (errUnknown).

// Request kinds for calls between members.
const (
	KindPropose byte = 1 // handled by HandlePropose
	KindLease   byte = 2 // handled by HandleLease
)

const (
	entryHeaderSize = 10           // kind, version and 8-byte timestamp
	entryTimeOffset = 2            // offset of the timestamp in the header
	maxEntrySize    = 1<<20 - 1024 // a forwarded entry must fit in a 1 MiB request

	minRetryDelay = 10 * time.Millisecond
	maxRetryDelay = 250 * time.Millisecond
)

var (
	// ErrNotLeader indicates that the member isn't the leader or hasn't opened
	// its term yet. The request had no effect.
	ErrNotLeader = errors.New("not the leader")
	// ErrNoQuorum matches any NoQuorumError when used with errors.Is.
	ErrNoQuorum = errors.New("no quorum")
	// ErrInvalidEntry indicates that an entry is too short or too long.
	// Retrying won't help.
	ErrInvalidEntry = errors.New("malformed entry")
)

// NoQuorumError is returned when a proposal fails to produce a result.
type NoQuorumError struct {
	Unknown bool  // the entry may be committed, now or later; if false, it never will be
	Cause   error // error from the last attempt
}

// Error implements error.
func (e *NoQuorumError) Error() string {
	if e.Unknown {
		return fmt.Sprintf("no quorum, result unknown: %v", e.Cause)
	}
	return fmt.Sprintf("no quorum: %v", e.Cause)
}

// Is reports whether target is ErrNoQuorum.
func (e *NoQuorumError) Is(target error) bool { return target == ErrNoQuorum }

// Unwrap returns the cause.
func (e *NoQuorumError) Unwrap() error { return e.Cause }

// errUnknown indicates that an entry may or may not be committed.
var errUnknown = errors.New("result unknown")

// Propose appends an entry to the log and returns the state machine's result.
// It can be called on any member.
//
// Propose keeps retrying even if an earlier attempt may have succeeded. The
// entry can therefore be applied more than once, and must be idempotent. If ctx
// is done or the node stops first, Propose returns a *NoQuorumError. If the
// entry is too short or too long, the error wraps ErrInvalidEntry.
func (n *Node) Propose(ctx context.Context, entry []byte) ([]byte, error) {
	if err := checkEntry(entry); err != nil {
		return nil, err
	}

	mayBeCommitted := false
	for wait := minRetryDelay; ; wait = min(2*wait, maxRetryDelay) {
		e := n.epoch.Load()
		result, err := n.proposeOnce(ctx, e, entry)
		if err == nil || errors.Is(err, ErrInvalidEntry) {
			return result, err
		}
		mayBeCommitted = mayBeCommitted || errors.Is(err, errUnknown)

		select {
		case <-time.After(wait/2 + rand.N(wait)):
		case <-e.ctx.Done(): // the leader changed or the node is stopping
			wait = minRetryDelay
		case <-ctx.Done():
		}
		if ctx.Err() != nil || n.ctx.Err() != nil {
			return nil, &NoQuorumError{Unknown: mayBeCommitted, Cause: err}
		}
	}
}

func checkEntry(entry []byte) error {
	if len(entry) < entryHeaderSize || len(entry) > maxEntrySize {
		return fmt.Errorf("propose %d bytes: %w", len(entry), ErrInvalidEntry)
	}
	return nil
}

// proposeOnce makes a single attempt to commit entry, locally if this member is
// the leader. Otherwise it forwards the entry to the leader named in e.
func (n *Node) proposeOnce(ctx context.Context, e *epoch, entry []byte) ([]byte, error) {
	if l := n.lead.Load(); l != nil {
		return n.proposeLocal(ctx, l, entry)
	}
	if e.leader == noMember || e.leader == n.cfg.ID {
		return nil, ErrNotLeader
	}

	// A paused leader keeps its connections open, so cancel the request as soon
	// as we learn that the leader has changed.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.ctx, cancel)()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	resp, err := n.cfg.Link.Call(ctx, e.addr, KindPropose, encodeProposal(ctx, entry))
	switch {
	case err == nil:
		return parseProposalResponse(resp)
	// The request was never sent, so the entry can't be committed.
	case errors.Is(err, link.ErrUnreachable):
		return nil, err
	}
	return nil, errors.Join(errUnknown, err)
}

// ProposeTerm is like Propose, but makes a single attempt, and only if this
// member is the leader in the given term.
//
// Use it for entries that depend on the leases this leader has granted. They
// mustn't be retried under a later leader, which may have granted new leases.
// This member could also lose and regain leadership between the term check and
// the append, so the entry should include the term, and the state machine must
// reject it in any other.
func (n *Node) ProposeTerm(ctx context.Context, term uint64, entry []byte) ([]byte, error) {
	if err := checkEntry(entry); err != nil {
		return nil, err
	}
	// Unlike Propose, don't wait for the term to open.
	l := n.readyLeadership()
	if l == nil || l.term != term {
		return nil, &NoQuorumError{Cause: ErrNotLeader}
	}
	result, err := n.proposeLocal(ctx, l, entry)
	if err != nil {
		return nil, &NoQuorumError{Unknown: errors.Is(err, errUnknown), Cause: err}
	}
	return result, nil
}

// proposeLocal proposes an entry on the leader. Proposals can arrive right
// after an election, so it first waits for the term to open.
func (n *Node) proposeLocal(ctx context.Context, l *leadership, entry []byte) ([]byte, error) {
	select {
	case <-l.ready:
	case <-l.ctx.Done():
		return nil, ErrNotLeader
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// If Admit rejects the entry, it never reaches the log, and the proposer
	// sees the rejection as if the state machine had returned it.
	if n.cfg.Admit != nil {
		rejection := n.cfg.Admit(entry, n.hasQuorumWithout)
		if l.ctx.Err() != nil { // leave the decision to the next leader
			return nil, ErrNotLeader
		}
		if rejection != nil {
			return rejection, nil
		}
	}
	o, err := n.submitEntry(ctx, l, entry)
	return o.result, err
}

// proposal is an entry on its way to Raft.
type proposal struct {
	lead  *leadership
	entry []byte
	done  chan outcome // buffered, since the proposer may have stopped waiting
}

// outcome is either the result and log index of an applied proposal, or an error.
type outcome struct {
	result []byte
	index  uint64
	err    error
}

// submitEntry passes an entry to Raft on behalf of l and waits for the result.
// Any error that doesn't wrap errUnknown means that the entry will never be
// committed.
func (n *Node) submitEntry(ctx context.Context, l *leadership, entry []byte) (outcome, error) {
	p := &proposal{lead: l, entry: slices.Clone(entry), done: make(chan outcome, 1)}
	select {
	case n.proposals <- p:
	case <-l.ctx.Done():
		return outcome{}, ErrNotLeader
	case <-ctx.Done():
		return outcome{}, ctx.Err()
	}
	select {
	case o := <-p.done:
		return o, o.err
	case <-ctx.Done():
		return outcome{}, errors.Join(errUnknown, ctx.Err())
	case <-n.ctx.Done():
		return outcome{}, errors.Join(errUnknown, raft.ErrRaftShutdown)
	}
}

// submitProposals timestamps each proposal and passes it to Raft without
// waiting for the result. Doing this on a single goroutine ensures that
// timestamps in the log never decrease.
func (n *Node) submitProposals() {
	for {
		select {
		case p := <-n.proposals:
			// Make Shutdown wait for this call into Raft.
			if !n.tryAcquireFuture() {
				p.done <- outcome{err: raft.ErrRaftShutdown}
				continue
			}
			if p.lead.ctx.Err() != nil {
				n.futures.Release(1)
				p.done <- outcome{err: ErrNotLeader}
				continue
			}

			binary.BigEndian.PutUint64(p.entry[entryTimeOffset:], uint64(p.lead.time.now()))
			f := n.raft.Apply(p.entry, 0) // no timeout needed: Raft either drains its queue or shuts down
			go func() {
				defer n.futures.Release(1)
				p.done <- n.readOutcome(f)
			}()
		case <-n.ctx.Done():
			return
		}
	}
}

// readOutcome waits for a proposal's future to complete. Errors wrap errUnknown
// unless the entry definitely isn't in the log.
func (n *Node) readOutcome(f raft.ApplyFuture) outcome {
	err := f.Error()
	n.transferGuard.stopIfStuck(n, errors.Is(err, raft.ErrLeadershipTransferInProgress))
	switch {
	case err == nil:
	case isNotAppended(err):
		return outcome{err: fmt.Errorf("%w: %w", ErrNotLeader, err)}
	default: // lost leadership or failed to write, but a follower may have the entry
		return outcome{err: errors.Join(errUnknown, err)}
	}

	if err, failed := f.Response().(error); failed { // the leader's own disk write failed; see durableMachine
		return outcome{err: errors.Join(errUnknown, err)}
	}

	result, ok := f.Response().([]byte)
	if !ok {
		err := fmt.Errorf("apply entry %d: state machine returned %T, expected []byte", f.Index(), f.Response())
		n.cfg.Fatal(err)
		return outcome{err: errors.Join(errUnknown, err)}
	}
	return outcome{result: result, index: f.Index()}
}

// isNotAppended reports whether a Raft error proves that the entry isn't in the
// log. ErrRaftShutdown doesn't qualify, because Raft can also return it for
// committed entries.
func isNotAppended(err error) bool {
	return errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) ||
		errors.Is(err, raft.ErrEnqueueTimeout)
}
