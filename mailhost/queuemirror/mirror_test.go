package queuemirror

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

type counts = map[string]int

func TestTakeoverDeliversToEachPendingRecipientOnce(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		alias := a.accept("active", "done", "reject:bounced", "pending")
		held, deleted := a.accept("deferred", "held"), a.accept("deferred", "deleted")
		expiring, requeued := a.accept("deferred", "expiring"), a.accept("deferred", "requeued")
		a.runFor(3 * time.Second)

		a.attempt(alias)
		a.attempt(alias)
		a.move(held, hold)
		a.move(requeued, maildrop)
		a.must(errors.Join(os.Remove(deleted), os.Chmod(expiring, modeReady|modeExpire)))
		a.accept(incoming, "new")
		a.runFor(unmirroredThreshold)

		a.shutDown()
		b.takeOver(SendCurrent)
		b.takeOver(SendCurrent)
		for _, file := range b.list(incoming) {
			info, _ := os.Stat(file)
			if isExpiring := info.Mode()&modeExpire != 0; isExpiring != (b.readPending(file)[0] == "expiring") {
				t.Errorf("file for %q has the wrong mode %s", b.readPending(file), info.Mode())
			}
			if inode := fmt.Sprintf("%X", info.Sys().(*syscall.Stat_t).Ino); info.Name()[5:] != inode {
				t.Errorf("queue ID of %s doesn't match its inode %s", file, inode)
			}
		}

		b.expect(counts{"done": 1, "bounced": 1, "pending": 1, "expiring": 1, "requeued": 1, "new": 1})
		if files := b.list(hold); len(files) != 1 {
			t.Errorf("hold queue has %q, want one message", files)
		}
	})
}

func TestNewAndIncompleteFilesAreNotMirrored(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept(incoming, "quick")
		a.must(os.Chmod(a.accept(incoming, "incomplete"), 0o600))
		a.work()
		if copies := b.listCopies(); copies != nil {
			t.Errorf("got copies %q of files that are too new to mirror", copies)
		}

		a.runFor(unmirroredThreshold)
		if copies := b.listCopies(); len(copies) != 1 {
			t.Errorf("got copies %q, want only the complete file", copies)
		}
	})
}

func TestSuccessorIsMirroredBeforeItsParentIsDropped(t *testing.T) {
	for _, way := range []string{"filter", "pipe", "reject"} {
		withPair(t, func(t *testing.T, a, b *server) {
			file := a.accept("active", way+":heir")
			a.runFor(unmirroredThreshold)
			for len(a.list("active")) > 0 {
				a.advance(file)
			}
			time.AfterFunc(333*time.Millisecond, a.pickUp)
			a.work()

			a.shutDown()
			b.takeOver(SendCurrent)
			b.expect(counts{"heir": 1})
		})
	}
}

// This test runs in real time because recent ctimes aren't trusted.
func TestUnchangedFileIsSentOnce(t *testing.T) {
	a, b := newPair(t)
	var sent int
	a.afterCall = func(request any) error {
		if d, ok := request.(PutRequest); ok {
			sent += len(d.Copies)
		}
		return nil
	}
	file := a.accept("deferred", "first", "second")
	for len(b.listCopies()) == 0 {
		time.Sleep(ctimeGranularity)
		a.work()
	}

	file = a.move(file, "active")
	a.work()
	a.stopService()
	a.startService()
	time.Sleep(2 * ctimeGranularity)
	a.work()
	if sent != 1 {
		t.Errorf("file was sent %d times after a retry and a restart, want 1", sent)
	}

	a.attempt(file)
	a.work()
	if sent != 2 {
		t.Errorf("file was sent %d times after a delivery, want 2", sent)
	}
}

func TestOnlyADeadServerIsTakenOverAfterAnHour(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	cases := map[string]struct {
		fail    func(a *server)
		isTaken bool
	}{
		"it is dead":                 {fail: (*server).shutDown, isTaken: true},
		"its service is stopped":     {fail: (*server).stopService},
		"its member is stopped":      {fail: func(a *server) { a.member = MemberDown }},
		"only Postfix runs":          {fail: func(a *server) { a.shutDown(); a.isPostfixDown.Store(false) }},
		"the link to it is cut":      {fail: func(a *server) { a.other.isPartitioned = true }},
		"there is no quorum":         {fail: func(a *server) { a.shutDown(); a.member = MemberUnknown }},
		"it has rebooted":            {fail: func(a *server) { a.shutDown(); a.runFor(2 * time.Minute); a.boot() }},
		"it died after its service":  {fail: func(a *server) { a.stopService(); a.runFor(2 * time.Minute); a.shutDown() }},
		"it died after the survivor": {fail: func(a *server) { a.other.shutDown(); a.runFor(2 * time.Minute); a.shutDown(); a.other.boot() }},
		"the survivor has rebooted since": {isTaken: true, fail: func(a *server) {
			a.shutDown()
			a.runFor(time.Minute)
			a.other.shutDown()
			a.other.boot()
		}},
		"it ran again without its service": {fail: func(a *server) {
			a.shutDown()
			a.runFor(time.Minute)
			a.member = MemberUp
			a.runFor(2 * time.Minute)
			a.shutDown()
		}},
		"it ran again and has an empty set too": {fail: func(a *server) {
			a.must(os.Mkdir(filepath.Join(a.other.mirror.Dir, copiesDir, "old.detached"), 0o700))
			a.shutDown()
			a.runFor(time.Minute)
			a.member = MemberUp
			a.runFor(2 * time.Minute)
			a.shutDown()
		}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(t *testing.T, a, b *server) {
				a.accept("deferred", "waiting")
				a.runFor(unmirroredThreshold)
				c.fail(a)

				a.runFor(50 * time.Minute)
				if files := b.list(incoming); files != nil {
					t.Fatalf("taken over within the hour: %q", files)
				}
				a.runFor(20 * time.Minute)
				if isTaken := b.list(incoming) != nil; isTaken != c.isTaken {
					t.Errorf("taken over = %t, want the opposite", isTaken)
				}
			})
		})
	}
}

func TestStaleCopiesNeedConfirmation(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for choice, want := range map[TakeoverMode]counts{SendAll: {"old": 1}, Discard: {}} {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept("deferred", "old")
			a.runFor(unmirroredThreshold)
			a.stopService()
			a.runFor(10 * time.Minute)
			a.replaceDisk()
			a.boot()
			a.runFor(time.Minute)

			_, err := b.mirror.TakeOver(t.Context(), SendCurrent)
			if stale, ok := errors.AsType[StaleError](err); !ok || stale.Messages != 1 || stale.Age < 10*time.Minute {
				t.Fatalf("got %v", err)
			}
			if n := b.mirror.Status().Stranded; n != 1 {
				t.Errorf("got %d stranded messages, want 1", n)
			}
			b.expect(counts{})

			b.takeOver(choice)
			b.runFor(maintainInterval)
			b.expect(want)
			if n := b.mirror.Status().Stranded; n != 0 {
				t.Errorf("%d messages are still stranded", n)
			}
		})
	}
}

func TestRunningServerKeepsItsMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "waiting")
		a.runFor(unmirroredThreshold)
		time.AfterFunc(silenceThreshold/2, a.work)
		if n, err := b.mirror.TakeOver(t.Context(), SendAll); n != 0 || err != nil {
			t.Errorf("took over %d messages, error %v; want 0 and no error", n, err)
		}
	})
}

func TestNewSpoolCausesATakeoverButEmptyQueueDoesNot(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "sent")
		a.runFor(unmirroredThreshold)
		a.stopService()
		a.flush()
		a.startService()
		a.runFor(10 * time.Second)
		b.expect(counts{"sent": 1})

		a.accept("deferred", "lost")
		a.runFor(unmirroredThreshold)
		a.shutDown()
		a.runFor(10 * time.Minute)
		a.replaceDisk()
		a.boot()
		a.runFor(10 * time.Second)
		b.expect(counts{"sent": 1, "lost": 1})
	})
}

func TestSpoolThatVanishesUnderTheServiceIsTakenOver(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "lost")
		a.runFor(unmirroredThreshold)
		a.must(os.RemoveAll(a.dir))
		a.install()
		a.runFor(10 * time.Second)
		b.expect(counts{"lost": 1})
	})
}

func TestSpoolFromABackupDoesNotDropNewerMail(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.runFor(unmirroredThreshold)
		a.must(exec.Command("cp", "-a", a.dir, a.dir+".backup").Run())
		a.accept("deferred", "newer")
		a.runFor(unmirroredThreshold)

		a.shutDown()
		a.must(errors.Join(os.RemoveAll(a.dir), os.Rename(a.dir+".backup", a.dir)))
		a.boot()
		a.runFor(10 * time.Second)
		b.expect(counts{"newer": 1})
	})
}

func TestReturningServerMovesAsideOnlyWhatTheOtherOneHas(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.attempt(a.accept("active", "reject:bounced", "taken"))
		requeued, reused, damaged := a.accept("deferred", "requeued"), a.accept("deferred", "first"), a.accept("deferred", "damaged")
		a.runFor(unmirroredThreshold)
		a.accept(incoming, "uncopied")
		a.move(requeued, maildrop)
		a.shutDown()

		copies, _ := filepath.Glob(filepath.Join(b.mirror.Dir, copiesDir, "*", filepath.Base(damaged)))
		a.must(os.Truncate(copies[0], 40))
		b.takeOver(SendCurrent)
		a.must(os.Rename(a.accept("deferred", "with the same name"), reused))
		a.boot()
		a.expect(counts{"bounced": 1, "taken": 1, "requeued": 1, "first": 1, "with the same name": 1, "damaged": 1, "uncopied": 1})

		aside := a.list(asideDir)
		if len(aside) != 3 || a.list("bounce") != nil {
			t.Fatalf("want two messages and a log aside, got %q", aside)
		}
		for age, want := range []int{3, 0} {
			then := time.Now().Add(-time.Duration(6+age)*24*time.Hour - time.Hour)
			a.must(os.Chtimes(filepath.Dir(aside[0]), then, then))
			if a.work(); len(a.list(asideDir)) != want {
				t.Errorf("after %d days, wrong number of files set aside: %q", 6+age, a.list(asideDir))
			}
		}
	})
}

func TestNothingIsMovedAsideUnlessTheOtherQueueHasIt(t *testing.T) {
	faults := map[string]func(b *server){
		"it cannot be written": func(b *server) {
			b.must(os.Remove(filepath.Join(b.dir, hold)))
			if _, err := b.mirror.TakeOver(b.t.Context(), SendCurrent); err == nil {
				b.t.Error("takeover succeeded, want an error")
			}
		},
		"it was lost since": func(b *server) {
			b.takeOver(SendCurrent)
			b.must(os.RemoveAll(b.dir))
			b.install()
		},
	}
	for name, fault := range faults {
		withPair(t, func(t *testing.T, a, b *server) {
			a.accept(hold, "held")
			a.runFor(unmirroredThreshold)
			a.shutDown()
			fault(b)

			a.boot()
			a.runFor(unmirroredThreshold)
			if len(a.list(hold)) != 1 {
				t.Errorf("%s, but the message was removed from the original queue", name)
			}
		})
	}
}

func TestFloodIsLimitedToAQuarterOfFreeSpaceAndReported(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	withPair(t, func(t *testing.T, a, b *server) {
		const size, disk = 20_000, 1_000_000
		b.limitDisk(disk)
		a.runFor(unmirroredThreshold)
		for range 30 {
			a.accept("deferred", strings.Repeat("x", size-len("P \n")))
		}

		a.runFor(time.Minute)
		if s := a.mirror.Status(); len(b.listCopies()) != 10 || s.Queued != 30 || s.Unmirrored != 20 || s.Problem != nil {
			t.Errorf("%d copies, status %+v", len(b.listCopies()), s)
		}
		a.runFor(time.Minute)
		if s := a.mirror.Status(); !errors.Is(s.Problem, errNoSpace) {
			t.Errorf("status %+v", s)
		}

		for _, file := range a.list("deferred")[:25] {
			a.must(os.Remove(file))
		}
		a.runFor(unmirroredThreshold)
		if s := a.mirror.Status(); len(b.listCopies()) != 5 || s.Unmirrored != 0 || s.Problem != nil {
			t.Errorf("after the flood: %d copies, status %+v", len(b.listCopies()), s)
		}
	})
}

func TestLogsCountTowardTheQuota(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	withPair(t, func(t *testing.T, a, b *server) {
		const disk = 1_000_000
		b.limitDisk(disk)
		copied := a.accept("deferred", "first", "second")
		a.runFor(unmirroredThreshold)

		for _, file := range []string{copied, a.accept("deferred", "new")} {
			a.must(os.WriteFile(a.locate("bounce", filepath.Base(file)), make([]byte, disk/2), 0o600))
		}
		a.attempt(copied)
		a.accept("deferred", "small")
		a.runFor(2 * problemThreshold)
		s := a.mirror.Status()
		if len(b.listCopies()) != 2 || b.mirror.fakeFreeBytes() < disk*3/4 || s.Unmirrored != 2 || !errors.Is(s.Problem, errNoSpace) {
			t.Errorf("%d copies, %d bytes free, status %+v", len(b.listCopies()), b.mirror.fakeFreeBytes(), s)
		}
	})
}

func TestReceiverEnforcesTheQuota(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		file := a.accept("deferred", "done", "pending")
		a.runFor(unmirroredThreshold)

		b.limitDisk(0)
		a.accept("deferred", "uncopied")
		a.attempt(file)
		if err := a.sender.runRound(t.Context()); !errors.Is(err, errQuotaExceeded) {
			t.Errorf("sender with an outdated quota got %v, want errQuotaExceeded", err)
		}

		// A copy is still replaced if it doesn't grow.
		a.runFor(unmirroredThreshold)
		a.shutDown()
		b.takeOver(SendCurrent)
		b.expect(counts{"done": 1, "pending": 1})
	})
}

func TestPeerRestartIsNotReportedAsAProblem(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "here")
		b.accept("deferred", "there")
		a.runFor(unmirroredThreshold)

		b.stopService()
		a.runFor(time.Minute)
		if s := a.mirror.Status(); s.Problem != nil || s.Stranded != 0 || s.Unmirrored != 1 {
			t.Errorf("after a minute: %+v", s)
		}
		a.runFor(time.Minute)
		if s := a.mirror.Status(); !errors.Is(s.Problem, errNoResponse) || s.Stranded != 0 {
			t.Errorf("after two minutes: %+v", s)
		}
	})
}

func TestPostfixUserCannotEscapeTheSpool(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		outside := t.TempDir()
		secret := filepath.Join(outside, "SECRET1")
		a.must(os.WriteFile(secret, []byte("P secret\n"), modeReady))

		file := a.accept("deferred", "honest")
		a.must(errors.Join(
			os.Symlink(secret, a.locate(incoming, "ABCDEF1")),
			os.Symlink(outside, filepath.Join(a.dir, "deferred/B")),
			os.Symlink(".", filepath.Join(a.dir, "deferred/C")),
			os.Symlink(secret, a.locate("bounce", filepath.Base(file))),
			syscall.Mkfifo(a.locate("trace", filepath.Base(file)), 0o600),
			syscall.Mkfifo(a.locate("active", "ABCDEF2"), modeReady)))
		if foreign := a.accept(incoming, "of another user"); os.Chown(foreign, os.Geteuid()+1, -1) != nil {
			a.must(os.Remove(foreign)) // requires root
		}
		a.runFor(unmirroredThreshold)
		a.shutDown()

		b.must(errors.Join(os.Rename(b.locate(incoming, ""), b.locate("real", "")), os.Symlink(outside, b.locate(incoming, ""))))
		if _, err := b.mirror.TakeOver(t.Context(), SendCurrent); err == nil {
			t.Error("a symlink was accepted as a queue directory")
		}
		if entries, _ := os.ReadDir(outside); len(entries) != 1 {
			t.Errorf("files were created outside the spool: %v", entries)
		}

		b.must(errors.Join(os.Remove(b.locate(incoming, "")), os.Rename(b.locate("real", ""), b.locate(incoming, ""))))
		b.runFor(maintainInterval)
		b.expect(counts{"honest": 1})
	})
}

func TestRetireDeletesOnlyCopiesWhoseOriginalIsConfirmed(t *testing.T) {
	withPair(t, func(t *testing.T, a, b *server) {
		a.accept("deferred", "here")
		b.accept("deferred", "there")
		a.runFor(unmirroredThreshold)

		a.isPartitioned = true
		if err := a.mirror.Retire(t.Context()); !errors.Is(err, ErrStranded) || len(a.listCopies()) != 1 {
			t.Errorf("with the other server down: got error %v and copies %q, want ErrStranded and one copy", err, a.listCopies())
		}

		a.isPartitioned = false
		a.must(a.mirror.Retire(t.Context()))
		a.mirror.IsOff = true
		for range 3 {
			b.work()
		}
		if s := b.mirror.Status(); a.listCopies() != nil || b.listCopies() != nil || !s.IsOff || s.Problem != nil {
			t.Errorf("got copies %q and %q, status %+v; want no copies and the mirror off", a.listCopies(), b.listCopies(), s)
		}
	})
}

func TestHashedQueuesAreRejected(t *testing.T) {
	if usual, old := CheckHashing([]string{"deferred", "defer"}), CheckHashing([]string{"deferred", "bounce"}); usual != nil || old == nil {
		t.Errorf("got %v for the default and %v for a hashed bounce directory, want only the second to fail", usual, old)
	}
}

func TestFileSizeLimitFollowsMemory(t *testing.T) {
	for memory, want := range map[uint64]int64{0: 256 << 20, 1 << 30: 32 << 20, 64 << 30: 256 << 20} {
		if got := fileSizeLimit(memory); got != want {
			t.Errorf("with %d bytes of memory: got %d, want %d", memory, got, want)
		}
	}
}
