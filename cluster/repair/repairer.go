// Package repair keeps the content on one member complete and intact, by anti-entropy repair. A content is the bytes of a
// message. It is not in the Raft log, and mail is accepted as soon as enough members have it, so a member that was slow or
// away lacks some. A member keeps the content of its own shard, and the content for which it has stood in
// (tables.Member.Keeps).
//
// The package finds content that the member should have but does not, and fetches it from other
// members. It regularly checks all stored content, and replaces damaged contents. If
// no member has a content, it has the messages marked as lost. It deletes content that
// no message needs any more.
//
// The package decides nothing about a message: which content is needed follows from the
// replicated state. How content travels between members is the business of package
// cluster/replica.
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

// Config contains what a Repairer needs from its member.
type Config struct {
	Self    mail.MemberID
	Name    string // of the member; recorded with messages that are marked as lost
	State   State
	Changed func() <-chan struct{} // returns a channel that is closed when more entries are applied to State
	Rows    Rows
	Content *content.Store
	Log     Log
	Caller  link.Caller // sends requests to other members

	FetchRate  int64         // bytes per second; does not apply to messages that are still to be delivered
	ScrubRate  int64         // bytes per second; 0 disables the regular check for damage
	ScrubEvery time.Duration // from the end of one check for damage to the next
	SpaceShort int64         // bytes; if less disk space is free, unneeded content is deleted as soon as possible
	Logger     hclog.Logger

	// HasKnownDamage is set if the log or the state is damaged, and the member could not heal itself at its start.
	// Reading the damage stops the process, so the Repairer then reads only the rows that mail flow needs.
	HasKnownDamage bool
}

// State is the replicated state as this member has applied it.
type State interface {
	View() *tables.View
	Settings() *tables.Settings
	Freed() int64 // number of contents that have lost their last message
}

// Rows are rows in the state that belong to this member only.
type Rows interface {
	Own(name string) ([]byte, bool)
	SetOwn(name string, value []byte)
	Sync()
}

// Log is the Raft log. Reading a damaged entry stops the process.
type Log interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	GetLog(index uint64, log *raft.Log) error
}

// Peers fetches a content from another member. The error is replica.ErrNotFound if all
// other members have answered that they lack it.
type Peers interface {
	Pull(ctx context.Context, c mail.Content) error
}

// Proposer proposes a command, and returns when this member has applied it.
type Proposer interface {
	ProposeAndApply(ctx context.Context, k command.Kind, body any) (command.Answer, error)
}

// Repairer repairs the content on one member. Its background work begins with Start.
//
// It also computes up to which log index no content is missing. The leader needs this to
// choose which member can take over a message, and before it changes the voters.
type Repairer struct {
	Config
	ctx      context.Context // ends when the member stops
	peers    Peers
	proposer Proposer
	spawn    func(func())

	completeTo       atomic.Uint64 // the content of all messages that this member keeps is here up to this index
	activeCompleteTo atomic.Uint64 // the same for active messages, which are still to be delivered
	rescan           atomic.Bool   // the next scan must begin again with all messages
	startIndex       uint64        // of the state when the member started
	hasVanished      atomic.Bool   // content that this member had confirmed before startIndex was found missing
	checked          atomic.Int64  // messages checked since the start
	limiter          rateLimiter   // of fetches
	looking          chan struct{} // has an element while a fetcher is in awaitNext
	scan             scan          // owned by runScan
	nextLost         mail.ID       // where checkLost continues; owned by findLost
	scrub            *scrub
	pins             pins

	mu sync.Mutex
	// All below are guarded by mu.
	missing       map[mail.ContentID]*missingContent // including those that are being fetched
	activeQueue   []*missingContent                  // of messages that are still to be delivered
	finishedQueue []*missingContent                  // of messages that are only kept in the Safety Net, to be sent again if needed
	unavailable   int                                // how many in missing could not be fetched at the first try
	survey        survey
	counts        Progress // only the work that was done
}

// New returns a Repairer. ctx ends when the member stops.
func New(ctx context.Context, c Config) *Repairer {
	r := &Repairer{
		Config:  c,
		ctx:     ctx,
		missing: map[mail.ContentID]*missingContent{},
		limiter: rateLimiter{rate: c.FetchRate},
		looking: make(chan struct{}, 1),
	}
	v := c.State.View()
	defer v.Close()
	r.startIndex = v.Applied().Index
	r.scrub = newScrub(r)
	return r
}

// Start starts the background work. spawn runs a function in a goroutine of its own; the
// member waits for it when it stops.
func (r *Repairer) Start(peers Peers, p Proposer, spawn func(func())) {
	r.peers, r.proposer, r.spawn = peers, p, spawn
	for range fetchesMax {
		spawn(r.fetchQueued)
	}
	for _, work := range []func(){r.runScan, r.scrub.run, r.runSweeps, r.findLost, r.reportLost} {
		spawn(work)
	}
}

// Checked returns how many messages were checked for missing content since the start.
func (r *Repairer) Checked() int64 { return r.checked.Load() }

// Complete returns the log index up to which this member has the content of all
// messages that it keeps, and the index up to which it has that of the active ones.
func (r *Repairer) Complete() (all, active uint64) {
	all = r.completeTo.Load()
	return all, max(all, r.activeCompleteTo.Load())
}

// Rescan has all messages checked again, for example because the state was replaced.
func (r *Repairer) Rescan() { r.rescan.Store(true) }

// Refetch drops a damaged content, so that it is fetched again from
// another member. err must contain a content.Damage, otherwise nothing happens. Nothing
// happens either if the content has already been replaced.
func (r *Repairer) Refetch(err error) {
	d := new(content.Damage)
	if !errors.As(err, &d) || !r.Content.Forget(d) {
		return
	}
	r.Logger.Error("stored content is corrupt and will be fetched from another member", "error", err)
	r.fetchDamaged(d.ID)
	r.scrub.recordDamage(err)
}

// CheckContent has all content checked at once, because the disk has damaged something else.
func (r *Repairer) CheckContent() { r.scrub.requestUrgentPass() }

// isInState reports whether the state has a row for this member. After a member has
// joined, it applies the log from the beginning. Until it reaches its own joining, its
// state is too old to be used: it lists members that may have been removed, and content
// that may have been deleted.
func (r *Repairer) isInState() bool { return r.State.Settings().Member(r.Self) != nil }

// keeps reports whether this member must store a content.
func (r *Repairer) keeps(p tables.Placement) bool {
	self := r.State.Settings().Member(r.Self)
	return self != nil && p.KeptBy(self)
}
