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

// Snapshots is Raft's snapshot store. Raft needs snapshots to shorten its log, and to update a member that
// is far behind. The state is on disk already, so a copy would only cost space and time. Instead the live
// state is the snapshot: taking one only makes the state durable, and sending one streams it from a view.
// Index, configuration and rows are all from that view.
//
// It implements raft.SnapshotStore.
type Snapshots struct {
	f   *FSM
	dir string // for received snapshots that are not installed yet

	streams  atomic.Int32 // streams of the live state that are being read
	created  atomic.Int64 // sinks so far
	received sync.Map     // by ID: the *raft.SnapshotMeta of each received snapshot, until it is opened
}

// NewSnapshots returns the snapshot store of f. The directory dir is for snapshots
// that are being received. Everything in it is deleted first.
func NewSnapshots(f *FSM, dir string) (*Snapshots, error) {
	if err := os.RemoveAll(dir); err != nil {
		return nil, fmt.Errorf("clear snapshot directory: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create snapshot directory: %w", err)
	}
	return &Snapshots{f: f, dir: dir}, nil
}

// liveID is the snapshot ID of the live state.
const liveID = "live"

// List returns the live state as the only snapshot, or none if the state is empty.
func (s *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	v := s.f.View()
	defer v.Close()
	if m := snapshotMeta(v); m != nil {
		return []*raft.SnapshotMeta{m}, nil
	}
	return nil, nil
}

// snapshotMeta describes a view as a snapshot. It returns nil if the state is empty.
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

// Snapshot implements raft.FSM. It copies nothing; see Snapshots.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return liveSnapshot{}, nil }

// liveSnapshot is the live state as a snapshot.
type liveSnapshot struct{}

// Persist makes the state durable. Raft then deletes the log up to the index of the
// snapshot, so Persist returns an error while that part of the log is still needed.
// Raft tries again later.
//
// The log is needed if the state ends before that index. This is possible because
// Raft also counts its own entries, which are not applied here. It is also needed
// while the state is being sent to another member, which will ask for the log that
// follows.
func (liveSnapshot) Persist(sink raft.SnapshotSink) error {
	if k, ok := sink.(*liveSink); ok {
		k.live = true
		if at, _ := k.s.f.Applied(); at < k.meta.Index {
			return fmt.Errorf("state is at entry %d and has not reached entry %d yet", at, k.meta.Index)
		}
		if n := k.s.streams.Load(); n > 0 {
			return fmt.Errorf("the state is being sent to %d members", n)
		}
	}
	return sink.Close()
}

func (liveSnapshot) Release() {}

// Create returns a sink for a new snapshot. Raft then calls Persist to take a local
// one, or writes one that it receives from the leader.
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
	return &liveSink{s: s, meta: meta}, nil
}

// liveSink takes a local snapshot, or receives one from the leader into a file.
type liveSink struct {
	s    *Snapshots
	meta raft.SnapshotMeta
	live bool     // set by Persist: this is a local snapshot
	f    *os.File // of a received snapshot; nil before the first Write
}

func (k *liveSink) ID() string { return k.meta.ID }

func (k *liveSink) Write(p []byte) (int, error) {
	if k.f == nil {
		f, err := os.OpenFile(filepath.Join(k.s.dir, k.meta.ID), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return 0, fmt.Errorf("receive snapshot: %w", err)
		}
		k.f = f
	}
	n, err := k.f.Write(p)
	k.meta.Size += int64(n)
	return n, err
}

// Close makes the snapshot durable, because Raft may delete the log up to it right
// afterwards.
func (k *liveSink) Close() error {
	if k.live {
		k.s.f.Sync()
		return nil
	}
	if k.f == nil {
		return errors.New("receive snapshot: no data")
	}
	if err := errors.Join(k.f.Sync(), k.f.Close()); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	k.s.received.Store(k.meta.ID, &k.meta)
	return nil
}

func (k *liveSink) Cancel() error {
	if k.f == nil {
		return nil
	}
	return errors.Join(k.f.Close(), os.Remove(k.f.Name()))
}

// Open returns a stream of the live state, or a received snapshot. The latter can be opened only once, because
// it is only read to install it.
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
	s.streams.Add(1) // before the view is opened, so that the log after it is kept
	v := s.f.View()
	end := func() {
		v.Close()
		s.streams.Add(-1)
	}
	m := snapshotMeta(v)
	if m == nil {
		end()
		return nil, nil, fmt.Errorf("open snapshot: the state is empty: %w", os.ErrNotExist)
	}
	m.Size = streamSize(v.Tables) // Raft needs the exact size first
	r, w := io.Pipe()
	s.f.streams.Go(func() {
		defer end()
		_ = w.CloseWithError(writeStream(w, v.Tables))
	})
	return m, r, nil
}

// receivedFile is a received snapshot. It is deleted after it was read, because it
// is only read to install it.
type receivedFile struct{ *os.File }

func (r receivedFile) Close() error { return errors.Join(r.File.Close(), os.Remove(r.Name())) }
