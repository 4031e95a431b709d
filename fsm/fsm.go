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

// FSM is the replicated state of one member. Raft hands it the committed log entries, and it applies them
// to the rows on disk. The rest of the member reads the rows through View, and waits for news with
// Changed.
//
// FSM implements raft.BatchingFSM. The result of each entry is an encoded command.Answer.
type FSM struct {
	db     *state.DB
	fatal  func(error)
	log    hclog.Logger
	hashes hashes

	coverage *coverage.Sums // how much delivered mail is kept for each database

	install func(index, term uint64) error // set by OnInstall
	streams sync.WaitGroup                 // snapshots that are being sent to other members

	// settings are those of the committed state, or nil while they are changing.
	settings atomic.Pointer[tables.Settings]
	freed    atomic.Int64  // returned by Freed
	routes   atomic.Int64  // returned by DirectoryChanges
	lastWork atomic.Uint64 // returned by LastWork

	starts tables.Starts // cache of the transactions: up to when the time indexes are empty

	mu      sync.Mutex
	applied tables.Applied // guarded by mu; position of the committed state
	due     dueNews        // guarded by mu
	changed chan struct{}  // guarded by mu; closed and replaced after each batch
}

// New returns the state machine for the state in db. It calls fatal when it cannot
// continue, for example because a row is damaged or an entry has an unknown kind.
func New(db *state.DB, fatal func(error), log hclog.Logger) *FSM {
	f := &FSM{db: db, fatal: fatal, log: log, starts: tables.Starts{}, changed: make(chan struct{})}
	v := f.View()
	defer v.Close()
	f.applied = v.Applied()
	f.settings.Store(v.Settings())
	f.coverage = coverage.New(f.applied.Index == 0)
	return f
}

// Coverage returns statistics of the Safety Net. Unless the state was empty when New was called, they are incomplete
// until Sums.Count has run.
func (f *FSM) Coverage() *coverage.Sums { return f.coverage }

// View opens a view of the present state. The caller must close it.
func (f *FSM) View() *tables.View {
	// A commit may change the settings at any moment. The cached settings belong to the view only if they are
	// the same before and after it is opened.
	s := f.settings.Load()
	v := f.db.View()
	if s != f.settings.Load() {
		s = nil
	}
	return &tables.View{Tables: tables.Tables{Reader: v, Fatal: f.fatal, CachedSettings: s}, V: v}
}

// dueNews has, for each destination of one member, the earliest attempt that was scheduled since the last TakeScheduled.
type dueNews struct {
	primary mail.MemberID
	first   map[mail.QueueKey]mail.Time // nil: unknown
}

// TakeScheduled spares a member from reading all its delivery queues after each change. It returns the destinations for
// which attempts were scheduled since the last call, each with the earliest time. It returns nil if they are unknown, as
// in the first call and after a snapshot. It serves one caller, which must open its view afterwards.
func (f *FSM) TakeScheduled(primary mail.MemberID) map[mail.QueueKey]mail.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	news := f.due.first
	f.due = dueNews{primary: primary, first: map[mail.QueueKey]mail.Time{}}
	return news
}

// noteScheduled records new keys of the delivery queues for TakeScheduled.
func (f *FSM) noteScheduled(keys []tables.Key) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, k := range keys {
		primary, queue, at := tables.SplitDueKey(k)
		if f.due.first == nil || primary != f.due.primary {
			continue
		}
		if earliest, ok := f.due.first[queue]; !ok || at < earliest {
			f.due.first[queue] = at
		}
	}
}

// DirectoryChanges returns a number that changes after domains, mailboxes or groups have
// changed, so that queued mail may have another destination.
func (f *FSM) DirectoryChanges() int64 { return f.routes.Load() }

// Settings returns the present settings. Usually this does not open a view.
func (f *FSM) Settings() *tables.Settings {
	if s := f.settings.Load(); s != nil {
		return s
	}
	v := f.View()
	defer v.Close()
	return v.Settings()
}

// Applied returns the log index and the time of the last applied entry.
func (f *FSM) Applied() (uint64, mail.Time) {
	at := f.position()
	return at.Index, at.Time
}

func (f *FSM) position() tables.Applied {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.applied
}

// Changed returns a channel that is closed when more entries are applied.
func (f *FSM) Changed() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

// Apply implements raft.FSM.
func (f *FSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. All entries and the new position become
// visible in one commit, and a crash keeps or loses them together. The exception is the command Mark, which asks all
// members for a hash of their state. It ends the commit, so that the hash is that of the state at exactly that entry.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	answers := make([]any, len(logs))
	t := f.begin()
	for i, l := range logs {
		if l.Index <= t.At.Index {
			continue // after a restart Raft applies entries again that the state includes already
		}
		t.At.Index, t.At.Term = l.Index, l.Term
		kind := command.KindOf(l)
		if !isRoutine(kind) {
			f.lastWork.Store(l.Index)
		}
		a := applyLog(t, l)
		a.Index = l.Index
		answers[i] = f.encodeAnswer(a)
		if kind == command.KindMark {
			f.commit(t)
			_, at, _, _ := command.Header(l.Data) // KindOf has checked the header
			f.startHash(l.Index, at)
			t = f.begin()
		}
	}
	f.commit(t)
	return answers
}

func (f *FSM) encodeAnswer(a command.Answer) []byte {
	b, err := tables.Enc.Marshal(a)
	if err != nil {
		f.fatal(fmt.Errorf("encode result of entry %d: %w", a.Index, err))
	}
	return b
}

// begin starts a transaction on the committed state.
func (f *FSM) begin() *tables.Tx {
	b := f.db.NewBatch()
	return &tables.Tx{
		Tables: tables.Tables{Reader: b, Fatal: f.fatal, CachedSettings: f.settings.Load(), Edited: map[uint64]*tables.RequestEdit{}},
		Batch:  b,
		Log:    f.log,
		Starts: f.starts,
		At:     f.position(),
	}
}

// commit makes the changes of a transaction visible, and then updates what the state
// machine remembers about the state.
func (f *FSM) commit(t *tables.Tx) {
	defer f.freed.Add(t.Freed)
	t.Put(tables.AppliedKey, t.At)
	if s := t.Settings(); s != f.settings.Load() {
		f.settings.Store(nil) // so that no view combines new rows with old settings
		defer f.settings.Store(s)
	}
	t.Batch.Commit()
	f.coverage.Follow(t.At.Index, t.Held)
	if t.DirectoryChanged {
		f.routes.Add(1)
	}
	if t.Starts == nil { // the transaction has written a key with a past time
		clear(f.starts)
	}
	f.noteScheduled(t.Scheduled) // after the commit, but before Changed wakes the readers
	f.setPosition(t.At)
}

// setPosition records the position of the committed state, and wakes the goroutines that wait for Changed.
func (f *FSM) setPosition(at tables.Applied) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied = at
	close(f.changed)
	f.changed = make(chan struct{})
}

// Sync makes everything that was applied durable.
func (f *FSM) Sync() { f.db.Sync() }

// Freed returns how many contents have lost their last message since the process started. If the number has changed,
// the content store may have something to delete.
func (f *FSM) Freed() int64 { return f.freed.Load() }

// ownPrefix begins the keys of the rows that are local to this member.
const ownPrefix = "l"

// Own returns one of this member's own rows, such as the progress of its repair work. Own rows are not
// replicated, and are kept when a snapshot is installed.
func (f *FSM) Own(name string) ([]byte, bool) {
	v := f.View()
	defer v.Close()
	return v.Get([]byte(ownPrefix + name))
}

// SetOwn writes one of this member's own rows. Like every row it is durable after
// the next Sync.
func (f *FSM) SetOwn(name string, value []byte) {
	b := f.db.NewBatch()
	b.Set([]byte(ownPrefix+name), value)
	b.Commit()
}

// Close ends the computation of hashes, and waits until no snapshot is being sent. After
// that the state can be closed.
func (f *FSM) Close() {
	f.StopHashing()
	f.hashes.wg.Wait()
	f.streams.Wait()
}
