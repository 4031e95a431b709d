// Package repair keeps a member's message content complete and intact, using
// anti-entropy repair.
//
// Content (a message's headers and body) isn't stored in the Raft log. A
// message is accepted as soon as enough members have its content, so a member
// that was slow or down will be missing some. Each member is responsible for
// all the content of its shard, a group of members that store the same mail. It
// also keeps any content that it stored as a stand-in, when too few members of
// another shard could (see tables.Member.MustStore).
//
// Start with [Repairer], which runs these jobs in the background:
//
//   - The scan finds missing content (scan.go), which is then fetched from
//     other members (fetch.go). It pauses when many fetches are queued, so a
//     separate survey counts what's missing for status reports (progress.go).
//   - The scrub reads everything on disk to detect corruption (scrub.go). Any
//     corruption, wherever it's noticed, triggers an urgent pass.
//   - Messages whose content no member has are marked as lost, and every member
//     keeps checking whether that content has reappeared (lost.go).
//   - The sweep deletes content that is no longer needed (sweep.go).
//
// The replicated state alone determines which content is needed. It's read
// through views, which are consistent snapshots. Package cluster/replica
// transfers content between members. See DESIGN.md for the guarantees.
//
// # Terms
//
//   - A placement (tables.Placement) is the part of a message's row that
//     describes its content and who must store it. View.Placements yields
//     message IDs and placements in order of acceptance, and the zero ID starts
//     at the oldest. A placement's own ID is that of the content, which several
//     messages can share.
//   - A message is active until it has been delivered, and finished after that.
//     The content of active messages is fetched first.
//   - A member is complete up to a log index if it has all the content it's
//     responsible for, of the messages accepted up to that index. The leader
//     checks this before giving it messages or a vote (see
//     [Repairer.Complete]).
//   - A segment is one of the content store's large files, each holding the
//     content of many messages.
package repair

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/link"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/content"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Config holds a [Repairer]'s settings and dependencies.
type Config struct {
	Self      mail.MemberID
	Name      string // this member's name, recorded when marking messages as lost
	State     State
	Changed   func() <-chan struct{} // returns a channel that is closed when State next changes
	LocalRows LocalRows
	Content   *content.Store
	Log       Log
	Caller    link.Caller // sends requests to other members

	FetchRate     int64         // bytes per second; undelivered messages are exempt
	ScrubRate     int64         // bytes per second; 0 disables routine scrubs
	ScrubInterval time.Duration // from the end of one scrub pass to the start of the next
	LowSpace      int64         // free bytes below which unused content is deleted as soon as possible
	Logger        hclog.Logger

	// HasKnownCorruption indicates that the log or state is corrupt and the
	// member couldn't repair it at startup. Reading the corrupt data would stop
	// the process, so the Repairer only scans new and undelivered messages, and
	// only sweeps when space is low. It doesn't scrub the log and state, or
	// mark messages as lost.
	HasKnownCorruption bool
}

// State provides access to this member's copy of the replicated state.
type State interface {
	View() *tables.View
	Settings() *tables.Settings
	FreedCount() int64 // running count of content items whose last message has been removed
}

// LocalRows stores rows that aren't replicated, such as the scrub's position.
// They share a database with the replicated state, so Sync flushes both.
type LocalRows interface {
	LocalRow(name string) ([]byte, bool)
	SetLocalRow(name string, value []byte)
	Sync()
}

// Log provides read access to the Raft log. Reading a corrupt entry stops the process.
type Log interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	GetLog(index uint64, log *raft.Log) error
}

// Peers fetches content from other members. Pull returns replica.ErrNotFound if
// every other member reports that it doesn't have the content.
type Peers interface {
	Pull(ctx context.Context, c mail.Content) error
}

// A Proposer proposes a command and waits until this member has applied it.
type Proposer interface {
	ProposeAndApply(ctx context.Context, k command.Kind, body any) (command.Result, error)
}

// Repairer maintains one member's content. Create it with [New], then call
// [Repairer.Start] to start the background jobs.
//
// It also tracks the log index up to which no content is missing (see
// [Repairer.Complete]). The leader relies on this when choosing a member to
// take over a message, and before changing the voters.
type Repairer struct {
	Config
	ctx      context.Context // canceled when the member stops
	peers    Peers
	proposer Proposer
	spawn    func(func())

	completeTo          atomic.Uint64 // log index up to which no content is missing
	activeCompleteTo    atomic.Uint64 // the same, counting only active (undelivered) messages
	rescan              atomic.Bool   // tells the scan to recheck all messages
	startIndex          uint64        // applied log index at startup, to recognize content that we should already have
	hasReportedVanished atomic.Bool   // such content was found missing; only the first case triggers a scrub
	checked             atomic.Int64
	limiter             rateLimiter   // enforces FetchRate
	pollerLock          chan struct{} // held by the one idle fetcher that polls the queues, so the rest can sleep
	scan                scan          // owned by runScan
	scrub               *scrub
	// backupPins holds the views that backups are reading, whose content the
	// sweep must not delete.
	backupPins pins

	mu sync.Mutex
	// The remaining fields are guarded by mu.
	missing     map[mail.ContentID]*missingContent // both queued and in-flight fetches
	corrupt     map[mail.ContentID]bool            // content found to be corrupt and not repaired since
	activeQueue []*missingContent                  // content of undelivered messages
	// finishedQueue is for delivered messages.
	finishedQueue []*missingContent
	unavailable   int // items in missing that have failed at least once
	survey        survey
	counts        Progress // only the running totals are set
}

// New returns a Repairer that does nothing until [Repairer.Start] is called.
// Canceling ctx stops its background jobs.
func New(ctx context.Context, c Config) *Repairer {
	r := &Repairer{
		Config:     c,
		ctx:        ctx,
		missing:    map[mail.ContentID]*missingContent{},
		corrupt:    map[mail.ContentID]bool{},
		limiter:    rateLimiter{rate: c.FetchRate},
		pollerLock: make(chan struct{}, 1),
	}
	v := c.State.View()
	defer v.Close()
	r.startIndex = v.Applied().Index
	r.scrub = newScrub(r)
	return r
}

// Start starts the background jobs. spawn must run its argument in a new
// goroutine that the member waits for during shutdown.
func (r *Repairer) Start(peers Peers, p Proposer, spawn func(func())) {
	r.peers, r.proposer, r.spawn = peers, p, spawn
	for range maxFetches {
		spawn(r.runFetcher)
	}
	for _, work := range []func(){r.runScan, r.scrub.run, r.runSweeps, r.runCheckLost, r.runMarkLost} {
		spawn(work)
	}
}

// Checked returns the number of messages checked for missing content since startup.
func (r *Repairer) Checked() int64 { return r.checked.Load() }

// Complete returns two Raft log indexes. Of the messages accepted up to and
// including index all, this member has the content of every one that it's
// responsible for, except those that are lost. active makes the same promise
// for undelivered messages only, and is never less than all.
//
// The indexes can decrease. In particular, they drop to 0 when a rescan starts.
func (r *Repairer) Complete() (all, active uint64) {
	all = r.completeTo.Load()
	return all, max(all, r.activeCompleteTo.Load())
}

// Rescan schedules a check of all messages for missing content. Call it after
// replacing the state, for example.
func (r *Repairer) Rescan() { r.rescan.Store(true) }

// HandleCorruption discards the corrupt content reported by err, queues a fetch
// to replace it, and triggers an urgent scrub. It does nothing if err doesn't
// wrap a *content.Damage, or if that corruption has already been handled.
func (r *Repairer) HandleCorruption(err error) {
	d := new(content.Damage)
	// Invalidate makes the store treat the corrupt data as missing. It returns
	// false if it already did, or if the store has another, newer copy.
	if !errors.As(err, &d) || !r.Content.Invalidate(d) {
		return
	}
	r.Logger.Error("stored content is corrupt and will be fetched from another member", "error", err)
	r.enqueueCorrupt(d.ID)
	r.scrub.recordCorruption(err)
}

// RequestUrgentScrub schedules an immediate check of all content. Call it after
// finding corruption elsewhere on the same disk.
func (r *Repairer) RequestUrgentScrub() { r.scrub.requestUrgentPass() }

// hasAppliedOwnJoin reports whether this member appears in its own copy of the
// state. A new member replays the log from the beginning, and until it reaches
// its own join entry, its state is too old to act on. It may list members that
// have since been removed and content that has been deleted.
func (r *Repairer) hasAppliedOwnJoin() bool { return r.State.Settings().Member(r.Self) != nil }

// mustStore reports whether this member is responsible for storing the content
// described by p, either as a member of its shard or as a stand-in.
func (r *Repairer) mustStore(p tables.Placement) bool {
	self := r.State.Settings().Member(r.Self)
	return self != nil && p.MustBeStoredBy(self)
}
