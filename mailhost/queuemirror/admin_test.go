package queuemirror

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// These tests cover what admins and failing disks can do to a spool and its servers.

// This test runs in real time because recent ctimes aren't trusted.
func TestMovingADirectoryOutOfTheSpoolDropsItsCopies(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for minAge three times")
	}

	scripts := map[string]string{
		"the queue is put away":      "mv postfix/deferred spam && mkdir -p postfix/deferred/A",
		"a part of it is put away":   "mv postfix/deferred/A spam",
		"the spool gets a new place": "mv postfix old && cp -a old postfix",
	}
	for name, script := range scripts {
		t.Run(name, func(t *testing.T) {
			a, b := newPair(t)
			file := a.accept("deferred", "deleted")
			for len(b.listCopies()) == 0 {
				time.Sleep(ctimeGranularity)
				a.work()
			}

			command := exec.Command("sh", "-c", script)
			command.Dir = a.home
			a.must(command.Run())
			a.work()
			a.must(os.RemoveAll(file))
			for range 2 * missesUntilGone {
				a.work()
			}
			if s := a.mirror.Status(); b.listCopies() != nil || s.Queued != 0 {
				t.Errorf("got copies %q and status %+v, want no copies of an empty queue", b.listCopies(), s)
			}
		})
	}
}

// This test runs in real time because recent ctimes aren't trusted.
func TestCopyFollowsItsMessageToANewDisk(t *testing.T) {
	a, b := newPair(t)
	file := a.accept("deferred", "done", "pending")
	for len(b.listCopies()) == 0 {
		time.Sleep(ctimeGranularity)
		a.work()
	}

	a.must(errors.Join(os.Rename(a.dir, a.dir+".old"), exec.Command("cp", "-a", a.dir+".old", a.dir).Run()))
	a.attempt(file)
	a.work()

	a.shutDown()
	a.replaceDisk()
	a.boot()
	b.work()
	b.expect(counts{"done": 1, "pending": 1})
}

func TestCopiesNeedConfirmationAfterLongSurvivorOutage(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		file := a.accept("deferred", "deleted")
		a.runFor(unmirroredThreshold)
		a.shutDown()
		a.runFor(time.Minute)
		b.shutDown()

		a.boot()
		a.must(os.Remove(file))
		a.runFor(24 * time.Hour)
		a.shutDown()

		b.boot()
		b.runFor(2 * defaultLostAfter)
		b.expect(counts{})
		if n := b.mirror.Status().Stranded; n != 1 {
			t.Errorf("got %d stranded messages, want 1", n)
		}
	})
}

func TestDiscardKeepsCurrentCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "stale")
		a.runFor(unmirroredThreshold)
		a.stopService()
		a.runFor(10 * time.Minute)
		a.replaceDisk()
		a.boot()

		a.accept("deferred", "current")
		a.runFor(unmirroredThreshold)
		a.shutDown()
		a.runFor(10 * time.Minute)

		b.takeOver(Discard)
		b.expect(counts{})
		left, err := b.mirror.Remaining()
		if err != nil || left.Stranded != 1 || left.Live != 0 {
			t.Fatalf("after the discard: got %+v, %v; want one stranded message and none live", left, err)
		}

		b.runFor(time.Until(left.SendAt) - time.Minute)
		b.expect(counts{})
		b.runFor(2 * time.Minute)
		b.expect(counts{"current": 1})
	})
}

func TestDiscardDoesNotFinishATakeover(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "spam")
		a.runFor(unmirroredThreshold)
		a.shutDown()
		b.beforeStep = func(_ *server, st step) error {
			if st.kind == stepCreate && strings.HasPrefix(st.name, b.dir) {
				return syscall.ENOSPC
			}
			return nil
		}
		if _, err := b.mirror.TakeOver(t.Context(), SendCurrent); err == nil {
			t.Fatal("takeover succeeded despite a full disk")
		}

		b.beforeStep = nil
		b.takeOver(Discard)
		b.expect(counts{})
		if left, err := b.mirror.Remaining(); err != nil || left.Stranded != 1 {
			t.Errorf("after the discard: got %+v, %v; want one stranded message", left, err)
		}

		b.takeOver(HoldAll)
		b.expect(counts{})
		if held := b.list(hold); len(held) != 1 {
			t.Errorf("hold queue has %q, want one message", held)
		}
	})
}

// Kill the command at each step in turn. The service must finish the takeover.
func TestHoldSendsNothingWhereverItIsInterrupted(t *testing.T) {
	for steps, isInterrupted := 0, true; isInterrupted; steps++ {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept("deferred", "stale")
			a.runFor(unmirroredThreshold)
			a.stopService()
			time.Sleep(10 * time.Minute)
			a.replaceDisk()
			a.boot()
			a.accept("deferred", "current")
			a.runFor(unmirroredThreshold)
			a.shutDown()

			left := steps
			b.beforeStep = func(*server, step) error {
				if left--; left < 0 {
					return errUnreachable
				}
				return nil
			}
			_, _ = b.mirror.TakeOver(t.Context(), HoldAll) // it may be interrupted
			isInterrupted, b.beforeStep = left < 0, nil
			b.work()
			b.expect(counts{})

			b.takeOver(HoldAll)
			a.boot()
			b.expect(counts{})
			if held := b.list(hold); len(held) != 2 {
				t.Fatalf("after %d steps, hold queue has %q, want two messages", steps, held)
			}

			// Later takeovers aren't affected.
			a.accept("deferred", "later")
			a.runFor(unmirroredThreshold)
			a.shutDown()
			b.takeOver(SendCurrent)
			b.expect(counts{"later": 1})
		})
	}
}

func TestTakeoverWorksAfterEmptyDirectoriesWereRemoved(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "waiting")
		a.runFor(unmirroredThreshold)
		b.must(errors.Join(os.Remove(filepath.Join(b.dir, stageDir)), os.Remove(filepath.Join(b.dir, asideDir))))

		a.shutDown()
		b.takeOver(SendCurrent)
		b.must(b.mirror.maintain(t.Context()))
		b.expect(counts{"waiting": 1})
	})
}

func TestUnreadableDirectoryKeepsItsCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		file := a.accept("deferred", "waiting")
		a.runFor(unmirroredThreshold)

		a.stopService()
		a.beforeStep = func(_ *server, st step) error {
			if st.name == filepath.Dir(file) {
				return syscall.EIO
			}
			return nil
		}
		a.startService()
		a.runFor(2 * problemThreshold)
		if s := a.mirror.Status(); len(b.listCopies()) != 1 || !errors.Is(s.Problem, errNoQueue) {
			t.Errorf("got copies %q and status %+v, want one copy and errNoQueue", b.listCopies(), s)
		}
	})
}

func TestServerThatMissedTheRetirementDeletesOnlyCopiesWithAnOriginal(t *testing.T) {
	for _, isSpoolLost := range []bool{false, true} {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept(hold, "held")
			a.runFor(unmirroredThreshold)
			b.shutDown()
			a.must(a.mirror.Retire(t.Context()))
			a.mirror.IsOff = true

			var want int
			if isSpoolLost {
				a.replaceDisk()
				want = 1
			}
			time.Sleep(10 * time.Minute)
			b.boot()
			b.work()
			if s := b.mirror.Status(); len(b.listCopies()) != want || s.Stranded != want || b.list(hold) != nil {
				t.Errorf("spool lost: %t; copies %q, status %+v, taken over %q", isSpoolLost, b.listCopies(), s, b.list(hold))
			}
		})
	}
}

func TestTakeoverIsObeyedAfterTheMirrorWasTurnedOff(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "taken")
		a.runFor(unmirroredThreshold)
		a.shutDown()
		b.takeOver(SendCurrent)
		b.must(b.mirror.Retire(t.Context()))
		b.mirror.IsOff = true

		a.boot()
		a.expect(counts{"taken": 1})

		// The file that was moved aside also expires while the mirror is off.
		then := time.Now().Add(-asideTTL - time.Hour)
		a.must(os.Chtimes(filepath.Dir(a.list(asideDir)[0]), then, then))
		a.mirror.IsOff = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		a.mirror.Run(ctx)
		if aside := a.list(asideDir); aside != nil {
			t.Errorf("files %q are still set aside after a week", aside)
		}
	})
}
