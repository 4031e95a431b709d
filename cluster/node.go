// Package cluster runs the Raft node of one member. It brings proposals of any member to
// the leader, and keeps the common time that all members use instead of their own clocks. It
// also grants leases: a lease permits a member to deliver mail for the next few seconds.
//
// It has no state except Raft's. Of a log entry it knows only the first ten bytes: kind,
// version, and the time that the leader writes. The Machine knows the rest. The caller
// provides the connections: a Transport for Raft and a Caller for other requests.
//
// DESIGN.md explains why no two members deliver the same message.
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

// Machine is the replicated state machine. The result of a command must be a []byte.
type Machine interface {
	raft.BatchingFSM
	// Applied returns the index of the last applied entry, configurations included, and the
	// highest time of any applied entry.
	Applied() (index uint64, now mail.Time)
	// Changed returns a channel that is closed when Applied changes.
	Changed() <-chan struct{}
}

// Transport carries the requests of Raft. It must support pre-votes. Without them, a member that was disconnected would
// depose the leader when it returns.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// Config configures a node. All fields after Fatal are optional.
type Config struct {
	ID mail.MemberID // also the Raft server id, as text

	Machine   Machine
	Log       raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	Transport Transport
	Link      link.Caller
	Logger    hclog.Logger

	Term func(term uint64) []byte    // returns the entry that opens a term
	Down func(id mail.MemberID) bool // reports whether a member is down in the state of this member
	// Span returns the parameter shadow-resubmit-time-span in the state of this member: how long
	// a member may be without a lease before other members take over its messages.
	Span func() time.Duration
	// LongestSpan returns the longest span for which leases that may still be valid were
	// granted. It differs from Span after a change of the parameter. It is called when a
	// term opens.
	LongestSpan func() time.Duration
	// FollowJumpAt returns the common time from which on the leader follows clocks that have jumped ahead, or zero
	// if the state knows of no jump.
	FollowJumpAt func() mail.Time
	// Complete returns the applied indexes up to which this member has all content (all),
	// and the content of undelivered messages (active).
	Complete func() (all, active uint64)
	Starts   uint64 // how often this data directory was started
	Format   uint64 // the newest format of log entries that this member knows
	// Admit is called before an entry is added to the log. To refuse the entry, it returns
	// the answer for the proposer, otherwise nil.
	Admit func(entry []byte) []byte
	// Yields reports whether a member should lead only if no other can, for example because it is drained.
	Yields func(id mail.MemberID) bool
	// Abstains reports whether another member does not vote now. Nil means that all vote.
	Abstains func(id mail.MemberID) bool
	// MayVote returns an error if this member must not vote for a candidate, which can be this
	// member itself. Nil allows every vote that Raft's rules allow.
	MayVote func(term uint64, candidate raft.ServerAddress) error
	Fatal   func(error) // called when the process must end

	Clock             Clock  // nil is the system clock
	TrailingLogs      uint64 // log entries to keep after a snapshot
	SnapshotThreshold uint64 // log entries between two snapshots
	SnapshotInterval  time.Duration
	// EntriesToKeep returns how many of the newest log entries to keep, and whether the log
	// is larger than it may be. If it is nil, the size of the log is not limited.
	EntriesToKeep func() (entries uint64, over bool)
}

// The timeouts of Raft. A follower answers heartbeats only between writes to its log, so each
// timeout must be longer than the slowest write.
const (
	heartbeatTimeout   = 2 * time.Second
	electionTimeout    = 2 * time.Second
	leaderLeaseTimeout = 1500 * time.Millisecond // Raft's own lease, not the lease for deliveries
)

// Log entries are small, so the log can cover a day (see DeleteEntriesOlderThan). A member that was away then
// needs no snapshot.
const (
	trailingLogs      = 2_000_000
	snapshotThreshold = 50_000
	snapshotInterval  = time.Minute
)

// Node is the Raft node of one member.
type Node struct {
	cfg       Config
	log       hclog.Logger
	clock     Clock
	wall      *jumpDetector
	raft      *raft.Raft
	raftLog   *asyncLog
	transport *guardedTransport
	lease     *Lease

	ctx             context.Context // ends when Shutdown begins
	cancel          context.CancelFunc
	raftCtx         context.Context // ends when Raft has stopped
	noteRaftStopped context.CancelFunc
	work            sync.WaitGroup      // goroutines of the node
	futures         *semaphore.Weighted // requests that Raft has not answered yet; see allFutures
	proposals       chan *proposal
	lead            atomic.Pointer[leadership] // nil unless Raft says that this member leads
	epoch           atomic.Pointer[epoch]      // the known leader
	confirmations   confirmations
	transfer        transferGuard
	limiting        sync.Mutex // held while the log is shortened
	shunned         atomic.Pointer[shunning]

	mu       sync.Mutex
	lastLead *leadership                  // for OnLeader
	leadCh   chan struct{}                // closed when lastLead changes
	chosen   map[mail.MemberID]succession // members that have not led since they were chosen
}

// Start starts the node. The machine must already have its recovered state, because Raft
// applies only the log entries after Machine.Applied.
func Start(cfg Config) (*Node, error) {
	if cfg.ID == noMember {
		return nil, errors.New("start raft node: missing member ID")
	}

	cfg.setDefaults()
	n := &Node{
		cfg:           cfg,
		log:           cfg.Logger,
		clock:         cfg.Clock,
		wall:          newJumpDetector(cfg.Clock, cfg.Machine.Applied),
		futures:       semaphore.NewWeighted(allFutures),
		proposals:     make(chan *proposal),
		leadCh:        make(chan struct{}),
		chosen:        map[mail.MemberID]succession{},
		confirmations: confirmations{kick: make(chan struct{}, 1)},
	}
	n.lease = newLease(cfg.Clock, func() uint64 {
		index, _ := cfg.Machine.Applied()
		return index
	})
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.epoch.Store(newEpoch(n.ctx, noMember, ""))

	// Wrap the log and the transport. Both wrappers must know whether this member leads.
	var running atomic.Pointer[raft.Raft] // Raft uses the log before NewRaft returns
	leads := func() bool {
		r := running.Load()
		return r != nil && r.State() == raft.Leader
	}
	n.raftLog = newAsyncLog(cfg.Log, cfg.Stable, leads, cfg.MayVote)
	isFollower := func(id raft.ServerID) bool {
		if !leads() {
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
	n.raftCtx, n.noteRaftStopped = context.WithCancel(context.Background())

	n.work.Go(n.raftLog.writeQueue)
	n.work.Go(n.passRequests)
	n.work.Go(n.watchLeader)
	n.work.Go(n.judgeLeaders)
	n.work.Go(n.submitProposals)
	n.work.Go(n.runConfirmations)
	n.work.Go(n.keepLease)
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
	// A buffer for proposals lets Raft write many entries at once. Raft never answers entries
	// that are in the buffer during a shutdown, so each wait for an answer needs a limit.
	r.BatchApplyCh = true
	// Without new entries, Raft sends a request after one to two times this timeout. No commit waits for that
	// request (see announceCommit), but it tells the followers that the leader is alive.
	r.CommitTimeout = silenceMax / 2
	r.TrailingLogs = c.TrailingLogs
	r.SnapshotThreshold = c.SnapshotThreshold
	r.SnapshotInterval = c.SnapshotInterval
	r.NoSnapshotRestoreOnStart = true
	r.NoLegacyTelemetry = true
	// Otherwise Raft would stop when it leads and this member is removed, without
	// answering pending requests.
	r.ShutdownOnRemove = false
	r.Logger = RaftLogger(c.Logger.Named("raft"))
	return r
}

// ID returns the id of this member.
func (n *Node) ID() mail.MemberID { return n.cfg.ID }

// Format returns the newest format of log entries that this member knows.
func (n *Node) Format() uint64 { return n.cfg.Format }

// Boot returns the time since the host was started, by the clock that leases use.
func (n *Node) Boot() time.Duration { return n.clock.Boot() }

// Lease returns the lease of this member.
func (n *Node) Lease() *Lease { return n.lease }

// Leader returns the leader that this member knows and its contact for Config.Link, or zero values if it knows none.
func (n *Node) Leader() (id mail.MemberID, addr string) {
	e := n.epoch.Load()
	return e.leader, e.addr
}

// IsLeader reports whether this member leads and has opened its term. It can be true for a
// moment after another member was elected. Linearize detects that.
func (n *Node) IsLeader() bool { return n.readyLeadership() != nil }

// Stats returns the statistics of Raft.
func (n *Node) Stats() map[string]string { return n.raft.Stats() }

// Shutdown stops the node. The results of pending proposals are unknown. It returns when
// everything has stopped or ctx ends. If Raft waits for a hanging disk, it cannot stop, and
// the process should exit.
func (n *Node) Shutdown(ctx context.Context) error {
	n.cancel()

	// Raft can answer pending requests only before its shutdown. A leader without a quorum
	// answers them when it steps down, after leaderLeaseTimeout.
	drain, done := context.WithTimeout(ctx, 2*electionTimeout)
	defer done()
	if err := n.futures.Acquire(drain, allFutures); err != nil {
		n.log.Warn("shutting down with raft requests still pending", "error", err)
	}

	stopped := make(chan error, 1)
	go func() {
		err := n.raft.Shutdown().Error()
		n.noteRaftStopped()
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
