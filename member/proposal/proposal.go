// Package proposal proposes commands for the replicated log on behalf of this member,
// and waits until this member has applied them.
//
// It knows the encoding of commands, but not their meaning. Duties of the leader are
// not proposed here, because they are valid in one term only (package cluster/leader).
package proposal

import (
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Node sends an encoded command to the leader. It returns the encoded answer of the
// state machine.
type Node interface {
	Propose(ctx context.Context, entry []byte) ([]byte, error)
}

// State is the replicated state as this member has applied it.
type State interface {
	Settings() *tables.Settings
	Applied() (index uint64, now mail.Time)
	// Changed returns a channel that is closed when Applied changes.
	Changed() <-chan struct{}
}

// Proposer proposes commands.
type Proposer struct {
	node  Node
	state State
}

// New returns a proposer.
func New(n Node, s State) *Proposer { return &Proposer{node: n, state: s} }

// Propose sends a command to the leader and returns the answer of the state machine.
// This member may not have applied the command yet; see WaitApplied.
func (p *Proposer) Propose(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Answer{}, err
	}
	b, err := p.node.Propose(ctx, entry)
	if err != nil {
		return command.Answer{}, err
	}
	return command.DecodeAnswer(b)
}

// RefusalAsError takes the results of a proposal, and also returns an error if the state machine has
// refused the command. It is for callers that treat a refusal like any other failure.
// Without it, a refusal is only in Answer.Refused, because the command was committed and applied.
func RefusalAsError(a command.Answer, err error) (command.Answer, error) {
	if err == nil && a.Refused != nil {
		return a, a.Refused
	}
	return a, err
}

// backgroundTimeout limits how long background work waits until a command is applied.
// Then it tries again later.
const backgroundTimeout = 10 * time.Second

// ProposeAndApply proposes a command, and returns when this member has applied it. It is for background work
// that looks in the state for things to do, and would otherwise find the same thing again. It waits for ten
// seconds at most.
func (p *Proposer) ProposeAndApply(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	a, err := p.Propose(ctx, k, body)
	if err == nil {
		err = p.WaitApplied(ctx, a.Index)
	}
	return a, err
}

// WaitApplied returns when this member has applied the log up to index.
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

// WithCommitTimeout limits ctx to the parameter commit-timeout, the time for which a
// client or administrator waits for a quorum.
func (p *Proposer) WithCommitTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, p.state.Settings().Params.CommitTimeout)
}
