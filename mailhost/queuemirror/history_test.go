package queuemirror

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// saveImage snapshots a server's disk and returns a function that boots the
// server from that image.
func (s *server) saveImage() (restore func()) {
	image := filepath.Join(makeFastDir(s.t), "image")
	s.must(exec.Command("cp", "-a", s.home, image).Run())
	return func() {
		s.shutDown()
		s.must(errors.Join(os.RemoveAll(s.home), exec.Command("cp", "-a", image, s.home).Run()))
		s.boot()
	}
}

func TestCloneWithLongerHistoryIsNotMistakenForTheOriginal(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.runFor(unmirroredThreshold)
		startOriginal := a.saveImage()
		for range 3 {
			a.accept("deferred", "sent")
			a.runFor(unmirroredThreshold)
			a.flush()
		}
		a.runFor(unmirroredThreshold)
		startClone := a.saveImage()

		startOriginal()
		a.accept("deferred", "only in the original")
		a.runFor(unmirroredThreshold)
		startClone()
		a.runFor(10 * time.Second)
		b.expect(counts{"sent": 3, "only in the original": 1})
	})
}

func TestSpoolThatIsRolledBackUnderTheServiceIsTakenOver(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "older")
		a.runFor(unmirroredThreshold)
		history := filepath.Join(a.dir, historyFile)
		backup, err := os.ReadFile(history)
		a.must(err)
		newer := a.accept("deferred", "newer")
		a.runFor(unmirroredThreshold)

		a.must(errors.Join(os.Remove(newer), os.WriteFile(history, backup, 0o600)))
		a.runFor(10 * time.Second)
		b.expect(counts{"older": 1, "newer": 1})
	})
}

func TestRestoredReceiverDropsTheCopiesOfSentMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "first")
		a.runFor(unmirroredThreshold)
		restore := b.saveImage()

		a.stopService()
		a.startService()
		a.accept("deferred", "second")
		a.runFor(unmirroredThreshold)
		a.flush()

		restore()
		a.runFor(20 * time.Second)
		b.expect(counts{"first": 1, "second": 1})
		if copies := b.listCopies(); copies != nil {
			t.Errorf("got copies %q, want none", copies)
		}
	})
}

func TestManyFailedCallsCauseNoTakeover(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "first")
		a.runFor(unmirroredThreshold)

		b.beforeStep = func(_ *server, st step) error {
			if filepath.Base(st.to) == markFile {
				return syscall.ENOSPC
			}
			return nil
		}
		a.accept("deferred", "second")
		a.runFor(2 * maxSessions * roundInterval)
		b.beforeStep = nil
		a.runFor(unmirroredThreshold)
		if len(b.listCopies()) != 2 || b.list(incoming) != nil {
			t.Errorf("got copies %q and incoming files %q, want two copies and no takeover", b.listCopies(), b.list(incoming))
		}
	})
}

func TestRetireOfASpoolThatWasRolledBackKeepsTheLastCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "newer")
		a.runFor(unmirroredThreshold)
		a.stopService()
		a.must(errors.Join(os.Remove(a.list("deferred")[0]), os.Remove(filepath.Join(a.dir, historyFile))))
		a.startService()

		a.must(a.mirror.Retire(t.Context()))
		if err := b.mirror.Retire(t.Context()); !errors.Is(err, ErrStranded) || len(b.listCopies()) != 1 {
			t.Errorf("got error %v and copies %q, want ErrStranded and one copy", err, b.listCopies())
		}
	})
}
