// Package cluster runs a member's Raft node, using hashicorp/raft. On top of
// the replicated log, it provides:
//
//   - Proposals from any member, which are forwarded to the leader
//     ([Node.Propose]).
//   - Linearizable reads ([Node.Linearize]).
//   - Leases, which allow a member to deliver mail for the next few seconds and
//     keep two members from delivering the same message ([Lease]).
//   - A cluster time, which members use instead of their own wall clocks
//     ([Node.ClusterTime]).
//
// The main type is [Node], created by [Start]. The caller supplies the state
// machine ([Machine]), Raft's stores, a [Transport] for Raft traffic and a
// link.Caller for other requests. The package has no persistent state apart
// from Raft's. Log entries are opaque to it, except for a ten-byte header
// containing the kind, the version and a timestamp set by the leader.
//
// Start reading at node.go, then propose.go and lease.go. DESIGN.md has the
// safety arguments.
//
// # Leaders
//
// Every member has an epoch, which names the leader as far as that member
// knows. The epoch's context is canceled when the leader changes, so waiting on
// it is how we retry promptly after an election.
//
// Only the leader has a leadership, which holds the cluster time and the leases
// for its term. Node.lead is set as soon as it wins the election, but it isn't
// ready to act until it has "opened" the term by applying an entry of its own,
// and with it all earlier entries.
//
// # Leases
//
// Each member regularly requests a lease by sending the leader a [Heartbeat],
// which also reports its progress and its wall clock. This is unrelated to
// Raft's heartbeats. A member that goes without a lease for the takeover span
// (often just span in the code) is declared down, and others take over its
// messages. A lease lasts a third of that span, up to [MaxLease].
//
// # Clocks
//
//   - Boot time is the time since this host started ([Node.SinceBoot]). It
//     can't jump, so leases and backoffs use it. A time.Duration that marks a
//     moment, such as at, until or now, is a boot time.
//   - The wall clock is the host's time of day, which may be wrong.
//   - The cluster time is the timestamp on log entries. The leader keeps it in
//     step with a majority of the voters' wall clocks, but never moves it
//     backward, and waits before following a large jump forward.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/link"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// Machine is the replicated state machine. Applying a command must produce a
// []byte result.
type Machine interface {
	raft.BatchingFSM
	// Applied returns the index of the last applied entry, including
	// configuration entries, and the latest timestamp of any applied entry.
	Applied() (index uint64, now mail.Time)
	// Changed returns a channel that is closed the next time the result of
	// Applied changes.
	Changed() <-chan struct{}
}

// Transport carries Raft's RPCs. It must support pre-votes, without which a
// disconnected member would depose the leader when it reconnects.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// Config configures a Node. Admit, Abstains, MayVote and all the fields after
// Fatal are optional.
type Config struct {
	ID mail.MemberID // its string form is the Raft server ID

	Machine   Machine
	Log       raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	Transport Transport
	Link      link.Caller
	Logger    hclog.Logger

	TermEntry func(term uint64) []byte    // builds the entry that opens a new leader's term
	Down      func(id mail.MemberID) bool // reports whether the local state has the member marked as down
	// TakeoverSpan returns shadow-resubmit-time-span from the local state. This
	// is how long a member can go without a lease before others take over its
	// messages.
	TakeoverSpan func() time.Duration
	// LongestTakeoverSpan is like TakeoverSpan, but if the parameter was lowered
	// recently, it returns the old value. Lease durations depend on the span,
	// so a new leader uses this to tell how long its predecessors' leases could
	// last.
	LongestTakeoverSpan func() time.Duration
	// FollowJumpAt is used when the members' wall clocks have jumped far ahead,
	// which the cluster time only follows after a delay. It returns the cluster
	// time at which that delay ends, or zero if the state has no jump recorded.
	FollowJumpAt func() mail.Time
	// Complete reports, for our heartbeats, how much message content this
	// member has, since content isn't in the log. Up to log index all, it has
	// every message that it should store. Up to active, it has at least the
	// undelivered ones.
	Complete        func() (all, active uint64)
	Starts          uint64 // number of startups with this data directory; tells the leader when we've restarted
	SupportedFormat uint64 // newest log entry format this member supports
	// Admit is called on the leader with each proposed entry, including its
	// header. It returns nil to allow the entry. Any other value rejects the
	// entry and is returned to the proposer as its result.
	// hasQuorumWithout reports whether the cluster would keep working if the
	// given member were locked out.
	Admit func(entry []byte, hasQuorumWithout func(mail.MemberID) bool) []byte
	// Yields reports whether a member should only be leader as a last resort,
	// for example because it's drained.
	Yields func(id mail.MemberID) bool
	// Abstains reports whether another member is currently withholding its
	// vote, for example because its disk was rolled back. If nil, all members
	// are assumed to vote.
	Abstains func(id mail.MemberID) bool
	// MayVote returns an error if this member must not vote for the candidate,
	// which may be the member itself. If nil, only Raft's own rules apply.
	MayVote func(term uint64, candidate raft.ServerAddress) error
	Fatal   func(error) // called on an unrecoverable error; should stop the process

	Clock             Clock  // defaults to the system clock
	TrailingLogs      uint64 // log entries to keep after a snapshot
	SnapshotThreshold uint64 // log entries between snapshots
	SnapshotInterval  time.Duration
	// EntriesToKeep is polled to see whether the log is over its size limit. If
	// so, the log is cut down to about that many of the newest entries,
	// overriding TrailingLogs. If nil, the log's size is unlimited.
	EntriesToKeep func() (entries uint64, over bool)
}

// Raft's timeouts. A follower can only respond to heartbeats between log
// writes, so each of these must be longer than the slowest write.
const (
	heartbeatTimeout   = 2 * time.Second
	electionTimeout    = 2 * time.Second
	leaderLeaseTimeout = 1500 * time.Millisecond // Raft's leader lease, unrelated to delivery leases
)

// Snapshot defaults. We keep many entries, so that a member that has been down
// can usually catch up without a snapshot. The caller limits their age
// separately, with DeleteEntriesOlderThan.
const (
	trailingLogs      = 2_000_000
	snapshotThreshold = 50_000
	snapshotInterval  = time.Minute
)

// Node is a member's Raft node. Its methods are safe for concurrent use. Unless
// noted otherwise, a newly elected member doesn't count as the leader until it
// has opened its term.
type Node struct {
	cfg       Config
	log       hclog.Logger
	clock     Clock
	wallClock *jumpDetector
	raft      *raft.Raft
	raftLog   *asyncLog
	transport *guardedTransport
	lease     *Lease

	ctx           context.Context // canceled when Shutdown is called
	cancel        context.CancelFunc
	raftCtx       context.Context // canceled once Raft has stopped; relayRPCs feeds it incoming RPCs until then
	cancelRaftCtx context.CancelFunc
	work          sync.WaitGroup      // background goroutines
	futures       *semaphore.Weighted // one unit per pending call into Raft, so that Shutdown can wait for them
	proposals     chan *proposal
	lead          atomic.Pointer[leadership] // state for our term as leader; nil unless Raft considers us the leader
	epoch         atomic.Pointer[epoch]      // who the current leader is, as far as we know
	confirmations confirmations
	transferGuard transferGuard
	compactMu     sync.Mutex // held while compacting the log
	// bannedLeader is a stalled leader that we won't help reelect for a while.
	bannedLeader atomic.Pointer[leaderBan]

	mu            sync.Mutex
	publishedLead *leadership   // like lead, but only set once the term is open; see OnLeader
	leadChanged   chan struct{} // closed when publishedLead changes
	// transferBackoffs holds the members to avoid as the next leader, because a
	// transfer to them failed or they stalled as leader.
	transferBackoffs map[mail.MemberID]transferBackoff
}

// Start starts a node. cfg.Machine must already have recovered its state,
// because Raft only applies the entries that follow Machine.Applied.
func Start(cfg Config) (*Node, error) {
	if cfg.ID == noMember {
		return nil, errors.New("start raft node: missing member ID")
	}

	cfg.setDefaults()
	n := &Node{
		cfg:              cfg,
		log:              cfg.Logger,
		clock:            cfg.Clock,
		wallClock:        newJumpDetector(cfg.Clock, cfg.Machine.Applied),
		futures:          semaphore.NewWeighted(allFutures),
		proposals:        make(chan *proposal),
		leadChanged:      make(chan struct{}),
		transferBackoffs: map[mail.MemberID]transferBackoff{},
		confirmations:    confirmations{wake: make(chan struct{}, 1)},
	}
	n.lease = newLease(cfg.Clock, func() uint64 {
		index, _ := cfg.Machine.Applied()
		return index
	})
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.epoch.Store(newEpoch(n.ctx, noMember, ""))

	var running atomic.Pointer[raft.Raft] // Raft uses the log before NewRaft returns
	isLeader := func() bool {
		r := running.Load()
		return r != nil && r.State() == raft.Leader
	}
	// raftLog lets a leader write entries while replicating them, so a commit
	// must stay hidden until the local write finishes. limitToWritten hides it
	// from other members, and durableMachine from the state machine. raftLog is
	// also the stable store, where Raft saves each vote before casting it,
	// which is how it enforces MayVote.
	n.raftLog = newAsyncLog(cfg.Log, cfg.Stable, isLeader, cfg.MayVote)
	// Raft backs off for a long time after it fails to replicate to a peer. To
	// avoid that, the transport waits for the peer to return, for as long as
	// isFollower is true.
	isFollower := func(id raft.ServerID) bool {
		if !isLeader() {
			return false
		}
		servers := running.Load().GetConfiguration().Configuration().Servers
		return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
	}
	n.transport = newGuardedTransport(cfg.Transport, cfg.Clock, isFollower, n.raftLog.limitToWritten)
	n.transport.abstains = cfg.Abstains
	n.transport.onAccepted = n.announceCommit

	machine := durableMachine{Machine: cfg.Machine, log: n.raftLog}
	r, err := raft.NewRaft(cfg.raftConfig(), machine, n.raftLog, n.raftLog, cfg.Snapshots, n.transport)
	if err != nil {
		n.cancel()
		return nil, fmt.Errorf("start raft node: %w", err)
	}
	n.raft = r
	running.Store(r)
	n.raftCtx, n.cancelRaftCtx = context.WithCancel(context.Background())

	n.work.Go(n.raftLog.writeQueue)
	n.work.Go(n.relayRPCs)
	n.work.Go(n.trackLeaderChanges)
	n.work.Go(n.replaceFailedLeaders)
	n.work.Go(n.submitProposals)
	n.work.Go(n.runConfirmations)
	n.work.Go(n.renewLeaseLoop)
	if cfg.EntriesToKeep != nil {
		n.work.Go(n.limitLog)
	}
	return n, nil
}

func (c *Config) setDefaults() {
	if c.Clock == nil {
		c.Clock = systemClock{}
	}
	c.TrailingLogs = cmp.Or(c.TrailingLogs, trailingLogs)
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, snapshotThreshold)
	c.SnapshotInterval = cmp.Or(c.SnapshotInterval, snapshotInterval)
}

func (c *Config) raftConfig() *raft.Config {
	r := raft.DefaultConfig()
	r.LocalID = raft.ServerID(c.ID.String())
	r.HeartbeatTimeout = heartbeatTimeout
	r.ElectionTimeout = electionTimeout
	r.LeaderLeaseTimeout = leaderLeaseTimeout
	// Buffering proposals lets Raft write them in batches. Entries still in the
	// buffer at shutdown never get a response, so every wait for one must be
	// bounded.
	r.BatchApplyCh = true
	// An idle leader contacts each follower after one to two times this
	// timeout. Keep that within maxSilence, after which a follower suspects
	// that the leader has crashed. Commits don't wait for it, because
	// announceCommit tells the followers right away.
	r.CommitTimeout = maxSilence / 2
	r.TrailingLogs = c.TrailingLogs
	r.SnapshotThreshold = c.SnapshotThreshold
	r.SnapshotInterval = c.SnapshotInterval
	r.NoSnapshotRestoreOnStart = true
	r.NoLegacyTelemetry = true
	// By default, a leader that is removed shuts down without completing its
	// pending requests.
	r.ShutdownOnRemove = false
	r.Logger = RaftLogger(c.Logger.Named("raft"))
	return r
}

// ID returns this member's ID.
func (n *Node) ID() mail.MemberID { return n.cfg.ID }

// SupportedFormat returns the newest log entry format that this member supports.
func (n *Node) SupportedFormat() uint64 { return n.cfg.SupportedFormat }

// SinceBoot returns the time since the host started, according to the clock
// used for leases.
func (n *Node) SinceBoot() time.Duration { return n.clock.SinceBoot() }

// Lease returns this member's delivery lease.
func (n *Node) Lease() *Lease { return n.lease }

// Leader returns the ID of the current leader and its address for use with
// Config.Link. It returns zero values if no leader is known.
func (n *Node) Leader() (id mail.MemberID, addr string) {
	e := n.epoch.Load()
	return e.leader, e.addr
}

// IsLeader reports whether this member is the leader and has opened its term.
// It may briefly remain true after another member has been elected. Use
// Linearize if that matters.
func (n *Node) IsLeader() bool { return n.readyLeadership() != nil }

// Stats returns Raft's statistics.
func (n *Node) Stats() map[string]string { return n.raft.Stats() }

// Shutdown stops the node and waits until everything has exited or ctx is done.
// Pending proposals are left with an unknown outcome. Raft can't stop while
// it's blocked on a hung disk, in which case the process should exit.
func (n *Node) Shutdown(ctx context.Context) error {
	n.cancel()

	// Wait for pending calls first, since Raft won't complete them after shutting
	// down. The timeout must exceed leaderLeaseTimeout, after which a leader
	// without a quorum steps down and fails them.
	drainCtx, cancel := context.WithTimeout(ctx, 2*electionTimeout)
	defer cancel()
	if err := n.futures.Acquire(drainCtx, allFutures); err != nil {
		n.log.Warn("shutting down with raft requests still pending", "error", err)
	}

	stopped := make(chan error, 1)
	go func() {
		err := n.raft.Shutdown().Error()
		n.cancelRaftCtx()
		n.raftLog.stop()
		n.work.Wait()
		stopped <- err
	}()

	select {
	case err := <-stopped:
		if err != nil {
			return fmt.Errorf("shut down raft: %w", err)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("shut down raft: %w", ctx.Err())
	}
}
