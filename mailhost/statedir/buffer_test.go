package statedir

import (
	"errors"
	"syscall"
	"testing"
)

type fullDisk struct{ Dir }

func (fullDisk) Write(string, []byte) error { return syscall.ENOSPC }

func TestBufferKeepsStateInMemoryWhileTheDiskIsFull(t *testing.T) {
	dir := Dir(t.TempDir())
	b := &Buffer{Disk: fullDisk{dir}, Durable: []string{"durable"}}
	if err := errors.Join(Store(dir, "state", 1), Store(dir, "durable", 1), Store(b, "state", 2)); err != nil {
		t.Fatal(err)
	}

	if inMemory, onDisk := Load[int](b, "state"), Load[int](dir, "state"); inMemory != 2 || onDisk != 0 {
		t.Errorf("got %d in memory and %d on disk, want 2 and no stale value", inMemory, onDisk)
	}
	if Store(b, "durable", 2) == nil || Load[int](dir, "durable") != 1 {
		t.Error("a durable file was buffered")
	}

	b.Disk = dir
	if err := b.Flush(); err != nil || Load[int](dir, "state") != 2 {
		t.Errorf("Flush didn't save the state once space was available: %v", err)
	}
}
