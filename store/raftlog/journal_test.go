package raftlog

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
)

// fakeBolt is an in-memory substitute for bbolt in which every change is
// atomic. The before hook runs ahead of each change.
type fakeBolt struct {
	logs   map[uint64]raft.Log
	values map[string]string
	before func()
}

func newFakeBolt() *fakeBolt {
	return &fakeBolt{logs: map[uint64]raft.Log{}, values: map[string]string{}}
}

func (d *fakeBolt) clone() *fakeBolt {
	return &fakeBolt{logs: maps.Clone(d.logs), values: maps.Clone(d.values)}
}

func (d *fakeBolt) change(do func()) error {
	if d.before != nil {
		d.before()
	}
	do()
	return nil
}

func (d *fakeBolt) indexes() []uint64 { return slices.Sorted(maps.Keys(d.logs)) }

func (d *fakeBolt) FirstIndex() (uint64, error) {
	if len(d.logs) == 0 {
		return 0, nil
	}
	return d.indexes()[0], nil
}

func (d *fakeBolt) LastIndex() (uint64, error) {
	if len(d.logs) == 0 {
		return 0, nil
	}
	return d.indexes()[len(d.logs)-1], nil
}

func (d *fakeBolt) GetLog(index uint64, l *raft.Log) error {
	e, ok := d.logs[index]
	if *l = e; !ok {
		return raft.ErrLogNotFound
	}
	return nil
}

func (d *fakeBolt) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }
func (d *fakeBolt) StoreLogs(ls []*raft.Log) error {
	return d.change(func() {
		for _, l := range ls {
			d.logs[l.Index] = *l
		}
	})
}

func (d *fakeBolt) DeleteRange(lo, hi uint64) error {
	return d.change(func() { maps.DeleteFunc(d.logs, func(i uint64, _ raft.Log) bool { return i >= lo && i <= hi }) })
}

func (d *fakeBolt) Set(k, v []byte) error {
	return d.change(func() { d.values[string(k)] = string(v) })
}

func (d *fakeBolt) Get(k []byte) ([]byte, error) {
	v, ok := d.values[string(k)]
	if !ok {
		return nil, ErrNotFound
	}
	return []byte(v), nil
}

func (d *fakeBolt) Close() error { return nil }

// readAll returns all entries.
func readAll(t *testing.T, s raft.LogStore) map[uint64]string {
	t.Helper()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	m := map[uint64]string{}
	for i := first; i <= last && first > 0; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil || l.Index != i {
			t.Fatalf("entry %d of %d to %d: %v, index %d", i, first, last, err, l.Index)
		}
		m[i] = fmt.Sprint(l.Term, l.Type, string(l.Data), string(l.Extensions))
	}
	return m
}

// history applies random Raft-like changes to both a log and a reference map.
type history struct {
	rng  *rand.Rand
	j    Bolt
	want map[uint64]string
	last uint64
	term uint64
}

// change makes one random change, first calling begin with the expected result.
func (h *history) change(t *testing.T, begin func(map[uint64]string)) {
	t.Helper()
	next := maps.Clone(h.want)
	first, err := h.j.FirstIndex()
	if err != nil {
		t.Fatal(err)
	}
	var do func() error
	remove := func(lo, hi uint64) {
		maps.DeleteFunc(next, func(i uint64, _ string) bool { return i >= lo && i <= hi })
		do = func() error { return h.j.DeleteRange(lo, hi) }
	}
	switch n := h.rng.IntN(20); {
	case n == 0 && h.last > first: // delete the beginning
		remove(first, first+h.rng.Uint64N(h.last-first))
	case n == 1 && len(h.want) > 1: // a conflict: delete the end
		from := h.last - h.rng.Uint64N(min(uint64(len(h.want)), 10))
		remove(from, h.last)
		h.last, h.term = from-1, h.term+1
	case n == 2 && len(h.want) > 0: // a snapshot was installed: delete everything
		remove(first, h.last)
		h.last += h.rng.Uint64N(3) * 100
	default:
		var ls []*raft.Log
		size := []int{10, 10, 3000, 30_000, 200_000}[h.rng.IntN(5)]
		for range 1 + h.rng.IntN(3) {
			h.last++
			l := &raft.Log{Index: h.last, Term: h.term, Type: raft.LogType(h.rng.IntN(3)), Data: make([]byte, size), Extensions: []byte("sum")}
			copy(l.Data, fmt.Sprint("entry ", h.last, " of ", h.term))
			ls, next[h.last] = append(ls, l), fmt.Sprint(l.Term, l.Type, string(l.Data), string(l.Extensions))
		}
		do = func() error { return h.j.StoreLogs(ls) }
	}
	begin(next)
	if err := do(); err != nil {
		t.Fatal(err)
	}
	h.want = next
}

// After a power failure at any point, the change in progress is either fully
// applied or not at all, regardless of which unsynced pages reached the disk.
func TestJournalAtEveryCrash(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 1))
		mem, db := vfs.NewCrashableMem(), newFakeBolt()
		type moment struct {
			fs       *vfs.MemFS
			db       *fakeBolt
			was, new map[uint64]string
		}
		var moments []moment
		h := &history{rng: rng, want: map[uint64]string{}, term: 1}
		next := h.want
		look := func() {
			kept := []int{0, 30, 70, 100}[rng.IntN(4)]
			fs := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rng})
			moments = append(moments, moment{fs, db.clone(), h.want, next})
		}
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && rng.IntN(8) == 0 {
				look()
			}
			return nil
		}))
		db.before = look
		j, err := WithJournal(db, fs, "raft.journal", seed)
		if err != nil {
			t.Fatal(err)
		}
		h.j = j
		for range 60 {
			h.change(t, func(m map[uint64]string) { next = m })
			if got := readAll(t, j); !maps.Equal(got, h.want) {
				t.Fatalf("seed %d: %d entries, want %d", seed, len(got), len(h.want))
			}
		}
		for i, m := range moments {
			for range 2 { // the second startup reads the files left by the first
				j, err := WithJournal(m.db, m.fs, "raft.journal", uint64(i))
				if err != nil {
					t.Fatalf("seed %d, moment %d: %v", seed, i, err)
				}
				if got := readAll(t, j); !maps.Equal(got, m.was) && !maps.Equal(got, m.new) {
					t.Fatalf("seed %d, moment %d: %d entries, want %d or %d", seed, i, len(got), len(m.was), len(m.new))
				}
			}
		}
	}
}

// A generation can fill its half of the journal right up to the last page. An
// entry in that page must survive a power failure like any other.
func TestLastPageOfTheJournalSurvivesACrash(t *testing.T) {
	mem, db := vfs.NewCrashableMem(), newFakeBolt()
	j, err := WithJournal(db, mem, "raft.journal", 1)
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= journalHalf/framePage+3; i++ { // each entry fills one page
		if err := j.StoreLogs(logs(i, i)); err != nil {
			t.Fatal(err)
		}
		again, err := WithJournal(db.clone(), mem.CrashClone(vfs.CrashCloneCfg{}), "raft.journal", 2)
		if err != nil {
			t.Fatal(err)
		}
		if last, err := again.LastIndex(); err != nil || last != i {
			t.Fatalf("entry %d was stored, but after a crash the log ends at %d, %v", i, last, err)
		}
	}
}

// crashedLog returns a directory with entries 1 to n, as it would be left after
// a crash.
func crashedLog(t *testing.T, n uint64) (dir string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	defer s.Close()
	for i := uint64(1); i <= n; i += 3 {
		if err := s.StoreLogs(logs(i, min(i+2, n))); err != nil {
			t.Fatal(err)
		}
	}
	dir = t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Dir(path))); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Corruption at a single location in either half must not lose any entries.
func TestCorruptJournal(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const entries = 90
	dir := crashedLog(t, entries)
	path := filepath.Join(dir, "raft.db")
	if r, err := Check(path); err != nil || r.First != 1 || r.Last != entries {
		t.Fatalf("Check returned %+v, %v, want entries 1 to %d of term 3", r, err, entries)
	}
	db, err1 := os.ReadFile(path)
	whole, err2 := os.ReadFile(journalPath(path))
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	start := func(journal []byte) error {
		if err := errors.Join(os.WriteFile(path, db, 0o600), os.WriteFile(journalPath(path), journal, 0o600)); err != nil {
			t.Fatal(err)
		}
		s, err := Open(Options{Path: path, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
		if err != nil {
			return err
		}
		defer s.Close()
		if got := readAll(t, s); len(got) != entries || s.EntryBytes() < entries*entryOverhead {
			t.Errorf("%d entries, %d bytes", len(got), s.EntryBytes())
		}
		return nil
	}
	for _, half := range []int{0, journalHalf} {
		for off := 0; off < 34*framePage; off += 1021 {
			b := slices.Clone(whole)
			b[half+off] ^= 1 << (off % 8)
			if err := start(b); err != nil {
				t.Errorf("byte %d: %v", half+off, err)
			}
		}
		b := slices.Clone(whole)
		clear(b[half : half+journalHalf])
		if err := start(b); err != nil {
			t.Errorf("with the half at %d zeroed: %v", half, err)
		}
	}
	for off := 0; off < 20*framePage; off += framePage { // the disk kept a page from an earlier generation
		b := slices.Clone(whole)
		if f := parseFrame(b[:journalHalf], off); f != nil && f.generation > 0 {
			sealFrame(b[off:], f.generation-1, f.salt, int64(off))
			if err := start(b); err != nil {
				t.Errorf("old page at %d: %v", off, err)
			}
		}
	}
	for _, b := range [][]byte{nil, whole[:100], whole[:journalHalf], append(slices.Clone(whole), 0), make([]byte, len(whole))} {
		if err := start(b); !errors.Is(err, ErrDamaged) {
			t.Errorf("%d bytes: %v", len(b), err)
		}
	}
	os.WriteFile(path, db, 0o600)
	os.Remove(journalPath(path))
	if s, err := Open(Options{Path: path}); !errors.Is(err, ErrDamaged) {
		t.Errorf("Open without the journal: got %v, %v, want ErrDamaged", s, err)
	}
	if _, err := Check(path); !errors.Is(err, ErrDamaged) {
		t.Errorf("check without the journal: %v", err)
	}
	os.WriteFile(journalPath(path), whole, 0o600)
	os.Remove(path)
	if s, err := Open(Options{Path: path}); !errors.Is(err, ErrMismatch) {
		t.Errorf("Open with another log's journal: got %v, %v, want ErrMismatch", s, err)
	}
}

// badPage returns an error when the page at offset at is read.
type badPage struct {
	vfs.File
	at int64
}

func (f badPage) ReadAt(b []byte, off int64) (int, error) {
	if off < f.at+framePage && off+int64(len(b)) > f.at {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func TestUnreadableJournal(t *testing.T) {
	const entries = 90
	path := journalPath(filepath.Join(crashedLog(t, entries), "raft.db"))
	for at := int64(0); at < 20*framePage; at += framePage {
		f, err := vfs.Default.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		_, all, err := readJournal(f)
		_, logs, err2 := readJournal(badPage{f, at})
		if err := errors.Join(err, err2, f.Close()); err != nil || len(logs) != len(all) || len(all) == 0 {
			t.Errorf("page at %d: %d entries of %d, %v", at, len(logs), len(all), err)
		}
	}
}

// The file still contains data from earlier generations, which mail senders can
// control. A frame forged in that data has the wrong salt and must be rejected.
func TestForgedFrame(t *testing.T) {
	for salt, entries := range map[uint64]int{5: 3, 6: 2} {
		fs, db := vfs.NewMem(), newFakeBolt()
		forged := appendFrame(nil, logs(3, 3))
		sealFrame(forged, 2, 5, 2*framePage)
		long := logs(1, 1)[0]
		long.Data = slices.Concat(make([]byte, framePage-frameHeaderLen-entryHeaderLen), forged)
		for i, l := range []*raft.Log{long, logs(2, 2)[0]} {
			j, err := WithJournal(db, fs, "raft.journal", salt+uint64(i)-1)
			if err != nil {
				t.Fatal(err)
			}
			if err := j.StoreLog(l); err != nil {
				t.Fatal(err)
			}
		}
		j, err := WithJournal(db, fs, "raft.journal", 9)
		if err != nil {
			t.Fatal(err)
		}
		if got := readAll(t, j); len(got) != entries {
			t.Errorf("salt %d: %d entries, want %d", salt, len(got), entries)
		}
	}
}

// Installing a snapshot can leave a gap in the log. Entries after the gap are
// stored directly in bbolt.
func TestEntriesAfterAGapAreKept(t *testing.T) {
	fs, db := vfs.NewMem(), newFakeBolt()
	for salt := range uint64(2) {
		j, err := WithJournal(db, fs, "raft.journal", salt)
		if err != nil {
			t.Fatal(err)
		}
		if salt == 0 {
			if err := errors.Join(j.StoreLogs(logs(1, 3)), j.StoreLogs(logs(7, 8)), j.StoreLogs(logs(9, 9))); err != nil {
				t.Fatal(err)
			}
		}
		for i := uint64(1); i <= 9; i++ {
			var l raft.Log
			err := j.GetLog(i, &l)
			if gap := i > 3 && i < 7; gap != (err == raft.ErrLogNotFound) || !gap && l.Index != i {
				t.Errorf("entry %d: %+v, %v", i, l, err)
			}
		}
	}
}

func FuzzJournal(f *testing.F) {
	b := appendFrame(nil, logs(1, 3))
	sealFrame(b, 7, 8, 0)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		fr := parseFrame(b, 0)
		if fr == nil {
			return
		}
		again := appendFrame(nil, fr.logs)
		sealFrame(again, fr.generation, fr.salt, 0)
		if parseFrame(again, 0) == nil {
			t.Error("a valid frame can't be parsed after being re-encoded")
		}
	})
}
