// Package leader implements the control loop that runs on the Raft leader.
//
// The replicated state only changes when a log entry is applied, so some member
// has to notice when work is due and propose the entry. In each round of the
// loop, up to five times a second, the leader checks whether it needs to
// advance the time, declare a silent member down and reassign its messages,
// change the voters, empty a drained member or delete expired mail. It learns
// how the members are doing from their heartbeats (see cluster.Heartbeat).
//
// The main type is [Term], which represents one term as leader. Start reading
// at [Term.RunDuties] and runRound, which lists every task. The tasks are
// methods of duties, which adds the loop's timers and cursors to a Term. Term
// also implements the interfaces that packages activemanager and resubmit use
// to manage mailbox databases and resubmit requests.
//
// The package only reads the state and proposes entries, and keeps nothing that
// the next leader would need. New mail waits while an entry is applied, so bulk
// commands handle one batch per entry, and are proposed again while their
// result has More set. Most tasks stop after roundBudget and continue in the
// next round.
//
// # Members
//
// A member's row (tables.Member) records how far it is from leaving:
//
//   - Draining: an administrator has asked for its messages to be moved to
//     other members. If Leaving is also set, it will then be removed.
//   - DrainedAt: the time when that finished, or zero.
//   - RetiredAt: the time when it was removed or replaced, or zero for a
//     current member.
//
// The Takeover command moves messages off both draining members and those that
// are down.
//
// # Times
//
// Timestamps of type time.Duration are boot times, measured from when the host
// started (see cluster.Clock), so they can't jump. Those of type mail.Time are
// in cluster time, the timestamp that the leader puts on log entries. In both
// cases, zero means that the event hasn't happened.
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
	// LastWorkIndex returns the index of the last applied entry, ignoring routine
	// entries such as ticks that are proposed even in an idle cluster.
	LastWorkIndex() uint64
}

// Term represents one Raft term in which this member is the leader. It reads
// the replicated state and proposes log entries.
type Term struct {
	Detector Detector // pings the members' hosts; must be set before calling Term.State (databases.go)

	node       *cluster.Node
	state      State
	leaderName string // the leader's name, recorded as the author of its changes
	term       uint64
	began      time.Duration // boot time at the start of the term
}

// NewTerm returns a Term for the leader n, whose member name is member. Its
// proposals fail once the given term is over.
func NewTerm(n *cluster.Node, s State, member string, term uint64) *Term {
	return &Term{node: n, state: s, leaderName: member, term: term, began: n.SinceBoot()}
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

	// lastTick is the boot time of the last Tick entry, which advances the
	// state's time. It's 0 before the first.
	lastTick      time.Duration
	lastWorkIndex uint64 // State.LastWorkIndex as of the previous round
	// busyUntil is the boot time when the cluster will count as idle. The tick
	// task extends it while there's work.
	busyUntil      time.Duration
	protectAfter   time.Duration            // boot time when protect may next try to restore messages' redundancy
	nextRiskCheck  mail.ID                  // message at which scanForRisk resumes
	lastLapseScan  time.Duration            // boot time of removeLapsedClients' last scan; 0 before the first
	lastExpanded   mail.ID                  // expandGroups resumes after this message
	promotionIndex map[mail.MemberID]uint64 // log index that each non-voter must reach to be promoted
	// maybeDeclaredDown lists the members whose MemberDown proposal has an
	// unknown outcome and must be repeated.
	maybeDeclaredDown    []mail.MemberID
	downSince            map[mail.MemberID]time.Duration // boot time when this term declared each member down
	passes               map[mail.MemberID]pass          // progress in emptying draining and retired members
	departureIndex       map[departure]uint64            // log index that the others must reach before a voter can leave
	nextMembershipChange time.Duration                   // boot time when membership changes may be retried
}

// RunDuties runs the leader's control loop until ctx is done. The caller must
// cancel ctx when the member loses leadership. Failed tasks are retried in the
// next round.
func (t *Term) RunDuties(ctx context.Context, log hclog.Logger) {
	d := &duties{
		Term:           t,
		log:            log.Named("leader"),
		promotionIndex: map[mail.MemberID]uint64{},
		departureIndex: map[departure]uint64{},
		downSince:      map[mail.MemberID]time.Duration{},
		passes:         map[mail.MemberID]pass{},
	}

	for ctx.Err() == nil {
		began, changed := time.Now(), d.state.Changed()
		if err := d.runRound(ctx); err != nil && ctx.Err() == nil {
			d.log.Debug("leader task failed, will retry", "error", err)
		}

		if d.node.SinceBoot() >= d.busyUntil { // slow down while idle, but wake up for new entries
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
// The first group declares members down, reassigns their messages, readmits
// those that have returned, and advances the state's time. Later tasks rely on
// those changes, so an error ends the round.
//
// The tasks in the second group are independent and all run regardless of
// errors, so that a member that can't join, for example, doesn't delay mail.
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
		// Continue any CA rotation or rolling upgrade.
		d.useNewCA,
		d.useNewFormat,
		d.protect,
		d.emptyMembers,
		d.expandGroups,
		d.expire,
		d.removeLapsedClients,
		// Step aside if this member is draining, retired or a witness.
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
	result, err := d.submit(ctx, k, body)
	if err != nil {
		return result, fmt.Errorf("propose %d: %w", k, err)
	}
	return result, nil
}

// proposeWithinBudget proposes a command that handles one batch per entry,
// until it has no work left or roundBudget is used up. A rejection ends the
// loop without an error.
func (d *duties) proposeWithinBudget(ctx context.Context, k command.Kind, body any) error {
	end := d.node.SinceBoot() + roundBudget
	for {
		result, err := d.propose(ctx, k, body)
		if err != nil || !result.More || d.node.SinceBoot() >= end {
			return err
		}
	}
}

// proposeUntilDone is like proposeWithinBudget, but has no time limit. It
// returns the total number of messages changed.
func (d *duties) proposeUntilDone(ctx context.Context, k command.Kind, body any) (n int, err error) {
	for {
		result, err := d.propose(ctx, k, body)
		if err != nil {
			return n, err
		}
		n += result.Count
		if !result.More {
			return n, nil
		}
	}
}

func (d *duties) members() []tables.Member {
	v := d.state.View()
	defer v.Close()
	return slices.Collect(v.Members())
}
