package fsm

import (
	"fmt"
	"sync"
	"sync/atomic"

	"mailraft/fsm/command"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// FSM is one member's copy of the replicated state. Raft passes it committed
// log entries, which it applies to the rows on disk. Other components read
// those rows through View and wait for updates with Changed, both of which are
// safe for concurrent use. A failed commit or sync is fatal, so neither returns
// an error.
//
// FSM implements raft.BatchingFSM. Each entry's response is an encoded
// command.Result.
type FSM struct {
	db    *state.DB
	fatal func(error)
	log   hclog.Logger
	// hashes holds the hashes of the state that members compare to detect divergence.
	hashes hashes

	coverage *coverage.Sums // statistics on the delivered mail retained in the Safety Net

	onInstall     func(index, term uint64) error // set by OnInstall
	streamWriters sync.WaitGroup                 // snapshots being sent to other members

	// settings caches the committed rows that nearly every reader needs, such
	// as the parameters and members. It's nil while they're being changed.
	settings         atomic.Pointer[tables.Settings]
	freed            atomic.Int64  // see FreedCount
	directoryChanges atomic.Int64  // see DirectoryChanges
	lastWorkIndex    atomic.Uint64 // see LastWorkIndex
	lastControlIndex atomic.Uint64 // see LastControlIndex

	retried chan mail.QueueKey // see Retried

	scanStarts tables.ScanStarts // where scans of time-ordered indexes can start, to skip deleted keys

	mu        sync.Mutex
	applied   tables.Applied    // guarded by mu; last committed entry
	scheduled scheduledAttempts // guarded by mu
	changed   chan struct{}     // guarded by mu; closed and replaced after each commit
}

// New returns a state machine backed by db. The state machine calls fatal if it
// can't continue, for example because a row is corrupt or an entry has an
// unknown kind.
func New(db *state.DB, fatal func(error), log hclog.Logger) *FSM {
	f := &FSM{db: db, fatal: fatal, log: log, scanStarts: tables.ScanStarts{}, changed: make(chan struct{})}
	f.retried = make(chan mail.QueueKey, maxRetried)
	v := f.View()
	defer v.Close()
	f.applied = v.Applied()
	f.settings.Store(v.Settings())
	f.coverage = coverage.New(f.applied.Index == 0 /* isStateEmpty */)
	return f
}

// Coverage returns the Safety Net statistics. Unless the state was empty when
// New was called, they're incomplete until Sums.Rebuild has run.
func (f *FSM) Coverage() *coverage.Sums { return f.coverage }

// View opens a read-only, point-in-time view of the state. The caller must close it.
func (f *FSM) View() *tables.View {
	// A concurrent commit may change the settings. The cached ones only match
	// the view if the pointer is the same before and after opening it.
	s := f.settings.Load()
	v := f.db.View()
	if s != f.settings.Load() {
		s = nil
	}
	return &tables.View{Tables: tables.Tables{Reader: v, Fatal: f.fatal, CachedSettings: s}, V: v}
}

// scheduledAttempts tracks the earliest delivery attempt scheduled in each of
// one member's lanes since the last call to TakeScheduled.
type scheduledAttempts struct {
	primary  mail.MemberID
	earliest map[tables.Lane]mail.Time // nil if unknown, which forces a rescan
}

// TakeScheduled returns the lanes in which the given primary server has had
// delivery attempts scheduled since the previous call, with the earliest
// attempt time for each. This saves the member from rescanning all its queues
// after every change. A nil result means that it has to rescan anyway, as on
// the first call or after a snapshot is installed.
//
// TakeScheduled supports only one caller. That caller must open its view after
// the call, so that the view includes every attempt returned.
func (f *FSM) TakeScheduled(primary mail.MemberID) map[tables.Lane]mail.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	scheduled := f.scheduled.earliest
	f.scheduled = scheduledAttempts{primary: primary, earliest: map[tables.Lane]mail.Time{}}
	return scheduled
}

// recordScheduled records newly written delivery queue keys for TakeScheduled.
func (f *FSM) recordScheduled(keys []tables.Key) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, k := range keys {
		primary, lane, at := tables.SplitDueKey(k)
		if f.scheduled.earliest == nil || primary != f.scheduled.primary {
			continue
		}
		if earliest, ok := f.scheduled.earliest[lane]; !ok || at < earliest {
			f.scheduled.earliest[lane] = at
		}
	}
}

// maxRetried is how many queues can wait to be received from Retried.
const maxRetried = 1000

// Retried returns a channel with the queues in which an administrator has asked
// for a retry. It drops those that don't fit, so they're only hints.
func (f *FSM) Retried() <-chan mail.QueueKey { return f.retried }

// DirectoryChanges returns a counter that increases when domains, mailboxes or
// groups change, meaning that queued mail may need to be rerouted.
func (f *FSM) DirectoryChanges() int64 { return f.directoryChanges.Load() }

// LastControlIndex returns the index of the last entry that may have called off
// a scheduled delivery, for example by suspending a queue. That's any entry
// outside ordinary mail flow. It may not be visible in a View yet.
func (f *FSM) LastControlIndex() uint64 { return f.lastControlIndex.Load() }

// isMailFlow reports whether kind is one of the frequent commands that move
// messages through their life cycle without an administrator's involvement.
func isMailFlow(kind command.Kind) bool {
	switch kind {
	case command.KindAccept, command.KindReport, command.KindDiscard, command.KindExpand,
		command.KindExpire, command.KindAdvance, command.KindTick:
		return true
	}
	return false
}

// Settings returns the current settings, usually from a cache. The caller must
// not modify them.
func (f *FSM) Settings() *tables.Settings {
	if s := f.settings.Load(); s != nil {
		return s
	}
	v := f.View()
	defer v.Close()
	return v.Settings()
}

// Applied returns the log index and timestamp of the last applied entry.
func (f *FSM) Applied() (uint64, mail.Time) {
	at := f.position()
	return at.Index, at.Time
}

func (f *FSM) position() tables.Applied {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.applied
}

// Changed returns a channel that will be closed when more entries have been applied.
func (f *FSM) Changed() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

// Apply implements raft.FSM.
func (f *FSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It commits the entries atomically
// with the new log position, so a crash keeps or loses them together.
//
// We commit the batch so far when we reach a Mark, so that the hash covers the
// state at exactly that entry.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	results := make([]any, len(logs))
	t := f.begin()
	for i, l := range logs {
		if l.Index <= t.At.Index {
			continue // already applied; Raft is replaying it after a restart, so nobody awaits its result
		}

		t.At.Index, t.At.Term = l.Index, l.Term
		kind := command.KindOf(l)
		if !isRoutine(kind) {
			f.lastWorkIndex.Store(l.Index)
		}
		if !isMailFlow(kind) {
			f.lastControlIndex.Store(l.Index)
		}

		res := applyLog(t, l)
		res.Index = l.Index
		results[i] = f.encodeResult(res)
		if kind == command.KindMark {
			f.commit(t)
			_, timestamp, _, _ := command.ParseHeader(l.Data) // KindOf already validated the header
			f.startHash(l.Index, timestamp)
			t = f.begin()
		}
	}
	f.commit(t)
	return results
}

func (f *FSM) encodeResult(res command.Result) []byte {
	b, err := tables.Enc.Marshal(res)
	if err != nil {
		f.fatal(fmt.Errorf("encode result of entry %d: %w", res.Index, err))
	}
	return b
}

// begin starts a transaction. Its At field starts at the last committed entry.
// ApplyBatch advances the index and term, and applyLog advances the time.
func (f *FSM) begin() *tables.Tx {
	b := f.db.NewBatch()
	return &tables.Tx{
		Tables: tables.Tables{
			Reader:         b,
			Fatal:          f.fatal,
			CachedSettings: f.settings.Load(),
			EditedRequests: map[uint64]*tables.RequestEdit{},
		},
		Batch:      b,
		Log:        f.log,
		ScanStarts: f.scanStarts,
		At:         f.position(),
	}
}

// commit makes t's changes visible, updates the in-memory state derived from
// the rows, and wakes anyone waiting on Changed. The changes aren't guaranteed
// to be durable until the next Sync.
func (f *FSM) commit(t *tables.Tx) {
	// Don't report freed content until the commit is visible.
	defer f.freed.Add(t.FreedContents)
	t.Put(tables.AppliedKey, t.At)
	// t.Settings returns a new pointer if t wrote any of the cached rows. In
	// that case, empty the cache until we return, so that a view can't pair new
	// rows with old settings. Readers load the settings from the rows in the
	// meantime.
	if s := t.Settings(); s != f.settings.Load() {
		f.settings.Store(nil)
		defer f.settings.Store(s)
	}
	t.Batch.Commit()
	f.coverage.Update(t.At.Index, t.SafetyNetChanges)
	if t.DirectoryChanged {
		f.directoryChanges.Add(1)
	}
	if t.ScanStarts == nil { // t wrote a key dated in the past, which scans would skip if we kept f.scanStarts
		clear(f.scanStarts)
	}
	for _, queue := range t.Retried {
		select {
		case f.retried <- queue:
		default:
		}
	}
	f.recordScheduled(t.Scheduled) // after the commit, but before setPosition wakes TakeScheduled's caller
	f.setPosition(t.At)
}

func (f *FSM) setPosition(at tables.Applied) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied = at
	close(f.changed)
	f.changed = make(chan struct{})
}

// Sync flushes everything applied so far to stable storage.
func (f *FSM) Sync() { f.db.Sync() }

// FreedCount returns the number of stored message contents that have lost their last
// reference since the process started. When it changes, the content store may
// have something to delete.
func (f *FSM) FreedCount() int64 { return f.freed.Load() }

// localPrefix is the key prefix for rows that aren't replicated.
const localPrefix = "l"

// LocalRow returns the named local row and whether it exists.
func (f *FSM) LocalRow(name string) ([]byte, bool) {
	v := f.View()
	defer v.Close()
	return v.Get([]byte(localPrefix + name))
}

// SetLocalRow writes the named local row. Like any other row, it isn't
// guaranteed to be durable until the next Sync.
func (f *FSM) SetLocalRow(name string, value []byte) {
	b := f.db.NewBatch()
	b.Set([]byte(localPrefix+name), value)
	b.Commit()
}

// Close cancels any running hash computations, and waits for them and for
// outgoing snapshots to finish. The underlying database can be closed once it
// returns.
func (f *FSM) Close() {
	f.StopHashing()
	f.hashes.wg.Wait()
	f.streamWriters.Wait()
}
