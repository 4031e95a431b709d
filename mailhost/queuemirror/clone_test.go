package queuemirror

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// clone copies a server's disk. Each call to the returned function switches
// between the original and the clone, then waits for that machine's queue to be
// mirrored.
func (s *server) clone() (alternate func()) {
	idle := filepath.Join(makeFastDir(s.t), "clone")
	s.must(exec.Command("cp", "-a", s.home, idle).Run())
	return func() {
		s.stopService()
		s.must(errors.Join(os.Rename(s.home, idle+".next"), os.Rename(idle, s.home), os.Rename(idle+".next", idle)))
		s.startService()
		s.runFor(2 * unmirroredThreshold)
	}
}

func TestCloneCausesOnlyOneTakeover(t *testing.T) {
	for name, choice := range map[string]TakeoverMode{"send": SendAll, "discard": Discard} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(t *testing.T, a, b *server) {
				a.runFor(unmirroredThreshold)
				alternate := a.clone()
				a.accept("deferred", "original")
				a.runFor(unmirroredThreshold)
				alternate()
				a.accept("deferred", "clone")
				a.runFor(unmirroredThreshold)

				// This outlasts cloneWindow, and ends on the original.
				for range 7 {
					time.Sleep(cloneWindow / 4)
					b.stopService()
					b.startService()
					a.runFor(unmirroredThreshold)
					alternate()
				}
				if s := b.mirror.Status(); len(b.list(incoming)) != 1 || !s.SuspectsClone || s.Stranded != 2 {
					t.Fatalf("took over %q with status %+v, want one takeover and two waiting copies", b.list(incoming), s)
				}

				time.AfterFunc(silenceThreshold/2, a.work)
				if n, err := b.mirror.TakeOver(t.Context(), SendCurrent); n != 0 || !errors.As(err, new(StaleError)) {
					t.Fatalf("took over %d messages without confirmation, error %v; want none and a StaleError", n, err)
				}
				time.Sleep(2 * cloneWindow)
				a.runFor(unmirroredThreshold)
				if !b.mirror.Status().SuspectsClone {
					t.Error("clone warning cleared before the admin made a decision")
				}

				time.AfterFunc(silenceThreshold/2, a.work)
				b.takeOver(choice)
				a.runFor(silenceThreshold)

				// The clone consumed the notes of the first takeover, hence the duplicate.
				want := counts{"original": 2}
				if choice == SendAll {
					want["clone"] = 1
				}
				b.expect(want)
				if s := b.mirror.Status(); s.SuspectsClone || s.Stranded != 0 {
					t.Errorf("status after the decision: %+v", s)
				}
			})
		})
	}
}

func TestCloneWithItsOwnSpoolCausesOneTakeoverOfEach(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		alternate := a.clone() // before the spool has an ID
		for range 6 {
			a.accept("deferred", "waiting")
			a.runFor(unmirroredThreshold)
			alternate()
		}
		if s := b.mirror.Status(); len(b.list(incoming)) != 2 || !s.SuspectsClone || s.Stranded != 4 {
			t.Errorf("took over %q with status %+v, want two takeovers and four waiting copies", b.list(incoming), s)
		}
	})
}

func TestCloneDoesNotTakeOverTheOtherServersMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.runFor(unmirroredThreshold)
		alternate := a.clone()
		for range 4 {
			b.accept("deferred", "waiting")
			a.runFor(unmirroredThreshold)
			alternate()
		}
		if left := b.list("deferred"); len(left) != 4 {
			t.Errorf("got deferred files %q, want 4", left)
		}
	})
}

func TestRollbacksFarApartAreBothTakenOver(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.runFor(unmirroredThreshold)
		restore := a.saveImage()
		for _, recipient := range []string{"first", "second"} {
			a.accept("deferred", recipient)
			a.runFor(unmirroredThreshold)
			restore()
			a.runFor(silenceThreshold)
			time.Sleep(cloneWindow)
		}
		b.expect(counts{"first": 1, "second": 1})
	})
}

func TestCorruptCopyDoesNotReplaceAnIntactOne(t *testing.T) {
	for damaged := range 2 {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept("deferred", "waiting")
			a.runFor(unmirroredThreshold)
			a.shutDown()
			dir := filepath.Dir(b.listCopies()[0])
			b.must(errors.Join(exec.Command("cp", "-a", dir, dir+".1").Run(), os.Rename(dir, dir+".2")))
			b.must(os.Truncate(b.listCopies()[damaged], 40))

			b.must(b.mirror.withStore(store.deduplicateDetached))
			b.takeOver(SendAll)
			b.expect(counts{"waiting": 1})
		})
	}
}
