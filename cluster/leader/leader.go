// Package leader implements the control loop that runs on the Raft leader.
//
// The replicated state only changes when a log entry is applied, so some member
// has to notice when work is due and propose the entry. Up to five times a
// second, the leader checks whether it needs to advance the time, declare a
// silent member down and reassign its messages, change the voters, empty a
// drained member or delete expired mail.
//
// The main type is [Term], which represents one term as leader. Start reading
// at [Term.RunDuties] and runRound, which lists every task. Term also
// implements the interfaces that package resubmit uses to manage mailbox
// databases and resubmit requests.
//
// The package only reads the state and proposes entries, and keeps nothing that
// the next leader would need. Timestamps of type time.Duration are boot times,
// measured from when the host started (see cluster.Clock), so they can't jump.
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
	roundInterval   = 200 * time.Millisecond // time between rounds
	idleInterval    = time.Second            // time between rounds while idle, unless the state changes
	proposalTimeout = 10 * time.Second       // for a single proposal
	maxHeartbeatAge = 2 * time.Second        // older heartbeats are too stale to act on

	// roundBudget limits the time spent on each kind of bulk work per round, so
	// that we still notice a silent member promptly if a million messages
	// expire together.
	roundBudget = time.Second
)

// State provides read access to the replicated state.
type State interface {
	View() *tables.View
	// Changed returns a channel that is closed the next time entries are applied.
	Changed() <-chan struct{}
	// LastWork returns the index of the last applied entry, ignoring routine
	// entries such as ticks that are proposed even in an idle cluster.
	LastWork() uint64
}

// Term represents one Raft term in which this member is the leader. It reads
// the replicated state and proposes log entries.
type Term struct {
	Detector Detector // must be set before calling State

	node   *cluster.Node
	state  State
	member string // the leader's name, recorded as the author of its changes
	term   uint64
	began  time.Duration // boot time at the start of the term
}

// NewTerm returns a Term for the leader n, whose member name is member. Its
// proposals fail once the given term is over.
func NewTerm(n *cluster.Node, s State, member string, term uint64) *Term {
	return &Term{node: n, state: s, member: member, term: term, began: n.Boot()}
}

// submit proposes a command in this term only and returns the decoded result.
// If the state machine rejects the command, that's reported in the result
// rather than as an error.
func (t *Term) submit(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Result{}, err
	}
	result, err := t.node.ProposeTerm(ctx, t.term, entry)
	if err != nil {
		return command.Result{}, err
	}
	return command.DecodeResult(result)
}

// duties holds the control loop's state. It consists only of caches, timers and
// cursors, which a new leader starts without.
type duties struct {
	*Term
	log hclog.Logger

	lastTick             time.Duration                   // boot time of the last tick; 0 before the first
	lastWork             uint64                          // State.LastWork as of the previous round
	busyUntil            time.Duration                   // boot time when the cluster will count as idle
	protectAfter         time.Duration                   // boot time when protect may next run
	nextRiskCheck        mail.ID                         // message at which scanForRisk resumes
	lastLapseScan        time.Duration                   // boot time of removeLapsed's last scan; 0 before the first
	lastExpanded         mail.ID                         // expandGroups resumes after this message
	joinedAt             map[mail.MemberID]uint64        // last log index when this term first saw each non-voter
	undecided            []mail.MemberID                 // members whose MemberDown proposal has an unknown outcome
	downSince            map[mail.MemberID]time.Duration // boot time when this term declared each member down
	passes               map[mail.MemberID]pass          // progress in emptying draining and retired members
	drainedAt            map[departure]uint64            // last log index when this term first saw each departure
	nextMembershipChange time.Duration                   // boot time when membership changes may be retried
}

// RunDuties runs the leader's control loop until ctx is done. The caller must
// cancel ctx when the member loses leadership. Failed tasks are retried in the
// next round.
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

		if d.node.Boot() >= d.busyUntil { // slow down while idle, but wake up for new entries
			select {
			case <-changed:
			case <-time.After(idleInterval):
			case <-ctx.Done():
			}
		}
		await.Sleep(ctx, roundInterval-time.Since(began))
	}
}

// runRound runs each of the leader's tasks once.
//
// The first group changes who owns messages. Later tasks rely on those changes,
// so an error ends the round. The tasks in the second group are independent and
// all run regardless of errors, so that a member that can't join, for example,
// doesn't delay mail.
func (d *duties) runRound(ctx context.Context) error {
	for _, duty := range []func(context.Context) error{
		d.declareDown,
		d.declareRetiredDown,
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
		d.yieldLeadership,
	} {
		if ctx.Err() == nil {
			errs = errors.Join(errs, duty(ctx))
		}
	}
	return errs
}

// propose is like submit, but times out after proposalTimeout.
func (d *duties) propose(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, proposalTimeout)
	defer cancel()
	a, err := d.submit(ctx, k, body)
	if err != nil {
		return a, fmt.Errorf("propose %d: %w", k, err)
	}
	return a, nil
}

// proposeForRound proposes a command repeatedly until it has no work left or
// roundBudget is used up.
func (d *duties) proposeForRound(ctx context.Context, k command.Kind, body any) error {
	end := d.node.Boot() + roundBudget
	for {
		a, err := d.propose(ctx, k, body)
		if err != nil || !a.More || d.node.Boot() >= end {
			return err
		}
	}
}

// proposeAll proposes a command repeatedly until it has no work left, and
// returns the total number of messages changed.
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
