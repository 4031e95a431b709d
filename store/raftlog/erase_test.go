package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
)

// markedData returns recognizable data for an entry. Sizes range from less than
// a page to more than a journal frame.
func markedData(index uint64) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "<entry %d>", index), []int{1, 30, 700, 9000}[index%4])
}

func storeMarked(t *testing.T, s *Store, first, last uint64) {
	t.Helper()
	for i := first; i <= last; i++ {
		if err := s.StoreLog(&raft.Log{Index: i, Term: 1, Data: markedData(i)}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDeletedEntriesAreErasedFromTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	defer s.Close()
	storeMarked(t, s, 1, 40)
	if err := errors.Join(s.DeleteRange(1, 30), s.EraseDeleted()); err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i < 40; i++ {
		if found := bytes.Contains(file, markedData(i)); found != (i > 30) {
			t.Errorf("entry %d is in the file: %t", i, found)
		}
	}
}

func TestErasingIsSafeWithConcurrentReadsAndWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	storeMarked(t, s, 1, 10)
	var others sync.WaitGroup
	for round := uint64(1); round <= 20; round++ {
		last := round * 10
		others.Go(func() {
			for range 20 {
				if err := s.EraseDeleted(); err != nil && !errors.Is(err, ErrBusy) {
					t.Error(err)
				}
			}
		})
		others.Go(func() {
			for range 50 {
				var l raft.Log
				if err := s.GetLog(last-1, &l); err != nil {
					t.Error(err)
				}
			}
		})
		if err := s.DeleteRange(1, last-5); err != nil {
			t.Error(err)
		}
		storeMarked(t, s, last+1, last+10)
		others.Wait()
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if summary, err := Check(path); err != nil || summary.Last != 210 {
		t.Errorf("%+v, %v", summary, err)
	}
}
