package fsm

import (
	"testing"

	"mailraft/fsm/command"
)

// awaitMark applies a Mark and waits for its hash computation to end.
func (m *machine) awaitMark() *StateHash {
	hash := m.f.HashAt(m.must(command.KindMark, command.Mark{}).Index)
	<-hash.Done
	return hash
}

func TestLatestHashesSurviveARestart(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	var last *StateHash
	for range maxStoredHashes + 1 {
		last = m.awaitMark()
	}

	m.f.Sync()
	m.close()
	m.open(m.fs)

	stored := m.f.StoredHashes()
	if len(stored) != maxStoredHashes {
		t.Fatalf("%d hashes are stored, want %d", len(stored), maxStoredHashes)
	}
	if stored[0] != last.MarkHash {
		t.Errorf("the first hash is %v, want the newest, %v", stored[0], last.MarkHash)
	}
}

func TestSnapshotInvalidatesOldHashes(t *testing.T) {
	from, to := newMachine(t), newMachine(t)
	from.boundary()
	old := to.awaitMark()

	from.install(to)
	to.f.storeHash(old.MarkHash) // like a computation that finishes after the install

	if stored := to.f.StoredHashes(); len(stored) > 0 {
		t.Errorf("the hashes of the old state are still reported: %v", stored)
	}
}

func TestStoppedHashIsNotStored(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.f.StopHashing()

	if m.awaitMark().IsComplete {
		t.Error("a canceled hash is marked as complete")
	}
	if stored := m.f.readHashes(); len(stored) > 0 {
		t.Errorf("got stored hashes %v, want none", stored)
	}
}

func TestOldHashesAreNotReportedAfterHashingHasStopped(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.awaitMark()

	m.f.StopHashing()

	if stored := m.f.StoredHashes(); len(stored) > 0 {
		t.Errorf("an old hash is reported: %v", stored)
	}
}
