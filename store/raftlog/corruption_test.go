package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

// newLogFile returns the bytes of a log file that has a vote and a multilevel B+ tree.
func newLogFile(t *testing.T, entries uint64) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	if err := errors.Join(s.SetUint64([]byte("CurrentTerm"), 7), s.SetUint64(keyVoteTerm, 7), s.Set(keyVoteCand, []byte("one:7"))); err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= entries; i += 100 {
		if err := s.StoreLogs(logs(i, min(i+99, entries))); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// readCopy writes b to path and reads everything back as Raft would. It returns
// false if corruption is detected, and fails the test if a read returns the
// wrong data.
func readCopy(t *testing.T, path string, b []byte, entries uint64) (right bool) {
	t.Helper()
	if err := errors.Join(os.WriteFile(path, b, 0o600), os.WriteFile(journalPath(path), emptyJournal(), 0o600)); err != nil {
		t.Fatal(err)
	}
	s, err := Open(Options{Path: path, Fatal: func(error) {}})
	if err != nil {
		if !errors.Is(err, ErrDamaged) {
			t.Fatalf("got %v, want %v", err, ErrDamaged)
		}
		return false
	}
	defer s.Close()
	term, err1 := s.GetUint64([]byte("CurrentTerm"))
	voted, err2 := s.GetUint64(keyVoteTerm)
	cand, err3 := s.Get(keyVoteCand)
	first, err4 := s.FirstIndex()
	last, err5 := s.LastIndex()
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		if !errors.Is(err, ErrDamaged) {
			t.Fatalf("got %v, want %v", err, ErrDamaged)
		}
		return false
	}
	if term != 7 || voted != 7 || string(cand) != "one:7" || first != 1 || last != entries {
		t.Fatalf("read wrong data: term %d, vote %d %q, entries %d to %d", term, voted, cand, first, last)
	}
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); errors.Is(err, ErrDamaged) {
			return false
		} else if err != nil || string(l.Data) != fmt.Sprintf("entry %d", i) || l.Term != 3 || l.Index != i || l.Extensions != nil {
			t.Fatalf("read wrong data for entry %d: %+v, %v", i, l, err)
		}
	}
	return true
}

// Every flipped bit must be detected, unless it's in an unused part of the
// file. On its own, bbolt would panic.
func TestFlippedBitIsDetected(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const entries = 700
	b := newLogFile(t, entries)
	path := filepath.Join(t.TempDir(), "raft.db")
	if !readCopy(t, path, b, entries) {
		t.Fatal("an intact file was reported as corrupt")
	}
	found := 0
	for at := 0; at < len(b); at += 1021 {
		b[at] ^= 1 << (at % 8)
		if !readCopy(t, path, b, entries) {
			found++
		}
		b[at] ^= 1 << (at % 8)
	}
	// bbolt would ignore a damaged meta page, and with it the last append.
	for _, at := range []int{16, 40, 70, 4096 + 16, 4096 + 40, 4096 + 70} {
		b[at] ^= 4
		if readCopy(t, path, b, entries) {
			t.Errorf("corruption of a meta page at byte %d wasn't detected", at)
		}
		b[at] ^= 4
	}
	t.Logf("%d of %d flipped bits were in use", found, len(b)/1021)
	if found == 0 {
		t.Error("no flipped bit was detected")
	}
}

func TestTruncatedFileIsDetected(t *testing.T) {
	b := newLogFile(t, 700)
	path := filepath.Join(t.TempDir(), "raft.db")
	for _, n := range []int{1, 100, 4096, 5000, 8192} {
		if readCopy(t, path, b[:n], 700) {
			t.Errorf("a file truncated to %d bytes was reported as intact", n)
		}
	}
	for _, n := range []int{len(b) / 2, len(b) - 4096} {
		readCopy(t, path, b[:n], 700) // intact if the missing pages were free
	}
	zeroed := append([]byte(nil), b...)
	clear(zeroed[2*4096 : 12*4096])
	if readCopy(t, path, zeroed, 700) {
		t.Error("zeroed pages weren't detected")
	}
}

// A large value moves the conf bucket out of the root page and into its own.
func TestLargeConfBucketIsNotCorruption(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	key := []byte("large")
	value := seal(key, make([]byte, os.Getpagesize()/2))
	if err := errors.Join(s.Set(key, value), s.StoreLogs(logs(1, 50)), s.Close()); err != nil {
		t.Fatal(err)
	}
	if got, err := Check(path); err != nil || got.Last != 50 {
		t.Errorf("got %+v, %v, want 50 entries", got, err)
	}
}

func TestCheckIsReadOnly(t *testing.T) {
	b := newLogFile(t, 50)
	path := filepath.Join(t.TempDir(), "raft.db")
	if err := errors.Join(os.WriteFile(path, b, 0o400), os.WriteFile(journalPath(path), emptyJournal(), 0o400)); err != nil {
		t.Fatal(err)
	}
	r, err := Check(path)
	if want := (Summary{First: 1, Last: 50, Term: 7}); err != nil || r != want {
		t.Fatalf("got %+v, %v, want %+v", r, err, want)
	}
	if after, err := os.ReadFile(path); err != nil || string(after) != string(b) {
		t.Fatalf("changed: %v", err)
	}
}

func TestDeletingTheBeginningKeepsTheRest(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "raft.db"))
	defer s.Close()
	if err := s.StoreLogs(logs(1, 5000)); err != nil {
		t.Fatal(err)
	}
	all := s.EntryBytes()
	if err := s.DeleteRange(1, 4000); err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= 5000; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); (err == raft.ErrLogNotFound) != (i <= 4000) || err != nil && err != raft.ErrLogNotFound {
			t.Fatalf("entry %d: %v", i, err)
		}
	}
	if part := s.EntryBytes(); part < all/6 || part > all/4 {
		t.Errorf("%d of %d bytes are left, want about a fifth", part, all)
	}
	if n := s.sizes.countNewest(1 << 40); n < 900 || n > 1100 {
		t.Errorf("counted %d entries, want about 1000", n)
	}
	if n := s.sizes.countNewest(s.EntryBytes() / 2); n == 0 || n > 1000 {
		t.Errorf("%d entries fit in half of the bytes, want 1 to 1000", n)
	}
}

func TestEmptyDeletesAllEntries(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "raft.db"))
	defer s.Close()
	if err := s.StoreLogs(logs(3, 9)); err != nil {
		t.Fatal(err)
	}
	if err := Empty(s); err != nil {
		t.Fatal(err)
	}
	if last, err := s.LastIndex(); err != nil || last != 0 {
		t.Errorf("the last index is %d, %v, want 0", last, err)
	}
}

func TestEntriesToKeepDependsOnStateSize(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "raft.db"))
	defer s.Close()
	big := make([]byte, 1<<20-entryOverhead)
	for i := uint64(1); i <= 20; i++ {
		if err := s.StoreLogs([]*raft.Log{{Index: i * blockEntries, Term: 1, Data: big}}); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		stateSize, maxSize int64
		entries            uint64
		over               bool
	}{
		{0, 1 << 30, 9, true},
		{9 << 20, 1 << 30, 13, true},
		{10 << 20, 1 << 30, 15, false},
		{1 << 30, 8 << 20, 6, true},
	} {
		n, over := s.EntriesToKeep(c.stateSize, c.maxSize)
		if n != c.entries {
			t.Errorf("state of %d bytes, limit %d: keep %d entries, want %d", c.stateSize, c.maxSize, n, c.entries)
		}
		if over != c.over {
			t.Errorf("state of %d bytes, limit %d: over the limit: %t, want %t", c.stateSize, c.maxSize, over, c.over)
		}
	}
}

// TestMatchState covers each way that the log and the state can diverge after a
// crash, a snapshot (hashicorp/raft #697) or data loss.
func TestMatchState(t *testing.T) {
	for name, c := range map[string]struct {
		from, to    uint64 // entries of term 3
		index, term uint64 // last applied to the state
		current     uint64
		installed   bool
		discard     bool
		mismatch    bool
	}{
		"both are empty": {current: 3},
		"the log is empty, a snapshot was installed":  {index: 9, term: 3, current: 3, installed: true},
		"the log was emptied before":                  {index: 9, term: 3, current: 4},
		"the state is older than the log":             {from: 1, to: 9, index: 5, term: 3, current: 3},
		"both end at the same entry":                  {from: 1, to: 9, index: 9, term: 3, current: 3},
		"the log was compacted up to the state":       {from: 6, to: 9, index: 5, term: 3, current: 3},
		"the snapshot conflicts with the log":         {from: 1, to: 9, index: 5, term: 4, current: 4, installed: true, discard: true},
		"the log ends before the snapshot":            {from: 1, to: 4, index: 5, term: 4, current: 4, installed: true, discard: true},
		"conflict without a snapshot":                 {from: 1, to: 9, index: 5, term: 4, current: 4, mismatch: true},
		"an older log was restored":                   {from: 1, to: 4, index: 5, term: 3, current: 3, mismatch: true},
		"an older term was restored":                  {from: 1, to: 4, index: 5, term: 4, current: 3, installed: true, mismatch: true},
		"the log was lost":                            {index: 5, term: 3, mismatch: true},
		"an older state was restored":                 {from: 6, to: 9, index: 4, term: 3, current: 3, mismatch: true},
		"the state was lost and the log is compacted": {from: 6, to: 9, current: 3, mismatch: true},
		"the log has the last entry of the snapshot":  {from: 1, to: 9, index: 5, term: 3, current: 4, installed: true},
		"the log begins after the snapshot":           {from: 9, to: 12, index: 5, term: 3, current: 4, installed: true, mismatch: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t, filepath.Join(t.TempDir(), "raft.db"))
			defer s.Close()
			if c.from > 0 {
				if err := s.StoreLogs(logs(c.from, c.to)); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.SetUint64([]byte("CurrentTerm"), c.current); err != nil {
				t.Fatal(err)
			}
			discard, restart, err := s.MatchState(c.index, c.term, c.installed)
			if c.mismatch {
				if !errors.Is(err, ErrMismatch) {
					t.Errorf("got error %v, want %v", err, ErrMismatch)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if discard != c.discard {
				t.Errorf("discard is %t, want %t", discard, c.discard)
			}
			if want := c.discard && c.to >= c.index; restart != want {
				t.Errorf("restart is %t, want %t", restart, want)
			}
		})
	}
}
