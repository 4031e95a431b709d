// Package proposal submits commands to the replicated log on behalf of a
// member. Its [Proposer] encodes a command, sends it to the leader, decodes the
// result, and can wait for the local state machine to catch up.
//
// The package doesn't interpret commands. The leader's own periodic commands
// are only valid within one term, so they go through package cluster/leader
// instead.
package proposal

import (
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Node sends an encoded command to the leader and returns the state machine's
// encoded result.
type Node interface {
	Propose(ctx context.Context, entry []byte) ([]byte, error)
}

// State is this member's copy of the replicated state.
type State interface {
	Settings() *tables.Settings
	Applied() (index uint64, now mail.Time)
	// Changed returns a channel that's closed the next time the result of
	// Applied changes.
	Changed() <-chan struct{}
}

// Proposer submits commands to the replicated log. It's safe for concurrent use.
type Proposer struct {
	node  Node
	state State
}

// New returns a Proposer that submits commands through n and watches s to see
// when they've been applied.
func New(n Node, s State) *Proposer { return &Proposer{node: n, state: s} }

// Propose sends a command to the leader and returns the state machine's result.
// A rejected command is reported in Result.Rejected rather than as an error;
// see RejectionAsError. This member may not have applied the command yet when
// Propose returns; see WaitApplied.
func (p *Proposer) Propose(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Result{}, err
	}
	b, err := p.node.Propose(ctx, entry)
	if err != nil {
		return command.Result{}, err
	}
	return command.DecodeResult(b)
}

// RejectionAsError wraps a call to Propose, for callers that treat a rejection
// like any other failure. If err is nil and the state machine rejected the
// command, it returns result.Rejected as the error. Propose doesn't do this
// itself, because a rejected command was still committed and applied.
func RejectionAsError(result command.Result, err error) (command.Result, error) {
	if err == nil && result.Rejected != nil {
		return result, result.Rejected
	}
	return result, err
}

// backgroundTimeout is how long a background task waits for its command to be
// applied before giving up until its next run.
const backgroundTimeout = 10 * time.Second

// ProposeAndApply proposes a command and waits for this member to apply it, for
// up to ten seconds in total. It's meant for background tasks that scan the
// state for work, and would otherwise pick up the same work again.
func (p *Proposer) ProposeAndApply(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	result, err := p.Propose(ctx, k, body)
	if err == nil {
		err = p.WaitApplied(ctx, result.Index)
	}
	return result, err
}

// WaitApplied blocks until this member has applied the log through index. It
// returns ctx.Err() if ctx is done first.
func (p *Proposer) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := p.state.Changed()
		if at, _ := p.state.Applied(); at >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// WithCommitTimeout returns a copy of ctx that expires after commit-timeout,
// the parameter that limits how long clients and administrators wait for a
// quorum.
func (p *Proposer) WithCommitTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, p.state.Settings().Params.CommitTimeout)
}
