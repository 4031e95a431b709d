package cluster

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// slowLog blocks each write until the test sends its result.
type slowLog struct {
	*raft.InmemStore
	write chan error
}

func (s *slowLog) StoreLogs(logs []*raft.Log) error {
	if err := <-s.write; err != nil {
		return err
	}
	return s.InmemStore.StoreLogs(logs)
}

func commands(from, to uint64) []*raft.Log {
	var logs []*raft.Log
	for i := from; i <= to; i++ {
		logs = append(logs, &raft.Log{Index: i, Term: 3, Type: raft.LogCommand, Data: []byte{byte(i)}})
	}
	return logs
}

// withAsyncLog runs test with a leader's log, backed by a slow disk that holds
// entries 1 to 5.
func withAsyncLog(t *testing.T, test func(t *testing.T, a *asyncLog, disk *slowLog)) {
	synctest.Test(t, func(t *testing.T) {
		disk := &slowLog{raft.NewInmemStore(), make(chan error)}
		if err := disk.InmemStore.StoreLogs(commands(1, 5)); err != nil {
			t.Fatal(err)
		}
		a := newAsyncLog(disk, disk.InmemStore, func() bool { return true }, nil)
		go a.writeQueue()
		defer a.stop()
		test(t, a, disk)
	})
}

// Raft can read an entry in order to replicate it, but the entry doesn't count
// as committed until it's on disk.
func TestUnwrittenEntryCanBeReadButIsNotCommitted(t *testing.T) {
	withAsyncLog(t, func(t *testing.T, a *asyncLog, disk *slowLog) {
		if err := a.StoreLogs(commands(6, 8)); err != nil {
			t.Fatal(err)
		}
		var l raft.Log
		if err := a.GetLog(7, &l); err != nil || l.Data[0] != 7 {
			t.Errorf("entry 7: %v, %v", l, err)
		}
		if last, _ := a.LastIndex(); last != 8 {
			t.Errorf("the last index is %d, want 8", last)
		}
		for index, want := range map[uint64]uint64{4: 4, 5: 5, 6: 5, 8: 5} {
			if got := a.limitToWritten(index); got != want {
				t.Errorf("limitToWritten(%d) is %d, want %d", index, got, want)
			}
		}
		disk.write <- nil
		synctest.Wait()
		if got := a.limitToWritten(8); got != 8 {
			t.Errorf("limitToWritten(8) = %d after the write, want 8", got)
		}
	})
}

// These operations are only safe once all queued entries are on disk.
func TestOperationWaitsForQueuedEntries(t *testing.T) {
	applied := &countingMachine{}
	for name, do := range map[string]func(a *asyncLog) error{
		"apply":         func(a *asyncLog) error { durableMachine{applied, a}.ApplyBatch(commands(6, 6)); return nil },
		"term":          func(a *asyncLog) error { return a.SetUint64([]byte("CurrentTerm"), 4) },
		"vote":          func(a *asyncLog) error { return a.Set([]byte("LastVoteCand"), []byte("m2")) },
		"removal":       func(a *asyncLog) error { return a.DeleteRange(6, 6) },
		"configuration": func(a *asyncLog) error { return a.StoreLog(&raft.Log{Index: 7, Type: raft.LogConfiguration}) },
	} {
		t.Run(name, func(t *testing.T) {
			withAsyncLog(t, func(t *testing.T, a *asyncLog, disk *slowLog) {
				if err := a.StoreLogs(commands(6, 6)); err != nil {
					t.Fatal(err)
				}
				done := make(chan error, 1)
				go func() { done <- do(a) }()
				synctest.Wait()
				if len(done) > 0 {
					t.Error("the call returned without waiting for the disk")
				}
				disk.write <- nil
				if name == "configuration" {
					disk.write <- nil // the configuration itself
				}
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestNothingIsAppliedOrStoredAfterAFailedWrite(t *testing.T) {
	withAsyncLog(t, func(t *testing.T, a *asyncLog, disk *slowLog) {
		broken, applied := errors.New("input/output error"), &countingMachine{}
		if err := a.StoreLogs(commands(6, 6)); err != nil {
			t.Fatal(err)
		}
		disk.write <- broken
		if results := (durableMachine{applied, a}).ApplyBatch(commands(6, 6)); applied.n > 0 || results[0] != broken {
			t.Errorf("applied %d entries, with results %v", applied.n, results)
		}
		if err := a.StoreLogs(commands(7, 7)); err != broken {
			t.Errorf("storing an entry returned %v, want the first error", err)
		}
		if last, _ := a.LastIndex(); last != 6 {
			t.Errorf("the last index is %d, want 6, because entry 7 was rejected", last)
		}
		if err := a.SetUint64([]byte("CurrentTerm"), 4); err != broken {
			t.Errorf("storing a term returned %v, want the first error", err)
		}
	})
}

// countingMachine counts the entries that it applies.
type countingMachine struct {
	Machine
	n int
}

func (m *countingMachine) ApplyBatch(logs []*raft.Log) []any {
	m.n += len(logs)
	return make([]any, len(logs))
}

// Raft must store a vote before granting it, so we deny a vote by failing that write.
func TestDeniedVoteIsNotStored(t *testing.T) {
	disk, refused := raft.NewInmemStore(), errors.New("no vote")
	a := newAsyncLog(disk, disk, func() bool { return false }, func(term uint64, candidate raft.ServerAddress) error {
		if term == 7 && candidate == "m2" {
			return refused
		}
		return nil
	})
	for _, c := range []struct {
		term      uint64
		candidate string
		want      error
	}{{6, "m2", nil}, {7, "m3", nil}, {7, "m2", refused}} {
		if err := a.SetUint64([]byte("LastVoteTerm"), c.term); err != nil {
			t.Fatal(err)
		}
		if err := a.Set([]byte("LastVoteCand"), []byte(c.candidate)); !errors.Is(err, c.want) {
			t.Errorf("vote for %s in term %d: %v", c.candidate, c.term, err)
		}
	}
	if stored, err := disk.Get([]byte("LastVoteCand")); string(stored) != "m3" {
		t.Errorf("the stored vote is for %q, %v", stored, err)
	}
}
