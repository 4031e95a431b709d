package fsm

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"mailraft/fsm/tables"

	"github.com/hashicorp/raft"
)

// Snapshots implements raft.SnapshotStore. Raft needs snapshots to truncate its
// log and to catch up members that are far behind.
//
// Our state is already on disk, so rather than copy it, we use the live state
// as the snapshot. Raft uses the store in three ways:
//
//   - To take a local snapshot, it calls Create and then Persist, which just
//     syncs the state. The new snapshot's ID is never listed or opened.
//   - To send a snapshot, it calls List and Open, which streams the state as it
//     is now from a single view.
//   - To receive one, it calls Create, writes to the sink and closes it. It
//     then calls Open and passes the result to FSM.Restore.
type Snapshots struct {
	fsm *FSM
	dir string // holds received snapshots until they're installed

	openStreams atomic.Int32 // streams of the live state being sent; see Persist
	created     atomic.Int64 // sinks created so far, for unique IDs
	received    sync.Map     // ID to *raft.SnapshotMeta, for received snapshots not yet opened
}

// NewSnapshots returns a snapshot store for f that keeps incoming snapshots in
// dir. It deletes anything already in dir.
func NewSnapshots(f *FSM, dir string) (*Snapshots, error) {
	if err := os.RemoveAll(dir); err != nil {
		return nil, fmt.Errorf("clear snapshot directory: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create snapshot directory: %w", err)
	}
	return &Snapshots{fsm: f, dir: dir}, nil
}

// liveID is the snapshot ID of the live state.
const liveID = "live"

// List returns the live state as the only snapshot, or nothing if the state is empty.
func (s *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	v := s.fsm.View()
	defer v.Close()
	if m := snapshotMeta(v); m != nil {
		return []*raft.SnapshotMeta{m}, nil
	}
	return nil, nil
}

// snapshotMeta returns the snapshot metadata for v, or nil if the state is empty.
func snapshotMeta(v *tables.View) *raft.SnapshotMeta {
	a := v.Applied()
	b, ok := v.Boundary()
	if !ok || a.Index == 0 || b.Config == nil {
		return nil
	}
	return &raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		ID:                 liveID,
		Index:              a.Index,
		Term:               a.Term,
		Configuration:      raft.DecodeConfiguration(b.Config),
		ConfigurationIndex: b.ConfigIndex,
	}
}

// Snapshot implements raft.FSM. It doesn't copy anything; see Snapshots.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return liveSnapshot{}, nil }

// liveSnapshot implements raft.FSMSnapshot for the live state.
type liveSnapshot struct{}

// Persist makes the state durable. If it succeeds, Raft truncates the log up to
// the snapshot's index, so Persist fails while those entries are still needed,
// and Raft retries later. There are two such cases:
//
//   - The state hasn't reached that index. This can happen because Raft also
//     counts its internal entries, which aren't applied here.
//   - The state is being sent to another member, which will need the entries
//     that follow it.
func (liveSnapshot) Persist(sink raft.SnapshotSink) error {
	if k, ok := sink.(*snapshotSink); ok {
		k.isLocal = true
		if at, _ := k.store.fsm.Applied(); at < k.meta.Index {
			return fmt.Errorf("state is at entry %d and has not reached entry %d yet", at, k.meta.Index)
		}
		if n := k.store.openStreams.Load(); n > 0 {
			return fmt.Errorf("the state is being sent to %d members", n)
		}
	}
	return sink.Close()
}

func (liveSnapshot) Release() {}

// Create returns a sink for a new snapshot. We can't tell yet whether it's
// local or from the leader, so its ID says "received" either way.
func (s *Snapshots) Create(_ raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64,
	_ raft.Transport) (raft.SnapshotSink, error) {
	meta := raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		ID:                 fmt.Sprintf("received-%d", s.created.Add(1)),
		Index:              index,
		Term:               term,
		Configuration:      c,
		ConfigurationIndex: configIndex,
	}
	return &snapshotSink{store: s, meta: meta}, nil
}

// snapshotSink implements raft.SnapshotSink. It writes nothing for a local
// snapshot, and spools a snapshot from the leader to a file.
type snapshotSink struct {
	store   *Snapshots
	meta    raft.SnapshotMeta
	isLocal bool     // set by Persist: this is a snapshot of our own state, not one from the leader
	spool   *os.File // spool file; nil until the first Write
}

func (k *snapshotSink) ID() string { return k.meta.ID }

func (k *snapshotSink) Write(p []byte) (int, error) {
	if k.spool == nil {
		f, err := os.OpenFile(filepath.Join(k.store.dir, k.meta.ID), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return 0, fmt.Errorf("receive snapshot: %w", err)
		}
		k.spool = f
	}
	n, err := k.spool.Write(p)
	k.meta.Size += int64(n)
	return n, err
}

// Close makes the snapshot durable, since Raft may truncate the log immediately
// afterward. For a local snapshot it's called twice, by Persist and then by
// Raft.
func (k *snapshotSink) Close() error {
	if k.isLocal {
		k.store.fsm.Sync()
		return nil
	}
	if k.spool == nil {
		return errors.New("receive snapshot: no data")
	}
	if err := errors.Join(k.spool.Sync(), k.spool.Close()); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	k.store.received.Store(k.meta.ID, &k.meta)
	return nil
}

func (k *snapshotSink) Cancel() error {
	if k.spool == nil {
		return nil
	}
	return errors.Join(k.spool.Close(), os.Remove(k.spool.Name()))
}

// Open returns a stream of the live state or of a received snapshot. A received
// snapshot can be opened just once.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if id == liveID {
		return s.openLive()
	}
	m, ok := s.received.LoadAndDelete(id)
	if !ok {
		return nil, nil, fmt.Errorf("open snapshot %s: %w", id, os.ErrNotExist)
	}
	f, err := os.Open(filepath.Join(s.dir, id))
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshot %s: %w", id, err)
	}
	return m.(*raft.SnapshotMeta), receivedFile{File: f}, nil
}

func (s *Snapshots) openLive() (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.openStreams.Add(1) // before opening the view, so the entries that follow it aren't truncated
	v := s.fsm.View()
	release := func() {
		v.Close()
		s.openStreams.Add(-1)
	}
	m := snapshotMeta(v)
	if m == nil {
		release()
		return nil, nil, fmt.Errorf("open snapshot: the state is empty: %w", os.ErrNotExist)
	}
	m.Size = streamSize(v.Tables) // Raft needs the exact size up front
	r, w := io.Pipe()
	// The view stays open until the reader has read or closed the stream.
	// FSM.Close waits for that.
	s.fsm.streamWriters.Go(func() {
		defer release()
		_ = w.CloseWithError(writeStream(w, v.Tables))
	})
	return m, r, nil
}

// receivedFile is a received snapshot's spool file. Closing it deletes it.
type receivedFile struct{ *os.File }

func (r receivedFile) Close() error { return errors.Join(r.File.Close(), os.Remove(r.Name())) }
