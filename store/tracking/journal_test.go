package tracking

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"
)

// The test writes newer and newer versions of a few records, and makes a copy of the disk before each operation that
// changes it. Each copy is a possible state after a power cut.
func TestSyncedRecordsSurviveACrashAtAnyTime(t *testing.T) {
	type crash struct {
		disk     *vfs.MemFS
		versions [3]int64 // that must have survived
	}
	var crashes []crash
	var safe [3]atomic.Int64
	rng := rand.New(rand.NewPCG(3, 4))
	disk := vfs.NewCrashableMem()
	recording := atomic.Bool{}
	s := mustOpen(t, errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if recording.CompareAndSwap(true, false) { // no other goroutine makes a copy at the same time
			var c crash
			for i := range safe {
				c.versions[i] = safe[i].Load()
			}
			c.disk = disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * rng.IntN(3), RNG: rng})
			crashes = append(crashes, c)
			recording.Store(true)
		}
		return nil
	})))
	recording.Store(true)
	for version := int64(1); version <= 25; version++ {
		i := int(version) % len(safe)
		r := []Record{{ID: mail.NewID(monday, uint64(i), 0), Terms: []string{"all"}, Body: strconv.AppendInt(nil, version, 10)}}
		if err := s.Write(r, nil); err != nil {
			t.Fatal(err)
		}
		switch {
		case version%5 == 0:
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		case version%5 == 1:
			continue // a crash may lose this version
		default:
			if err := s.Sync(r); err != nil {
				t.Fatal(err)
			}
		}
		safe[i].Store(version)
	}
	for !recording.CompareAndSwap(true, false) {
		time.Sleep(time.Millisecond)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if len(crashes) < 50 {
		t.Fatalf("only %d crashes", len(crashes))
	}
	for n, c := range crashes {
		for range 2 { // the second crash follows before the records are flushed
			s := mustOpen(t, c.disk)
			got := search(t, s, Query{Terms: [][]string{{"all"}}})
			for i, want := range c.versions {
				b, err := s.Get(mail.NewID(monday, uint64(i), 0))
				if version, _ := strconv.ParseInt(string(b), 10, 64); err != nil || version < want {
					t.Fatalf("after crash %d, record %d has version %q, expected %d or later (%v)", n, i, b, want, err)
				}
			}
			if slices.Sort(got); len(slices.Compact(got)) != len(got) || len(got) > len(safe) {
				t.Fatalf("after crash %d, the records are %q", n, got)
			}
			c.disk = c.disk.CrashClone(vfs.CrashCloneCfg{})
			_ = s.Close()
		}
	}
}

func TestFlushDeletesTheJournal(t *testing.T) {
	s := mustOpen(t, vfs.NewMem())
	defer s.Close()
	for i := range 3 {
		r := []Record{{ID: mail.NewID(monday, uint64(i), 0), Body: []byte("x")}}
		if err := errors.Join(s.Write(r, nil), s.Sync(r)); err != nil {
			t.Fatal(err)
		}
		before, err := s.listJournals()
		if err = errors.Join(err, s.Flush()); err != nil {
			t.Fatal(err)
		}
		if after, err := s.listJournals(); err != nil || len(before) != 1 || len(after) != 0 {
			t.Errorf("the journal has the files %d before and %d after the flush (%v)", before, after, err)
		}
	}
}

func TestSyncWorksAgainAfterAFullDisk(t *testing.T) {
	var full atomic.Bool
	disk := vfs.NewCrashableMem()
	s, err := Open(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, journalPrefix) {
			return syscall.ENOSPC
		}
		return nil
	})), "tracking", hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	sync := func(i int) error {
		r := []Record{{ID: mail.NewID(monday, uint64(i), 0), Body: fmt.Append(nil, i)}}
		return errors.Join(s.Write(r, nil), s.Sync(r))
	}
	if err := sync(1); err != nil {
		t.Fatal(err)
	}
	full.Store(true)
	if err := sync(2); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("with a full disk: %v", err)
	}
	full.Store(false)
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := sync(3); err != nil {
		t.Errorf("after the next flush: %v", err)
	}
	crashed := mustOpen(t, disk.CrashClone(vfs.CrashCloneCfg{}))
	defer crashed.Close()
	if got := search(t, crashed, Query{}); !slices.Equal(got, []string{"3", "2", "1"}) {
		t.Errorf("after a crash, the records are %q", got)
	}
}

func TestSyncedRecordsSurviveACrashAfterRenew(t *testing.T) {
	disk := vfs.NewCrashableMem()
	s := mustOpen(t, disk)
	defer s.Close()
	sync := func(body string) {
		t.Helper()
		r := []Record{{ID: mail.NewID(monday, 1, 0), Body: []byte(body)}}
		if err := errors.Join(s.Write(r, nil), s.Sync(r)); err != nil {
			t.Fatal(err)
		}
	}
	sync("old")
	if err := s.Renew(); err != nil {
		t.Fatal(err)
	}
	sync("new")
	crashed := mustOpen(t, disk.CrashClone(vfs.CrashCloneCfg{}))
	defer crashed.Close()
	if got := search(t, crashed, Query{}); !slices.Equal(got, []string{"new"}) {
		t.Errorf("after a crash, the records are %q", got)
	}
}
