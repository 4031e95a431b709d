// Package leader is a control loop. It has the background work that only the Raft leader does, and that needs the replicated
// state. The state machine changes only through log entries, so some member must notice that work is due and propose the
// entry. Up to five times a second, the leader lets time pass, declares silent members down and has their messages taken
// over, changes the voters, moves messages away from drained members, and deletes expired mail. Package resubmit manages
// mailbox databases and resubmit requests, through a Term.
//
// The package only reads the state and proposes log entries. It stores nothing
// that the next leader would need.
//
// Times of the type Duration are boot times: the time since this host was started, which cannot jump.
package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

const (
	roundInterval = 200 * time.Millisecond // between two rounds of duties
	idleInterval  = time.Second            // between two rounds in an idle boundary, unless the state changes
	proposalTime  = 10 * time.Second       // limit for one proposal
	freshTime     = 2 * time.Second        // a heartbeat older than this is not used for decisions

	// roundTime limits each kind of bulk work in a round, so that a silent member
	// is noticed in time even if a million messages expire at once.
	roundTime = time.Second
)

// State gives views of the replicated state.
type State interface {
	View() *tables.View
	// Changed returns a channel that is closed when more entries are applied.
	Changed() <-chan struct{}
	// LastWork returns the index of the last entry that an idle boundary would not have.
	LastWork() uint64
}

// Term is one term in which this member leads. It reads the replicated state, and proposes log entries.
type Term struct {
	Detector Detector // must be set before State is called

	node   *cluster.Node
	state  State
	member string // name of the leader, recorded with its changes
	term   uint64
	began  time.Duration // the term began at this time since the boot of the host
}

// NewTerm returns the Term of a leader. In a later term its commands are refused.
func NewTerm(n *cluster.Node, s State, member string, term uint64) *Term {
	return &Term{node: n, state: s, member: member, term: term, began: n.Boot()}
}

// submit proposes an entry in this term only, and returns the decoded answer, which may be a refusal.
func (t *Term) submit(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Answer{}, err
	}
	answer, err := t.node.ProposeTerm(ctx, t.term, entry)
	if err != nil {
		return command.Answer{}, err
	}
	return command.DecodeAnswer(answer)
}

// duties is the work of one member while it leads. Its fields are caches and
// cursors of the current term; a new leader starts without them.
type duties struct {
	*Term
	log hclog.Logger

	lastTick      time.Duration                   // boot time of the last tick; 0 before the first
	lastWork      uint64                          // the result of State.LastWork in the last round
	busyUntil     time.Duration                   // boot time before which the boundary does not count as idle
	protectAfter  time.Duration                   // boot time before which protect proposes nothing
	nextRiskCheck mail.ID                         // findRisk continues with this message
	lastLapseScan time.Duration                   // boot time at which removeLapsed last ran; 0 before the first time
	lastExpanded  mail.ID                         // the next round continues with the group after this one
	joinedAt      map[mail.MemberID]uint64        // per non-voter: the last log index when this term first saw it
	undecided     []mail.MemberID                 // members whose MemberDown has an unknown result
	downSince     map[mail.MemberID]time.Duration // when this term declared the member down
	passes        map[mail.MemberID]pass          // over all messages, to empty a drained or retired member
	drainedAt     map[departure]uint64            // the last log index when this term first saw the departure
	pauseUntil    time.Duration                   // boot time before which no change of the members is tried
}

// RunDuties does the duties of the leader until ctx ends, which is when the member stops leading.
func (t *Term) RunDuties(ctx context.Context, log hclog.Logger) {
	d := &duties{
		Term:      t,
		log:       log.Named("leader"),
		joinedAt:  map[mail.MemberID]uint64{},
		drainedAt: map[departure]uint64{},
		downSince: map[mail.MemberID]time.Duration{},
		passes:    map[mail.MemberID]pass{},
	}

	for ctx.Err() == nil {
		began, changed := time.Now(), d.state.Changed()
		if err := d.runRound(ctx); err != nil && ctx.Err() == nil {
			d.log.Debug("leader task failed, will retry", "error", err)
		}

		if d.node.Boot() >= d.busyUntil { // an idle boundary needs fewer rounds, until an entry brings new work
			select {
			case <-changed:
			case <-time.After(idleInterval):
			case <-ctx.Done():
			}
		}
		await.Sleep(ctx, roundInterval-time.Since(began))
	}
}

// runRound does all duties once. The first group changes the owners of messages: an
// error there ends the round, because later duties rely on the result. The
// second group is independent, so that a member that cannot join delays no mail.
func (d *duties) runRound(ctx context.Context) error {
	for _, duty := range []func(context.Context) error{
		d.declareDown,
		d.endRetired,
		d.takeOver,
		d.readmit,
		d.tick,
	} {
		if err := duty(ctx); err != nil {
			return err
		}
	}

	var errs error
	for _, duty := range []func(context.Context) error{
		d.reconcileVoters,
		d.useNewCA,
		d.useNewFormat,
		d.protect,
		d.emptyMembers,
		d.expandGroups,
		d.expire,
		d.removeLapsed,
		d.yield,
	} {
		if ctx.Err() == nil {
			errs = errors.Join(errs, duty(ctx))
		}
	}
	return errs
}

// propose is like submit, but waits for proposalTime at most.
func (d *duties) propose(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, proposalTime)
	defer cancel()
	a, err := d.submit(ctx, k, body)
	if err != nil {
		return a, fmt.Errorf("propose %d: %w", k, err)
	}
	return a, nil
}

// proposeForRound repeats an entry until it has no more work to do or the time
// of this round is used up.
func (d *duties) proposeForRound(ctx context.Context, k command.Kind, body any) error {
	end := d.node.Boot() + roundTime
	for {
		a, err := d.propose(ctx, k, body)
		if err != nil || !a.More || d.node.Boot() >= end {
			return err
		}
	}
}

// proposeAll repeats an entry until it has no more work to do. It returns the
// number of messages that were changed.
func (d *duties) proposeAll(ctx context.Context, k command.Kind, body any) (n int, err error) {
	for {
		a, err := d.propose(ctx, k, body)
		if err != nil {
			return n, err
		}
		n += a.Count
		if !a.More {
			return n, nil
		}
	}
}

func (d *duties) members() []tables.Member {
	v := d.state.View()
	defer v.Close()
	return slices.Collect(v.Members())
}
