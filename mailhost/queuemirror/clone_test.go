package queuemirror

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// clone copies a server's disk. The returned function switches to the other of
// the two machines, and waits until its queue has been mirrored.
func (s *server) clone() (alternate func()) {
	idle := filepath.Join(makeFastDir(s.t), "clone")
	s.must(exec.Command("cp", "-a", s.home, idle).Run())
	return func() {
		s.stopService()
		s.must(errors.Join(os.Rename(s.home, idle+".next"), os.Rename(idle, s.home), os.Rename(idle+".next", idle)))
		s.startService()
		s.pass(2 * agePromised)
	}
}

func TestCloneCausesOnlyOneTakeover(t *testing.T) {
	for name, choice := range map[string]Choice{"send": SendAll, "discard": Discard} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(t *testing.T, a, b *server) {
				a.pass(agePromised)
				alternate := a.clone()
				a.accept("deferred", "original")
				a.pass(agePromised)
				alternate()
				a.accept("deferred", "clone")
				a.pass(agePromised)

				// This outlasts cloneWindow, and ends on the original.
				for range 7 {
					time.Sleep(cloneWindow / 4)
					b.stopService()
					b.startService()
					a.pass(agePromised)
					alternate()
				}
				if s := b.mirror.Status(); len(b.list(incoming)) != 1 || !s.SuspectsClone || s.Stranded != 2 {
					t.Fatalf("took over %q with status %+v, want one takeover and two waiting copies", b.list(incoming), s)
				}

				time.AfterFunc(quietAfter/2, a.work)
				if n, err := b.mirror.TakeOver(t.Context(), SendCurrent); n != 0 || !errors.As(err, new(StaleError)) {
					t.Fatalf("took over %d messages without consent: %v", n, err)
				}
				time.Sleep(2 * cloneWindow)
				a.pass(agePromised)
				if !b.mirror.Status().SuspectsClone {
					t.Error("the warning ended without a decision")
				}

				time.AfterFunc(quietAfter/2, a.work)
				b.takeOver(choice)
				a.pass(quietAfter)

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
			a.pass(agePromised)
			alternate()
		}
		if s := b.mirror.Status(); len(b.list(incoming)) != 2 || !s.SuspectsClone || s.Stranded != 4 {
			t.Errorf("took over %q with status %+v, want two takeovers and four waiting copies", b.list(incoming), s)
		}
	})
}

func TestCloneDoesNotTakeOverTheOtherServersMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.pass(agePromised)
		alternate := a.clone()
		for range 4 {
			b.accept("deferred", "waiting")
			a.pass(agePromised)
			alternate()
		}
		if left := b.list("deferred"); len(left) != 4 {
			t.Errorf("only %q are still queued", left)
		}
	})
}

func TestRollbacksFarApartAreBothTakenOver(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.pass(agePromised)
		restore := a.saveImage()
		for _, recipient := range []string{"first", "second"} {
			a.accept("deferred", recipient)
			a.pass(agePromised)
			restore()
			a.pass(quietAfter)
			time.Sleep(cloneWindow)
		}
		b.expect(counts{"first": 1, "second": 1})
	})
}

func TestDamagedCopyDoesNotReplaceAnIntactOne(t *testing.T) {
	for damaged := range 2 {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept("deferred", "waiting")
			a.pass(agePromised)
			a.shutDown()
			dir := filepath.Dir(b.listCopies()[0])
			b.must(errors.Join(exec.Command("cp", "-a", dir, dir+".1").Run(), os.Rename(dir, dir+".2")))
			b.must(os.Truncate(b.listCopies()[damaged], 40))

			b.must(b.mirror.useStore(store.deduplicateDetached))
			b.takeOver(SendAll)
			b.expect(counts{"waiting": 1})
		})
	}
}
