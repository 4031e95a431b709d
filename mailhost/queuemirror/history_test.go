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

// saveImage copies the disk of a server, and returns a function that boots the server from that image.
func (s *server) saveImage() (restore func()) {
	image := filepath.Join(makeFastDir(s.t), "image")
	s.must(exec.Command("cp", "-a", s.home, image).Run())
	return func() {
		s.shutDown()
		s.must(errors.Join(os.RemoveAll(s.home), exec.Command("cp", "-a", image, s.home).Run()))
		s.boot()
	}
}

func TestCloneThatHasStoredMoreDoesNotPassForTheOriginal(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.pass(agePromised)
		startOriginal := a.saveImage()
		for range 3 {
			a.accept("deferred", "sent")
			a.pass(agePromised)
			a.flush()
		}
		a.pass(agePromised)
		startClone := a.saveImage()

		startOriginal()
		a.accept("deferred", "only in the original")
		a.pass(agePromised)
		startClone()
		a.pass(10 * time.Second)
		b.expect(counts{"sent": 3, "only in the original": 1})
	})
}

func TestSpoolThatIsRolledBackUnderTheServiceIsTakenOver(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "older")
		a.pass(agePromised)
		history := filepath.Join(a.dir, historyFile)
		backup, err := os.ReadFile(history)
		a.must(err)
		newer := a.accept("deferred", "newer")
		a.pass(agePromised)

		a.must(errors.Join(os.Remove(newer), os.WriteFile(history, backup, 0o600)))
		a.pass(10 * time.Second)
		b.expect(counts{"older": 1, "newer": 1})
	})
}

func TestRestoredReceiverDropsTheCopiesOfSentMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "first")
		a.pass(agePromised)
		restore := b.saveImage()

		a.stopService()
		a.startService()
		a.accept("deferred", "second")
		a.pass(agePromised)
		a.flush()

		restore()
		a.pass(20 * time.Second)
		b.expect(counts{"first": 1, "second": 1})
		if copies := b.listCopies(); copies != nil {
			t.Errorf("the copies %q are left", copies)
		}
	})
}

func TestManyFailedCallsCauseNoTakeover(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "first")
		a.pass(agePromised)

		b.beforeStep = func(_ *server, st step) error {
			if filepath.Base(st.to) == setMark {
				return syscall.ENOSPC
			}
			return nil
		}
		a.accept("deferred", "second")
		a.pass(2 * sessionsMax * roundInterval)
		b.beforeStep = nil
		a.pass(agePromised)
		if len(b.listCopies()) != 2 || b.list(incoming) != nil {
			t.Errorf("the copies are %q, and taken over are %q", b.listCopies(), b.list(incoming))
		}
	})
}

func TestRetireOfASpoolThatWasRolledBackKeepsTheLastCopies(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "newer")
		a.pass(agePromised)
		a.stopService()
		a.must(errors.Join(os.Remove(a.list("deferred")[0]), os.Remove(filepath.Join(a.dir, historyFile))))
		a.startService()

		a.must(a.mirror.Retire(t.Context()))
		if err := b.mirror.Retire(t.Context()); !errors.Is(err, ErrStranded) || len(b.listCopies()) != 1 {
			t.Errorf("got %v, and the copies %q", err, b.listCopies())
		}
	})
}
