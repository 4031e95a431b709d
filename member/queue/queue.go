// Package queue connects a member's SMTP server and delivery engine to the
// replicated mail queue.
//
// [Queue] is the main type. For incoming mail, it verifies recipients,
// replicates the content to enough members, and commits the message before the
// client gets its reply. For outgoing mail, it opens content and records
// delivery results. [Schedule] selects the messages that are due for delivery,
// and [Holders] decides which members must store a message's content.
//
// The state machine (package fsm/queue) decides whether a message is accepted,
// which member delivers it, and when. This package proposes commands and acts
// on the resulting state. It doesn't handle SMTP sessions or connections to
// other mail servers.
//
// This member's copy of the state can be stale. A valid [Lease] proves recent
// contact with a quorum, so we check for one before accepting mail, permanently
// rejecting a recipient, or scanning the state for misrouted or delayed
// messages.
//
// The package uses these terms:
//
//   - A message's primary is the member that delivers it. A shadow server also
//     stores it, and takes over if the primary fails.
//   - A mail.QueueKey names a queue, such as the mail for one mailbox database
//     or next hop. A destination is a queue together with the server that
//     currently receives its mail.
//   - Rerouting moves recipients to another queue after a change to the
//     directory, the replicated list of domains, mailboxes and routes.
//   - A handover makes another member the primary. It happens in a drain, which
//     empties this member for maintenance or removal, in a restart loop, and in
//     a detour, when only other members can reach a destination.
//
// Start with upload.go for the receiving side, or schedule.go for delivery.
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
	"mailraft/internal/pressure"
	"mailraft/member/proposal"
	"mailraft/store/content"

	"github.com/hashicorp/go-hclog"
)

// Config holds a Queue's dependencies on the rest of the member.
type Config struct {
	Self     mail.MemberID
	Hostname string // used in SMTP replies
	State    *fsm.FSM
	Proposer *proposal.Proposer
	Lease    Lease
	Replica  *replica.Replica
	Content  *content.Store
	// Caller sends requests to other members.
	Caller link.Caller

	// Probe returns nil if this member can connect to addr for delivery.
	Probe func(ctx context.Context, addr directory.Addr) error
	// Logins may be nil, or be set later, before deliveries start and requests
	// are served.
	Logins Logins
	// InRestartLoop reports whether this member is in a restart loop.
	InRestartLoop func() bool

	// CatchUp blocks until this member has applied every entry committed before
	// the call.
	CatchUp          func(context.Context) error
	Pressure         func() pressure.Pressure // reports how short this member is of disk, memory and queue space
	Space            func() mail.Space        // measures this member's disk space
	HandleCorruption func(error)              // discards the corrupt content identified by the error and queues a repair
	Go               func(func())             // starts a goroutine that the member waits for at shutdown
	Logger           hclog.Logger
}

// A Lease is valid while this member has been in contact with a quorum recently
// enough to rely on its local state.
type Lease interface {
	Valid() bool
}

// Queue is one member's interface to the replicated mail queue. It implements
// smtpd.Queue, smtpd.Gate, deliver.Source, deliver.Uploader and
// deliver.Reporter, and is safe for concurrent use. The deliver.Queue interface
// is implemented by [Schedule].
type Queue struct {
	Config
	ctx      context.Context // canceled when the member stops
	stopping atomic.Bool
	// refusesSessions is set toward the end of lingering; see linger.go.
	refusesSessions atomic.Bool
	// lackedDomains is set once a recipient has been deferred with reply.NoDomains.
	lackedDomains atomic.Bool

	reroutes        chan []mail.ID // messages to reroute, sent by Reroute to rerouteDue
	stats           acceptStats    // recent accepted and deferred submissions
	withdrawals     atomic.Int64   // submissions deferred because their outcome wasn't known in time
	lateWithdrawals atomic.Int64   // withdrawals of messages that had already been accepted

	arrivingMu    sync.Mutex
	arrivingBytes map[mail.Client]int64 // bytes in each client's unfinished uploads; guarded by arrivingMu

	detours      chan command.HandOver // from WatchDestinations to RunHandOvers, which performs all handovers
	detourCauses sync.Map              // mail.QueueKey to the error that keeps us from reaching it; see DetourCause
}

// New returns a member's Queue. The caller should cancel ctx when the member
// stops. Call [Queue.Start] to start the background tasks.
func New(ctx context.Context, c Config) *Queue {
	return &Queue{
		Config:        c,
		ctx:           ctx,
		reroutes:      make(chan []mail.ID, 1),
		arrivingBytes: map[mail.Client]int64{},
		detours:       make(chan command.HandOver),
	}
}

// Start launches the background tasks, except for [Queue.RunHandOvers] and
// [Queue.WatchDestinations]. Those need the delivery engine, so the caller runs
// them once it has started that.
func (q *Queue) Start() {
	q.Go(q.rerouteDue)
	q.Go(q.rerouteAfterDirectoryChanges)
	q.Go(q.runShadowHeartbeat)
	q.Go(q.triggerDelayWarnings)
}

// RejectNew makes [Queue.Ready] turn away all new mail. It's called at shutdown
// and can't be undone.
func (q *Queue) RejectNew() { q.stopping.Store(true) }

// Stopping reports whether [Queue.RejectNew] has been called.
func (q *Queue) Stopping() bool { return q.stopping.Load() }

// Withdrawals returns the number of submissions that got a 4xx reply because
// their outcome wasn't known in time. Such a submission is withdrawn to keep it
// from being accepted later. late counts those that had already been accepted,
// and so may be delivered twice.
func (q *Queue) Withdrawals() (all, late int64) {
	return q.withdrawals.Load(), q.lateWithdrawals.Load()
}

// Ready returns nil if this member can accept mail, or else the SMTP reply for
// turning clients away. It implements smtpd.Gate.
func (q *Queue) Ready() error {
	switch {
	case q.stopping.Load():
		return reply.ShuttingDown.Reply()
	case !q.Lease.Valid():
		return reply.NoLease.Reply()
	}
	s := q.State.Settings()
	if !s.Boundary.Opened || s.Boundary.AwaitsSettings { // a new cluster needs min-voters and its routes first
		return reply.NoVoters.Reply()
	}
	self := s.Member(q.Self)
	// CanAccept is false for a witness, and for a member that's down, retired,
	// or draining and no longer lingering.
	if self == nil || !self.CanAccept() || !s.IsVoter(q.Self) {
		return reply.NotAccepting.Reply()
	}
	return nil
}

// verifyTimeout limits how long a RCPT command waits for this member to catch
// up with the leader.
const verifyTimeout = 5 * time.Second

// Verify checks rcpt against the directory, and returns nil or the SMTP reply
// that rejects or defers it. If relay is true, the client may also send to
// other domains.
func (q *Queue) Verify(ctx context.Context, rcpt mail.Address, relay bool) error {
	return q.RecheckIfRejected(ctx, func() error {
		v := q.State.View()
		defer v.Close()

		err := directory.Verify(v, rcpt, relay)
		if err != nil && !v.HasDomains() {
			q.lackedDomains.Store(true)
			return reply.NoDomains.Reply()
		}
		return err
	})
}

// DefersForLackOfDomains reports whether the directory is empty, and senders are
// already being turned away because of it.
func (q *Queue) DefersForLackOfDomains() bool {
	v := q.State.View()
	defer v.Close()
	return q.lackedDomains.Load() && !v.HasDomains()
}

// RecheckIfRejected runs a recipient check and returns its result, making sure
// that a permanent rejection isn't based on stale state. Even with a valid
// lease, this member might not know about a mailbox created a moment ago, so
// after a rejection it catches up with the leader and runs check again. If it
// can't catch up, it returns a temporary error.
func (q *Queue) RecheckIfRejected(ctx context.Context, check func() error) error {
	err := q.checkUnderLease(check)
	if !mail.IsPermanent(err) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	if err := q.CatchUp(ctx); err != nil {
		return reply.DirectoryStale.Reply()
	}
	return q.checkUnderLease(check)
}

// checkUnderLease runs check, but turns a permanent rejection into a temporary
// one unless the lease is valid, since an isolated member may not know about
// new mailboxes.
//
// A valid lease only vouches for state that's read afterward, so check has to
// run a second time. The first call is a shortcut for the common case, in which
// the recipient exists and the lease doesn't matter.
func (q *Queue) checkUnderLease(check func() error) error {
	err := check()
	if !mail.IsPermanent(err) {
		return err
	}
	if !q.Lease.Valid() {
		return reply.DirectoryStale.Reply()
	}
	return check()
}

// SubaddressUser returns the directory key of rcpt's base address, such as
// anna@example.org for anna+shop@example.org, if neither address is in the
// directory and the mail goes to a mailbox database. Otherwise it returns "".
// See [directory.SubaddressUser].
func (q *Queue) SubaddressUser(rcpt mail.Address) string {
	v := q.State.View()
	defer v.Close()
	return directory.SubaddressUser(v, rcpt)
}

// IsOwnAddress reports whether sender is user's mailbox or one of its aliases.
// See [directory.IsOwnAddress].
func (q *Queue) IsOwnAddress(user, sender mail.Address, aliasSources ...string) bool {
	v := q.State.View()
	defer v.Close()
	return directory.IsOwnAddress(v, user, sender, aliasSources...)
}

// IsOurDomain reports whether a domain's addresses belong to our own users, so
// that a restricted login may not put someone else's in its From field. A
// relay domain that may be meant as outgoing only counts if it's the login's own.
func (q *Queue) IsOurDomain(domain string, isLoginDomain bool) bool {
	v := q.State.View()
	defer v.Close()
	d, _ := v.Domain(directory.DomainKey(domain))
	return directory.IsInOwnDomain(v, mail.Address{Domain: domain}) && (isLoginDomain || !d.MayBeOutgoing(v.NextHop))
}

// Applications returns the declared applications. The caller must not modify them.
func (q *Queue) Applications() []directory.Application {
	v := q.State.View()
	defer v.Close()
	return v.Applications()
}

// Report commits the results of delivery attempts and waits until this member
// has applied them. It implements deliver.Reporter.
//
// The state machine may reject individual results, for example if too few
// members have stored the bounce that accompanies a failure. Report logs these
// without returning an error: the recipient remains pending, and its next
// attempt generates a new bounce.
func (q *Queue) Report(ctx context.Context, reports []mail.AttemptResult) error {
	ctx, cancel := q.Proposer.WithCommitTimeout(ctx)
	defer cancel()
	report := command.Report{Member: q.Self, Reports: reports}
	result, err := proposal.RejectionAsError(q.Proposer.Propose(ctx, command.KindReport, report))
	if err != nil {
		return err
	}
	// result.Items has one element for each report, in the same order.
	for i, rejection := range result.Items {
		if rejection != nil {
			q.Logger.Warn("cannot record failed recipient, will retry", "id", reports[i].ID.String(), "reason", rejection.String())
		}
	}
	return q.Proposer.WaitApplied(ctx, result.Index)
}
