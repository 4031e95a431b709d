package tracking

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// The test repeatedly updates a few records, and clones the disk before every
// operation that modifies it. Each clone is a state that a power failure could
// leave behind.
func TestFlushedRecordsSurviveACrashAtAnyTime(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	type crash struct {
		disk     *vfs.MemFS
		versions [3]int64 // the versions that must survive
	}
	var crashes []crash
	var safe [3]atomic.Int64
	rng := rand.New(rand.NewPCG(3, 4))
	disk := vfs.NewCrashableMem()
	recording := atomic.Bool{}
	s := mustOpen(t, errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if recording.CompareAndSwap(true, false) { // no other goroutine clones the disk concurrently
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
		if version%2 == 0 {
			continue // a crash may lose this version
		}
		if err := s.Flush(); err != nil {
			t.Fatal(err)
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
		for range 2 { // crash again right after starting
			s := mustOpen(t, c.disk)
			got := search(t, s, Query{Terms: [][]string{{"all"}}})
			for i, want := range c.versions {
				b, err := s.Get(mail.NewID(monday, uint64(i), 0))
				if version, _ := strconv.ParseInt(string(b), 10, 64); err != nil || version < want {
					t.Fatalf("after crash %d, record %d has version %q, want %d or later (%v)", n, i, b, want, err)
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

func TestFlushedRecordsSurviveACrashAfterReset(t *testing.T) {
	disk := vfs.NewCrashableMem()
	s := mustOpen(t, disk)
	defer s.Close()
	save := func(body string) {
		t.Helper()
		r := []Record{{ID: mail.NewID(monday, 1, 0), Body: []byte(body)}}
		if err := errors.Join(s.Write(r, nil), s.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	save("old")
	if err := s.Reset(); err != nil {
		t.Fatal(err)
	}
	save("new")
	crashed := mustOpen(t, disk.CrashClone(vfs.CrashCloneCfg{}))
	defer crashed.Close()
	if got := search(t, crashed, Query{}); !slices.Equal(got, []string{"new"}) {
		t.Errorf("after a crash, the records are %q", got)
	}
}
