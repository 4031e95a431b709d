// Package queue is the mail queue as SMTP and delivery see it. It receives messages,
// and has their content stored on enough members before the client is answered. It
// lists the messages that this member must deliver, opens their content, and records
// the results. While this member is being drained for maintenance, it hands its messages over to other members.
//
// The state machine decides whether a message is accepted, who delivers it, and when
// (package fsm/queue). This package proposes commands, and acts on the state that
// results. It knows neither SMTP sessions nor connections to other servers.
package queue

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/replica"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/member/proposal"
	"mailraft/resubmit"
	"mailraft/store/content"

	"github.com/hashicorp/go-hclog"
)

// Config contains what a queue needs from the other parts of its member.
type Config struct {
	Self     mail.MemberID
	Hostname string // used in replies
	State    *fsm.FSM
	Proposer *proposal.Proposer
	Lease    Lease
	Replica  *replica.Replica
	Content  *content.Store
	Caller   link.Caller

	// Probe returns nil if this member can deliver to the address.
	Probe func(ctx context.Context, addr string) error
	// KeepsRestarting reports whether this member is killed during its deliveries again and again.
	KeepsRestarting func() bool

	// CatchUp returns when this member has applied everything that was committed
	// before the call.
	CatchUp  func(context.Context) error
	Pressure func() resubmit.Pressure // on this member
	Space    func() mail.Space        // of this member's disk, measured at the call
	Refetch  func(error)              // replaces the damaged content that a content.Damage in the error names
	Go       func(func())             // starts background work; the member waits for it when it stops
	Logger   hclog.Logger
}

// Lease reports whether this member has had contact to a quorum so recently that its state is up to date.
type Lease interface {
	Valid() bool
}

// Queue is the queue of one member. It implements smtpd.Queue and
// smtpd.Gate, and deliver.Source, deliver.Uploader and deliver.Reporter. Schedule
// implements deliver.Queue.
type Queue struct {
	Config
	ctx      context.Context // ends when the member stops
	stopping atomic.Bool

	moved       chan []mail.ID // messages for rerouteMoved
	results     results        // it counts what Commit has lately accepted and refused
	withdrawals atomic.Int64   // submissions answered 4xx because the result was not known in time
	tooLate     atomic.Int64   // withdrawals that came after the message had been accepted

	arrivingMu sync.Mutex
	arriving   map[mail.Client]int64 // guarded by arrivingMu; bytes of unfinished uploads

	detours      chan command.HandOver // for DrainSelf
	detourCauses sync.Map              // by mail.QueueKey; see DetourCause
}

// New returns the queue of a member. ctx ends when the member stops.
func New(ctx context.Context, c Config) *Queue {
	return &Queue{
		Config:   c,
		ctx:      ctx,
		moved:    make(chan []mail.ID, 1),
		arriving: map[mail.Client]int64{},
		detours:  make(chan command.HandOver),
	}
}

// Start starts the background work. It gives up this member's spare content of delivered messages, finds
// delayed messages whose senders must be notified, and reroutes messages when the directory changes.
func (q *Queue) Start() {
	q.Go(q.rerouteMoved)
	q.Go(q.followDirectory)
	q.Go(q.runShadowHeartbeat)
	q.Go(q.reportDelays)
}

// RejectNew rejects new mail from now on, because the member is stopping.
func (q *Queue) RejectNew() { q.stopping.Store(true) }

// Stopping reports whether RejectNew was called.
func (q *Queue) Stopping() bool { return q.stopping.Load() }

// Withdrawals returns how many submissions were answered 4xx because the result was
// not known in time, and how many of these had been accepted nevertheless.
// A submission is one attempt of a client to hand in a message. To withdraw it means to prevent its late acceptance.
func (q *Queue) Withdrawals() (all, tooLate int64) { return q.withdrawals.Load(), q.tooLate.Load() }

// Ready implements smtpd.Gate. It returns the reply with which new mail must be
// rejected, or nil if this member can accept mail.
func (q *Queue) Ready() error {
	switch {
	case q.stopping.Load():
		return reply.ShuttingDown.Reply()
	case !q.Lease.Valid():
		return reply.NoLease.Reply()
	}
	s := q.State.Settings()
	if !s.Boundary.Opened { // a new cluster accepts mail only after enough voters (min-voters) have joined
		return reply.NoVoters.Reply()
	}
	self := s.Member(q.Self)
	if self == nil || !self.CanDeliver() || !s.Voter(q.Self) {
		return reply.NotAccepting.Reply()
	}
	return nil
}

// verifyTime limits how long RCPT waits for the leader.
const verifyTime = 5 * time.Second

// Verify returns the reply with which the directory refuses a recipient, or nil.
func (q *Queue) Verify(ctx context.Context, rcpt mail.Address, relay bool) error {
	return q.ConfirmRefusal(ctx, func() error {
		v := q.State.View()
		defer v.Close()
		return directory.Verify(v, rcpt, relay)
	})
}

// ConfirmRefusal returns the result of check, which decides about a recipient. Before it rejects the
// recipient permanently, it catches up with the leader, and calls check again. A valid lease alone does
// not guarantee that this member knows a mailbox that was created a moment ago.
func (q *Queue) ConfirmRefusal(ctx context.Context, check func() error) error {
	err := q.checkUnderLease(check)
	if !mail.IsPermanent(err) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, verifyTime)
	defer cancel()
	if err := q.CatchUp(ctx); err != nil {
		return reply.Unverified.Reply()
	}
	return q.checkUnderLease(check)
}

// checkUnderLease returns the result of check, but a permanent rejection only if the lease is valid. A member
// without contact to the others may not know a new mailbox yet. check is repeated after the lease was seen, so that
// it reads a state that is at least as new as the lease. Most recipients exist, so most calls need only one check.
func (q *Queue) checkUnderLease(check func() error) error {
	err := check()
	if !mail.IsPermanent(err) {
		return err
	}
	if !q.Lease.Valid() {
		return reply.Unverified.Reply()
	}
	return check()
}

// FindUserOfDetail is directory.FindUserOfDetail with the present state.
func (q *Queue) FindUserOfDetail(rcpt mail.Address) string {
	v := q.State.View()
	defer v.Close()
	return directory.FindUserOfDetail(v, rcpt)
}

// IsOwnAddress is directory.IsOwnAddress with the present state.
func (q *Queue) IsOwnAddress(user, sender mail.Address) bool {
	v := q.State.View()
	defer v.Close()
	return directory.IsOwnAddress(v, user, sender)
}

// Report implements deliver.Reporter. The state machine can refuse single reports,
// for example because the content of a bounce is on too few members. This is no
// error: the recipient stays pending, and the next delivery attempt creates a new
// bounce.
func (q *Queue) Report(ctx context.Context, reports []mail.AttemptResult) error {
	ctx, cancel := q.Proposer.WithCommitTimeout(ctx)
	defer cancel()
	report := command.Report{Member: q.Self, Reports: reports}
	a, err := proposal.RefusalAsError(q.Proposer.Propose(ctx, command.KindReport, report))
	if err != nil {
		return err
	}
	for i, r := range a.Items {
		if r != nil {
			q.Logger.Warn("cannot record failed recipient, will retry", "id", reports[i].ID.String(), "reason", r.String())
		}
	}
	return q.Proposer.WaitApplied(ctx, a.Index)
}
