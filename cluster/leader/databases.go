package leader

import (
	"context"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/resubmit"
)

// Term manages databases and resubmit requests as the leader of one term. It implements
// resubmit.Boundary and resubmit.Requests: package resubmit decides what to do, and Term
// reads the replicated state for it and proposes the commands.
type Term struct {
	node   *cluster.Node
	state  State
	member string // name of the leader, recorded with its changes
	term   uint64
}

// NewTerm returns the Term of a leader. In a later term its commands are refused.
func NewTerm(n *cluster.Node, s State, member string, term uint64) *Term {
	return &Term{n, s, member, term}
}

// propose returns an error if the state machine refuses the command.
func (t *Term) propose(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Answer{}, err
	}
	b, err := t.node.ProposeTerm(ctx, t.term, entry)
	if err != nil {
		return command.Answer{}, err
	}
	a, err := command.DecodeAnswer(b)
	if err == nil && a.Refused != nil {
		err = a.Refused
	}
	return a, err
}

// State implements resubmit.Boundary.
func (t *Term) State() resubmit.State {
	v := t.state.View()
	defer v.Close()
	s := v.Settings()
	now, _ := t.node.Time()
	state := resubmit.State{Now: now, FailoverAfter: s.Params.FailoverAfter, Quorum: s.Boundary.Quorum}
	for d := range v.Databases() {
		state.Databases = append(state.Databases, databaseOf(v, d, now))
	}
	return state
}

// automaticTime is how long an automatic activation counts when the manager limits
// further ones.
const automaticTime = time.Hour

func databaseOf(v *tables.View, d tables.Database, now mail.Time) resubmit.Database {
	out := resubmit.Database{Name: d.Name, Active: d.Active, Activation: d.Activation, Since: d.Since, Suspended: d.Suspended != nil || v.Settings().Boundary.Restored.Suspended()}
	known := map[string]tables.CopyRecord{}
	for _, r := range v.Health(d.Name) {
		known[r.Copy] = r
	}
	copies := d.Copies
	if !known[d.Active].Healthy { // the manager needs this only then, and reading it takes time
		h, _ := v.History(d.Name)
		out.Automatic = h.Failovers(now.Add(-automaticTime))
		copies = failover.InOrder(v.Tables, d, now)
	}
	for _, c := range copies {
		r, judged := known[c.Name]
		out.Copies = append(out.Copies, resubmit.Copy{Name: c.Name, Addr: c.Addr, Suspended: c.Suspended != nil,
			Judged: judged, Healthy: r.Healthy, StoresNothing: r.StoresNothing})
	}
	return out
}

// Declare implements resubmit.Boundary.
func (t *Term) Declare(ctx context.Context, verdicts []resubmit.Verdict) error {
	h := command.Health{Term: t.term}
	for _, v := range verdicts {
		h.Copies = append(h.Copies, command.CopyHealth{Database: v.Database, Copy: v.Copy, Addr: v.Addr, Healthy: v.Healthy, Text: v.Text,
			StoresNothing: v.StoresNothing})
	}
	_, err := t.propose(ctx, command.KindHealth, h)
	return err
}

// Activate implements resubmit.Boundary.
func (t *Term) Activate(ctx context.Context, a resubmit.Activation) error {
	_, err := t.propose(ctx, command.KindActivate, command.Activate{Database: a.Database, Copy: a.Copy, From: a.From, Activation: a.Activation,
		Auto: true, Term: t.term, Reason: a.Reason, By: t.member})
	return err
}
