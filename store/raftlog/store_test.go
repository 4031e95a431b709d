package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

var (
	_ raft.LogStore    = (*Store)(nil)
	_ raft.StableStore = (*Store)(nil)
)

// fatals records the errors that were passed to Fatal.
type fatals struct {
	mu  sync.Mutex
	all []error
}

func (f *fatals) add(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all = append(f.all, err)
}

func (f *fatals) list() []error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]error(nil), f.all...)
}

func open(t *testing.T, path string) *Store {
	t.Helper()
	s, err := Open(Options{Path: path, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func logs(from, to uint64) []*raft.Log {
	var l []*raft.Log
	for i := from; i <= to; i++ {
		l = append(l, &raft.Log{Index: i, Term: 3, Type: raft.LogCommand, Data: fmt.Appendf(nil, "entry %d", i)})
	}
	return l
}

func TestLogSurvivesReopening(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	if err := s.StoreLogs(logs(1, 9)); err != nil {
		t.Fatal(err)
	}
	if err := s.DeleteRange(1, 3); err != nil {
		t.Fatal(err)
	}
	if err := s.StoreLog(logs(10, 10)[0]); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, path)
	defer s.Close()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil || first != 4 || last != 10 {
		t.Fatalf("the log has entries %d to %d, %v; want 4 to 10", first, last, err)
	}
	var l raft.Log
	if err := s.GetLog(7, &l); err != nil || string(l.Data) != "entry 7" || l.Term != 3 {
		t.Fatalf("entry 7: %+v, %v", l, err)
	}
	if err := s.GetLog(2, &l); err != raft.ErrLogNotFound {
		t.Fatalf("deleted entry: %v", err)
	}
	if s.FileSize() == 0 {
		t.Fatal("size is 0")
	}
}

func TestSecondProcessIsRejected(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	defer s.Close()
	if _, err := Open(Options{Path: path}); !errors.Is(err, ErrInUse) {
		t.Fatalf("second open: %v", err)
	}
}

func TestNonLogFileIsRejected(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	if err := os.WriteFile(path, []byte(strings.Repeat("x", 8192)), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Path: path}); err == nil {
		t.Fatal("a file that is not a log was opened")
	}
}

// disk is an in-memory store that can be made to fail or hang.
type disk struct {
	*raft.InmemStore
	fail   error
	hang   chan struct{}
	writes int
}

func (d *disk) write() error {
	d.writes++
	if d.hang != nil {
		<-d.hang
	}
	return d.fail
}

func (d *disk) StoreLogs(l []*raft.Log) error {
	if err := d.write(); err != nil {
		return err
	}
	return d.InmemStore.StoreLogs(l)
}

func (d *disk) DeleteRange(lo, hi uint64) error {
	if err := d.write(); err != nil {
		return err
	}
	return d.InmemStore.DeleteRange(lo, hi)
}

func (d *disk) Set(k, v []byte) error {
	if err := d.write(); err != nil {
		return err
	}
	return d.InmemStore.Set(k, v)
}

func (d *disk) Get(k []byte) ([]byte, error) {
	v, err := d.InmemStore.Get(k)
	if err != nil {
		return nil, raftboltdb.ErrKeyNotFound
	}
	return v, nil
}

func (d *disk) Close() error { return nil }

func TestFailedWriteIsFatalAndNeverRetried(t *testing.T) {
	eio := errors.New("input/output error")
	for name, write := range map[string]func(*Store) error{
		"append": func(s *Store) error { return s.StoreLogs(logs(1, 1)) },
		"delete": func(s *Store) error { return s.DeleteRange(1, 1) },
		"set":    func(s *Store) error { return s.Set([]byte("k"), []byte("v")) },
		"term":   func(s *Store) error { return s.SetUint64([]byte("CurrentTerm"), 7) },
		"vote": func(s *Store) error {
			return errors.Join(s.SetUint64(keyVoteTerm, 7), s.Set(keyVoteCand, []byte("a")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := &disk{InmemStore: raft.NewInmemStore(), fail: eio}
			var f fatals
			s := Guard(d, Options{Path: "x", Fatal: f.add})
			defer s.Close()
			if err := write(s); !errors.Is(err, eio) {
				t.Fatalf("the write returned %v, want %v", err, eio)
			}
			if all := f.list(); len(all) != 1 || !errors.Is(all[0], eio) {
				t.Fatalf("Fatal was called with %v, want %v once", all, eio)
			}
			d.fail = nil
			if err := write(s); !errors.Is(err, eio) || d.writes != 1 {
				t.Fatalf("the next write returned %v, and the disk got %d writes, want the same error and 1 write", err, d.writes)
			}
		})
	}
}

// This test uses a real file, and closes it to make the write fail.
func TestFailedWriteToFileIsFatal(t *testing.T) {
	var f fatals
	s, err := Open(Options{Path: filepath.Join(t.TempDir(), "raft.db"), Fatal: f.add})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.StoreLogs(logs(1, 1)); err == nil {
		t.Error("a write to a closed file succeeded")
	}
	if len(f.list()) != 1 {
		t.Errorf("Fatal was called with %v, want one error", f.list())
	}
}

func TestHangingWriteStopsTheProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{InmemStore: raft.NewInmemStore(), hang: make(chan struct{})}
		var f fatals
		s := Guard(d, Options{Path: "x", Fatal: f.add})
		go s.StoreLogs(logs(1, 1))
		synctest.Sleep(10 * time.Second)
		if all := f.list(); len(all) != 0 {
			t.Fatalf("Fatal was called too early: %v", all)
		}
		synctest.Sleep(2 * time.Second)
		if all := f.list(); len(all) != 1 || !strings.Contains(all[0].Error(), "append to the raft log: timed out after 10s") {
			t.Fatalf("Fatal was called with %v, want one error about the append", all)
		}
		close(d.hang)
		s.Close()
	})
}

func TestSlowWritesAreAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{InmemStore: raft.NewInmemStore()}
		s := Guard(d, Options{Path: "x", Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
		for range 5 {
			d.hang = make(chan struct{})
			time.AfterFunc(9*time.Second, func() { close(d.hang) })
			if err := s.StoreLogs(logs(1, 1)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Hour)
		s.Close()
	})
}

// A paused process receives a single late tick, however long it was paused.
func TestPausedProcessContinues(t *testing.T) {
	ticks := make(chan time.Time)
	d := &disk{InmemStore: raft.NewInmemStore(), hang: make(chan struct{})}
	s := Guard(d, Options{Path: "x", Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	ticker := time.NewTicker(time.Hour)
	ticker.C = ticks
	s.watchdog.stop()
	s.watchdog = newWatchdog(ticker, s.fatal)
	done := make(chan error)
	go func() { done <- s.StoreLogs(logs(1, 1)) }()
	start := time.Unix(0, 0)
	ticks <- start
	ticks <- start.Add(time.Hour) // the clock jumped during the pause
	ticks <- start.Add(time.Hour + time.Second)
	close(d.hang)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	s.Close()
}

// Reusing a raft.Log must be safe even though the newest entries are served
// from memory and older ones are decoded from the file.
func TestReusingAnEntryDoesNotCorruptOthers(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, path)
	if err := errors.Join(s.StoreLogs(logs(1, 1)), s.Close()); err != nil {
		t.Fatal(err)
	}
	s = open(t, path)
	defer s.Close()
	if err := s.StoreLogs(logs(2, 2)); err != nil {
		t.Fatal(err)
	}
	var entry raft.Log
	for _, index := range []uint64{2, 1, 2} {
		if err := s.GetLog(index, &entry); err != nil {
			t.Fatal(err)
		}
	}
	if got := string(entry.Data); got != "entry 2" {
		t.Errorf("entry 2 is %q", got)
	}
}

// slowDeletes is a disk that takes time to delete each entry.
type slowDeletes struct {
	*disk
	t *testing.T
}

func (d slowDeletes) DeleteRange(lo, hi uint64) error {
	if last, _ := d.LastIndex(); hi != last {
		d.t.Errorf("deleted %d to %d of %d; after a crash, the rest could pass for a compacted log", lo, hi, last)
	}
	time.Sleep(time.Duration(hi-lo+1) * writeTimeout / 20_000)
	return d.disk.DeleteRange(lo, hi)
}

// Installing a snapshot empties the log, which must not trip the watchdog.
func TestEmptyingALongLogIsNotFatal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := slowDeletes{disk: &disk{InmemStore: raft.NewInmemStore()}, t: t}
		s := Guard(d, Options{Path: "x", Fatal: func(err error) { t.Error(err) }})
		defer s.Close()

		if err := errors.Join(s.StoreLogs(logs(1, 50_001)), Empty(s)); err != nil {
			t.Fatal(err)
		}
		if last, err := s.LastIndex(); last != 0 || err != nil {
			t.Errorf("the log ends at %d; error: %v", last, err)
		}
	})
}
