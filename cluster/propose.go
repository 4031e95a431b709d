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

// This file is how any member gets an entry into the Raft log. A follower forwards the entry to the
// leader, and the leader writes the common time into it and passes it to Raft. The errors keep two
// cases apart: the entry was certainly not committed, or the result is unknown (errUnknown).
//
// The common time is the leader's steady estimate of the time of day (clock.go). A new leader accepts proposals only
// when its term is "open": it has applied its own first entry, and so all entries of earlier leaders.

// Kinds of requests between members.
const (
	KindPropose byte = 1 // handled by HandlePropose
	KindLease   byte = 2 // handled by HandleLease
)

const (
	entryHead = 10           // kind, version, eight bytes of time
	entryTime = 2            // offset of the time
	entryMax  = 1<<20 - 1024 // a forwarded entry must fit into a request of 1 MiB

	retryMin = 10 * time.Millisecond
	retryMax = 250 * time.Millisecond
)

var (
	// ErrNotLeader means that this member does not lead, or has not opened its term yet.
	// The request has changed nothing.
	ErrNotLeader = errors.New("not the leader")
	// ErrNoQuorum matches every NoQuorumError.
	ErrNoQuorum = errors.New("no quorum")
	// ErrEntry means that an entry is too long or too short, so that it can never be
	// proposed.
	ErrEntry = errors.New("malformed entry")
)

// NoQuorumError means that a proposal had no result in time.
type NoQuorumError struct {
	Unknown bool  // the entry may have been committed, or may be later; if false, it was not and never will be
	Cause   error // error of the last attempt
}

// Error implements error.
func (e *NoQuorumError) Error() string {
	if e.Unknown {
		return fmt.Sprintf("no quorum, result unknown: %v", e.Cause)
	}
	return fmt.Sprintf("no quorum: %v", e.Cause)
}

// Is makes errors.Is(err, ErrNoQuorum) return true.
func (e *NoQuorumError) Is(target error) bool { return target == ErrNoQuorum }

// Unwrap returns the cause.
func (e *NoQuorumError) Unwrap() error { return e.Cause }

// errUnknown means that the entry may have been committed.
var errUnknown = errors.New("result unknown")

// Propose adds an entry to the log and returns the result of applying it. It works on every
// member. It repeats the proposal until ctx ends, even if the entry may have been
// committed. So the entry may be applied more than once, and the second time must change
// nothing. Propose returns a NoQuorumError if ctx ends first, and ErrEntry for an invalid
// entry.
func (n *Node) Propose(ctx context.Context, entry []byte) ([]byte, error) {
	if err := checkEntry(entry); err != nil {
		return nil, err
	}

	unknown := false
	for wait := retryMin; ; wait = min(2*wait, retryMax) {
		e := n.epoch.Load()
		result, err := n.proposeOnce(ctx, e, entry)
		if err == nil || errors.Is(err, ErrEntry) {
			return result, err
		}
		unknown = unknown || errors.Is(err, errUnknown)

		select {
		case <-time.After(wait/2 + rand.N(wait)):
		case <-e.ctx.Done(): // the leader has changed, or this node stops
			wait = retryMin
		case <-ctx.Done():
		}
		if ctx.Err() != nil || n.ctx.Err() != nil {
			return nil, &NoQuorumError{Unknown: unknown, Cause: err}
		}
	}
}

func checkEntry(entry []byte) error {
	if len(entry) < entryHead || len(entry) > entryMax {
		return fmt.Errorf("propose %d bytes: %w", len(entry), ErrEntry)
	}
	return nil
}

// proposeOnce proposes the entry on this member if it leads, otherwise on the leader of e.
func (n *Node) proposeOnce(ctx context.Context, e *epoch, entry []byte) ([]byte, error) {
	if l := n.lead.Load(); l != nil {
		return n.proposeHere(ctx, l, entry)
	}
	if e.leader == noMember || e.leader == n.cfg.ID {
		return nil, ErrNotLeader
	}

	// A paused leader keeps its connections open. Therefore the request ends when this
	// member knows another leader.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.ctx, cancel)()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	answer, err := n.cfg.Link.Call(ctx, e.addr, KindPropose, encodeProposal(ctx, entry))
	switch {
	case err == nil:
		return parseAnswer(answer)
	case errors.Is(err, link.ErrUnreachable):
		return nil, err
	}
	return nil, errors.Join(errUnknown, err)
}

// ProposeTerm proposes an entry once, only on this member, and only if it leads in the
// given term.
//
// It is for entries that depend on the leases that this leader has granted. Such an entry
// must not be proposed again by a later leader, which may have granted others. This member
// can also lose and win leadership between the check and the write to the log. Therefore
// the entry should contain the term, and the machine must refuse it in any other term.
func (n *Node) ProposeTerm(ctx context.Context, term uint64, entry []byte) ([]byte, error) {
	if err := checkEntry(entry); err != nil {
		return nil, err
	}
	l := n.readyLeadership()
	if l == nil || l.term != term {
		return nil, &NoQuorumError{Cause: ErrNotLeader}
	}
	result, err := n.proposeHere(ctx, l, entry)
	if err != nil {
		return nil, &NoQuorumError{Unknown: errors.Is(err, errUnknown), Cause: err}
	}
	return result, nil
}

// proposeHere proposes the entry on this member. It first waits until the term is open,
// because proposals can arrive just after an election.
func (n *Node) proposeHere(ctx context.Context, l *leadership, entry []byte) ([]byte, error) {
	select {
	case <-l.ready:
	case <-l.ctx.Done():
		return nil, ErrNotLeader
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// Admit can refuse an entry before it is in the log. The proposer gets the refusal like a result of the machine.
	if n.cfg.Admit != nil {
		if refusal := n.cfg.Admit(entry); refusal != nil {
			return refusal, nil
		}
	}
	o, err := n.submitEntry(ctx, l, entry)
	return o.result, err
}

// proposal is an entry that Raft has not accepted yet.
type proposal struct {
	lead  *leadership
	entry []byte
	done  chan outcome // buffered, because the proposer may not wait any more
}

// outcome is the state machine's result for a proposal and its log index, or an error.
type outcome struct {
	result []byte
	index  uint64
	err    error
}

// submitEntry passes an entry to Raft during the leadership l and waits for its result.
// After an error other than errUnknown, the entry was not committed and never will be.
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

// submitProposals writes the time into each entry and passes it to Raft. Only this
// goroutine does that, so the times in the log never decrease. It does not wait for
// results.
func (n *Node) submitProposals() {
	for {
		select {
		case p := <-n.proposals:
			if !n.beginFuture() {
				p.done <- outcome{err: raft.ErrRaftShutdown}
				continue
			}
			if p.lead.ctx.Err() != nil {
				n.futures.Release(1)
				p.done <- outcome{err: ErrNotLeader}
				continue
			}

			binary.BigEndian.PutUint64(p.entry[entryTime:], uint64(p.lead.time.now()))
			f := n.raft.Apply(p.entry, 0) // no timeout, because Raft empties its queue or shuts down
			go func() {
				defer n.futures.Release(1)
				p.done <- n.readOutcome(f)
			}()
		case <-n.ctx.Done():
			return
		}
	}
}

// readOutcome waits for Raft's answer to a proposal. The error contains errUnknown unless the
// entry is certainly not in the log.
func (n *Node) readOutcome(f raft.ApplyFuture) outcome {
	err := f.Error()
	n.transfer.checkRefusal(n, errors.Is(err, raft.ErrLeadershipTransferInProgress))
	switch {
	case err == nil:
	case isNotAppended(err):
		return outcome{err: fmt.Errorf("%w: %w", ErrNotLeader, err)}
	default: // leadership was lost or the write has failed; a follower may have the entry
		return outcome{err: errors.Join(errUnknown, err)}
	}

	if err, failed := f.Response().(error); failed { // returned by durableMachine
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

// isNotAppended reports whether an error of Raft proves that the entry is not in the log.
// ErrRaftShutdown does not, because Raft also returns it for committed entries.
func isNotAppended(err error) bool {
	return errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) ||
		errors.Is(err, raft.ErrEnqueueTimeout)
}
