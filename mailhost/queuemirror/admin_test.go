package queuemirror

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// This file has what administrators and failing disks do to a spool and to its servers.

// This test runs in real time, because a ctime is only trusted when it is old.
func TestMailThatLeavesWithItsDirectoryLosesItsCopy(t *testing.T) {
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
				time.Sleep(clockTick)
				a.work()
			}

			command := exec.Command("sh", "-c", script)
			command.Dir = a.home
			a.must(command.Run())
			a.work()
			a.must(os.RemoveAll(file))
			for range 2 * listingsMax {
				a.work()
			}
			if s := a.mirror.Status(); b.listCopies() != nil || s.Waiting != 0 {
				t.Errorf("the queue is empty, but the copies are %q, and the status is %+v", b.listCopies(), s)
			}
		})
	}
}

// This test runs in real time, because a ctime is only trusted when it is old.
func TestCopyFollowsItsMessageToANewDisk(t *testing.T) {
	a, b := newPair(t)
	file := a.accept("deferred", "done", "pending")
	for len(b.listCopies()) == 0 {
		time.Sleep(clockTick)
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

func TestCopiesNeedConsentAfterTheSurvivorWasAwayForLong(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		file := a.accept("deferred", "deleted")
		a.pass(agePromised)
		a.shutDown()
		a.pass(time.Minute)
		b.shutDown()

		a.boot()
		a.must(os.Remove(file))
		a.pass(24 * time.Hour)
		a.shutDown()

		b.boot()
		b.pass(2 * lostAfter)
		b.expect(counts{})
		if n := b.mirror.Status().Stranded; n != 1 {
			t.Errorf("%d messages are stranded", n)
		}
	})
}

func TestDiscardKeepsCurrentCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "stale")
		a.pass(agePromised)
		a.stopService()
		a.pass(10 * time.Minute)
		a.replaceDisk()
		a.boot()

		a.accept("deferred", "current")
		a.pass(agePromised)
		a.shutDown()
		a.pass(10 * time.Minute)

		b.takeOver(Discard)
		b.takeOver(SendCurrent)
		b.expect(counts{"current": 1})
	})
}

func TestTakeoverWorksAfterEmptyDirectoriesWereRemoved(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "waiting")
		a.pass(agePromised)
		b.must(errors.Join(os.Remove(filepath.Join(b.dir, stageDir)), os.Remove(filepath.Join(b.dir, asideDir))))

		a.shutDown()
		b.takeOver(SendCurrent)
		b.must(b.mirror.tend(t.Context()))
		b.expect(counts{"waiting": 1})
	})
}

func TestDamagedDirectoryKeepsItsCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		file := a.accept("deferred", "waiting")
		a.pass(agePromised)

		a.stopService()
		a.beforeStep = func(_ *server, st step) error {
			if st.name == filepath.Dir(file) {
				return syscall.EIO
			}
			return nil
		}
		a.startService()
		a.pass(2 * troubleAfter)
		if s := a.mirror.Status(); len(b.listCopies()) != 1 || !errors.Is(s.Trouble, errNoQueue) {
			t.Errorf("the copies are %q, and the status is %+v", b.listCopies(), s)
		}
	})
}

func TestServerThatMissedTheRetirementDeletesOnlyCopiesWithAnOriginal(t *testing.T) {
	for _, isSpoolLost := range []bool{false, true} {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept(hold, "held")
			a.pass(agePromised)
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
		a.pass(agePromised)
		a.shutDown()
		b.takeOver(SendCurrent)
		b.must(b.mirror.Retire(t.Context()))
		b.mirror.IsOff = true

		a.boot()
		a.expect(counts{"taken": 1})

		// The file that was moved aside also expires while the mirror is off.
		then := time.Now().Add(-asideTime - time.Hour)
		a.must(os.Chtimes(filepath.Dir(a.list(asideDir)[0]), then, then))
		a.mirror.IsOff = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		a.mirror.Run(ctx)
		if aside := a.list(asideDir); aside != nil {
			t.Errorf("after a week, aside are %q", aside)
		}
	})
}
