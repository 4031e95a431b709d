package fsm

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"

	"mailraft/fsm/command"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

func snapshots(m *machine) *Snapshots {
	m.t.Helper()
	s, err := NewSnapshots(m.f, m.t.TempDir())
	if err != nil {
		m.t.Fatal(err)
	}
	return s
}

// take takes a snapshot up to index, the way Raft does.
func take(m *machine, s *Snapshots, index uint64) error {
	m.t.Helper()
	snap, err := m.f.Snapshot()
	if err != nil {
		m.t.Fatal(err)
	}
	sink, err := s.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		m.t.Fatal(err)
	}
	if err := snap.Persist(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// Raft truncates the log right after a snapshot, so the state must be durable
// up to that index even if all unsynced data is lost.
func TestSnapshotIsDurable(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := snapshots(m)
	for i := range byte(20) {
		m.must(command.KindAccept, command.Accept{Submission: m.submission(i+1, m1, m1, m2)})
		index, _ := m.f.Applied()
		if err := take(m, s, index); err != nil {
			t.Fatal(err)
		}
		crashed := &machine{t: t, now: begin}
		crashed.open(m.fs.CrashClone(vfs.CrashCloneCfg{}))
		if at, _ := crashed.f.Applied(); at < index {
			t.Fatalf("took a snapshot up to %d, but after a crash the state ends at %d", index, at)
		}
		crashed.close()
	}
}

// Raft counts its own internal entries as applied, but they never reach the
// state. If a snapshot allowed them to be truncated from the log, the next
// startup would fail.
func TestSnapshotEndsWhereTheStateEnds(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	index, _ := m.f.Applied()
	if err := take(m, snapshots(m), index+1); err == nil {
		t.Fatal("a snapshot beyond the end of the state succeeded")
	}
}

// While a snapshot is being sent, the log entries that follow it must be kept.
func TestLogIsKeptWhileSnapshotIsSent(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := snapshots(m)
	index, _ := m.f.Applied()
	_, r, err := s.Open(liveID)
	if err != nil {
		t.Fatal(err)
	}
	if err := take(m, s, index); err == nil {
		t.Fatal("a snapshot succeeded while the state was being sent, which would truncate the log")
	}
	if err := r.Close(); err != nil { // truncated
		t.Fatal(err)
	}
	m.f.streamWriters.Wait()
	if err := take(m, s, index); err != nil {
		t.Fatal(err)
	}
}

func TestOlderSnapshotIsRejected(t *testing.T) {
	old, m := newMachine(t), newMachine(t)
	old.boundary()
	m.boundary()
	m.must(command.KindAccept, command.Accept{Submission: m.submission(1, m1, m1, m2)})
	_, r, err := snapshots(old).Open(liveID)
	if err != nil {
		t.Fatal(err)
	}
	before := m.hash()
	if err := m.f.Restore(r); !errors.Is(err, ErrStaleSnapshot) {
		t.Fatalf("got %v, want %v", err, ErrStaleSnapshot)
	}
	if m.hash() != before || m.f.Installing() {
		t.Error("a rejected snapshot changed the state")
	}
}

// If the process stops while installing a snapshot, it must detect that when it
// restarts.
func TestInterruptedInstallIsDetected(t *testing.T) {
	from, to := newMachine(t), newMachine(t)
	from.boundary()
	var crashed *vfs.MemFS
	to.f.OnInstall(func(index, term uint64) error {
		if at, _ := to.f.Applied(); at != index || term != 1 {
			t.Errorf("OnInstall was called with the wrong position: state at %d, term %d", index, term)
		}
		crashed = to.fs.CrashClone(vfs.CrashCloneCfg{})
		return nil
	})
	from.install(to)
	if to.f.Installing() {
		t.Error("the installation is still marked as unfinished")
	}
	again := &machine{t: t, now: begin}
	again.open(crashed)
	defer again.close()
	if !again.f.Installing() || again.hash() != from.hash() {
		t.Error("after the crash, the installation isn't marked as unfinished or the state differs")
	}
}

// The file holding a received snapshot is removed once it's installed or the
// transfer fails.
func TestReceivedSnapshotLeavesNoFile(t *testing.T) {
	from, to := newMachine(t), newMachine(t)
	from.boundary()
	s := snapshots(to)
	meta, r, err := snapshots(from).Open(liveID)
	if err != nil {
		t.Fatal(err)
	}
	whole, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	for _, cut := range []int{len(whole) / 2, len(whole)} {
		sink, err := s.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(sink, bytes.NewReader(whole[:cut])); err != nil {
			t.Fatal(err)
		}
		if cut < len(whole) {
			if err := sink.Cancel(); err != nil {
				t.Fatal(err)
			}
		} else if err := sink.Close(); err != nil {
			t.Fatal(err)
		} else if _, r, err := s.Open(sink.ID()); err != nil {
			t.Fatal(err)
		} else if err := to.f.Restore(r); err != nil {
			t.Fatal(err)
		}
		if files, err := os.ReadDir(s.dir); err != nil || len(files) > 0 {
			t.Errorf("files were left behind: %v, %v", files, err)
		}
	}
	if to.hash() != from.hash() {
		t.Error("the installed state differs from the sender's")
	}
}
