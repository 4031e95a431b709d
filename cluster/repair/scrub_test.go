package repair

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// A pass stops at the segment that was newest when it started. Otherwise it
// might never finish if mail arrives faster than it can be scrubbed.
func TestScrubPassEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 0)
		for n := range 4 { // each process creates a segment
			r, stop := d.open()
			store(t, r.Content, contentID(n))
			stop()
		}
		r, stop := d.open()
		defer stop()
		for last, next := range map[uint32]uint32{1: 2, 3: 4, 9: 5} {
			r.scrub.updateSaved(func(r *savedScrub) { *r = savedScrub{Pass: 1, Last: last} })
			r.scrub.runPass()
			if at := r.scrub.savedState(); at.Segment != next || at.DoneAt == 0 {
				t.Errorf("a pass up to segment %d ended at %+v", last, at)
			}
		}
	})
}

const neighbours = 5

// openCorrupted returns a running Repairer whose content was all corrupted
// after its regular scrub finished. The peer is missing the content in except.
func openCorrupted(t *testing.T, scrubRate int64, except ...mail.ContentID) (d disk, r *Repairer, stop func()) {
	d = newDisk(t, neighbours)
	r, stop = d.open()
	r.ScrubRate = scrubRate
	for n := range neighbours {
		store(t, r.Content, contentID(n))
	}
	r.Content.RollAndWait()
	r.Start(&peers{t: t, to: r.Content, except: except}, make(proposals, 1), spawn)
	time.Sleep(time.Minute)

	for n := range neighbours {
		d.flip(body(contentID(n)))
	}
	return d, r, stop
}

func checkIntact(t *testing.T, r *Repairer) {
	t.Helper()
	for n := range neighbours {
		if err := r.Content.Verify(contentID(n)); err != nil {
			t.Error(err)
		}
	}
}

func TestCorruptionTriggersFullScrub(t *testing.T) {
	readOne := func(r *Repairer) { r.HandleCorruption(r.Content.Verify(contentID(2))) }
	for name, tt := range map[string]struct {
		scrubRate int64
		find      func(*Repairer)
	}{
		"a reader finds it":        {scrubRate: 1 << 30, find: readOne},
		"the regular check is off": {scrubRate: 0, find: readOne},
		"the log is damaged":       {scrubRate: 1 << 30, find: (*Repairer).RequestUrgentScrub},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, r, stop := openCorrupted(t, tt.scrubRate)
				defer stop()

				tt.find(r)
				time.Sleep(time.Second)

				checkIntact(t, r)
				if r.ScrubProgress().Urgent {
					t.Error("the urgent scrub didn't finish")
				}
			})
		})
	}
}

func TestUrgentScrubSurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _, stop := openCorrupted(t, 1<<30)
		stop()
		r, stop := d.open()
		r.HandleCorruption(r.Content.Verify(contentID(2)))
		stop()

		r, stop = d.open()
		defer stop()
		if !r.ScrubProgress().Urgent {
			t.Error("the urgent scrub wasn't reported after the restart")
		}

		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Second)
		checkIntact(t, r)
	})
}

func TestUrgentScrubFinishesDespiteUnrepairableContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, stop := openCorrupted(t, 1<<30, contentID(2))
		defer stop()

		r.RequestUrgentScrub()
		time.Sleep(time.Minute)

		if p := r.ScrubProgress(); p.Urgent {
			t.Errorf("the urgent scrub didn't finish: %+v", p)
		}
	})
}

func TestRepairedCorruptionDoesNotTriggerScrubAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, r, stop := openCorrupted(t, 1<<30)
		r.RequestUrgentScrub()
		time.Sleep(time.Minute)
		stop()

		r, stop = d.open()
		defer stop()
		if r.ScrubProgress().Urgent {
			t.Error("the urgent scrub started again")
		}
	})
}

// Otherwise, the status would show the content as awaiting repair until the
// next restart.
func TestContentReplacedByDeliveryCountsAsRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 1)
		r, stop := d.open()
		defer stop()
		store(t, r.Content, contentID(0))
		r.Content.RollAndWait()
		d.flip(body(contentID(0)))

		r.HandleCorruption(r.Content.Verify(contentID(0)))
		store(t, r.Content, contentID(0))
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)

		if p := r.Progress(); p.Repaired != p.Damaged {
			t.Errorf("repaired %d of %d items", p.Repaired, p.Damaged)
		}
	})
}

// countingLog is a Raft log that counts entry reads.
type countingLog struct {
	*raft.InmemStore
	reads int
}

func (l *countingLog) GetLog(index uint64, entry *raft.Log) error {
	l.reads++
	return l.InmemStore.GetLog(index, entry)
}

// Reading a corrupt entry stops the process, and this member may be the last
// server left.
func TestScrubSkipsLogWithKnownCorruption(t *testing.T) {
	for hasKnownDamage, want := range map[bool]int{false: 1, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			r, stop := newDisk(t, 0).open()
			defer stop()
			log := &countingLog{InmemStore: raft.NewInmemStore()}
			if err := log.StoreLog(&raft.Log{Index: 1}); err != nil {
				t.Fatal(err)
			}
			r.Log, r.HasKnownCorruption = log, hasKnownDamage

			r.scrub.runPass()

			if log.reads != want {
				t.Errorf("known corruption: %v; read %d entries, want %d", hasKnownDamage, log.reads, want)
			}
		})
	}
}

// firstSegmentFS is a file system that fails to open the first segment while
// fails is set.
type firstSegmentFS struct {
	vfs.FS
	err   error
	fails atomic.Bool
}

func (f *firstSegmentFS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	isFirst := strings.HasPrefix(name, "content/00000001-") && strings.HasSuffix(name, ".seg")
	if isFirst && f.fails.Load() {
		return nil, f.err
	}
	return f.FS.Open(name, o...)
}

// scrubUnopenable returns a Repairer that has made an urgent scrub pass over a
// store with one message per segment. Opening the first segment fails with err,
// and the last segment is corrupt.
func scrubUnopenable(t *testing.T, err error) (fs *firstSegmentFS, r *Repairer, stop func()) {
	d := newDisk(t, neighbours)
	fs = &firstSegmentFS{FS: d.fs, err: err}
	d.fs = fs
	r, stop = d.open()
	r.ScrubInterval = 10 * time.Minute
	for n := range neighbours {
		store(t, r.Content, contentID(n))
		r.Content.RollAndWait()
	}
	fs.fails.Store(true)
	d.flip(body(contentID(neighbours - 1)))

	r.RequestUrgentScrub()
	r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
	time.Sleep(time.Minute)
	return fs, r, stop
}

func TestContentOfAnUnreadableSegmentIsFetchedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, stop := scrubUnopenable(t, syscall.EIO)
		defer stop()

		checkIntact(t, r)
		if p := r.ScrubProgress(); p.Urgent {
			t.Errorf("the urgent scrub didn't finish: %+v", p)
		}
	})
}

func TestUncheckedSegmentDoesNotHoldUpTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, stop := scrubUnopenable(t, syscall.EACCES)
		defer stop()

		if err := r.Content.Verify(contentID(neighbours - 1)); err != nil {
			t.Error(err)
		}

		pass := r.ScrubProgress().Pass
		time.Sleep(10 * time.Minute)
		if got := r.ScrubProgress().Pass - pass; got != 1 {
			t.Errorf("got %d routine passes afterward, want 1", got)
		}
	})
}

func TestUncheckedSegmentIsReportedUntilItIsChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs, r, stop := scrubUnopenable(t, syscall.EMFILE)
		defer stop()

		p := r.ScrubProgress()
		if p.Unchecked != 1 {
			t.Errorf("%d segments are unchecked, want 1", p.Unchecked)
		}
		if !strings.Contains(p.Error, syscall.EMFILE.Error()) {
			t.Errorf("got error %q", p.Error)
		}
		if !p.Urgent {
			t.Error("the scrub reports that all content was checked")
		}

		fs.fails.Store(false)
		time.Sleep(time.Minute)
		if p := r.ScrubProgress(); p.Urgent || p.Unchecked > 0 {
			t.Errorf("the urgent scrub didn't finish: %+v", p)
		}
	})
}

// Retrying a deleted segment reads the next one instead, which may complete the
// check early. The remaining retries mustn't use the routine limiter, because
// its rate is zero if routine scrubs are disabled.
func TestRetryOfDeletedSegmentStaysUrgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 1).open()
		defer stop()
		store(t, r.Content, contentID(0))
		r.Content.RollAndWait()

		s := r.scrub
		s.isUrgentPass = true
		s.unchecked = map[uint32]error{0: syscall.EACCES, 1: syscall.EACCES}    // only segment 1 exists
		s.unchargedBytes = scrubBatchBytes - int64(len(body(contentID(0)))) - 1 // the second read fills the batch
		s.retryUnchecked()

		if !s.limiter.readyAt.IsZero() {
			t.Error("an urgent retry used the routine limiter")
		}
		if s.isUrgent() {
			t.Error("the urgent scrub didn't finish")
		}
	})
}
