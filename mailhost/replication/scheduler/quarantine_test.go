package scheduler

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// seededPair is a pair of model servers with the same messages in the Work folder.
type seededPair struct {
	*history
	t *testing.T
}

func testSeededPair(t *testing.T, letters int, test func(seededPair)) {
	synctest.Test(t, func(t *testing.T) {
		p := seededPair{history: newModelHistory(1, time.Now), t: t}
		p.runRound()
		p.servers[local].logIn()
		for range letters {
			p.servers[local].act(action{kind: writes, target: "Work", letter: p.addLetter()})
		}
		p.runRounds()
		test(p)
	})
}

// testWatchedPair is like testSeededPair, but uses fingerprints, as production
// does. INBOX also has one message.
func testWatchedPair(t *testing.T, letters int, test func(seededPair)) {
	synctest.Test(t, func(t *testing.T) {
		p := seededPair{history: newModelHistory(1, time.Now), t: t}
		p.useFingerprints()
		p.runRound()
		p.send(p.addLetter(), false)
		for range letters {
			p.saveTo("Work")
		}
		p.runRounds()
		test(p)
	})
}

// saveTo has the user save a new message on the active server.
func (p seededPair) saveTo(folder string) int {
	n := p.addLetter()
	p.servers[p.active].act(action{kind: writes, target: folder, letter: n})
	return n
}

func (r Result) isAllClear() bool {
	return r.Err == nil && len(r.Failed)+len(r.Exceptions)+len(r.Quarantined) == 0 && r.Damage == replication.Undamaged
}

// filteredServers lets a test answer some commands in place of the model.
type filteredServers struct {
	servers
	answer func(side, doveadm.Command) ([]byte, error)
}

func (f filteredServers) Execute(ctx context.Context, s side, c doveadm.Command) ([]byte, error) {
	if out, err := f.answer(s, c); out != nil || err != nil {
		return out, err
	}
	return f.servers.Execute(ctx, s, c)
}

// intercept passes each command to answer until the service is restarted. The
// model runs the commands for which it returns nil and no error.
func (p seededPair) intercept(answer func(side, doveadm.Command) ([]byte, error)) {
	filtered := filteredServers{servers: p.history, answer: answer}
	p.service.servers, p.service.site.Servers = filtered, filtered
}

func (p seededPair) runRounds() Result {
	p.runRound()
	p.runRound()
	return p.runRound()
}

func (p seededPair) loseFiles(count int) {
	for _, m := range p.listFolders(p.active, "Work")[:count] {
		p.servers[p.active].loseFile(m)
	}
}

func (p seededPair) runRequest(wanted replication.Action) replication.Answer {
	answer := p.enqueueRequest(wanted)
	p.runRounds()
	return *answer
}

func (p seededPair) expect(s side, pattern string, want int) {
	p.t.Helper()
	if got := p.listFolders(s, pattern); len(got) != want {
		p.t.Errorf("server %d has %d messages in %s, want %d", s, len(got), pattern, want)
	}
}

func (r Result) hasSuspension() bool {
	return slices.ContainsFunc(r.Failed, func(f Failure) bool { return f.State == replication.Suspended })
}

func TestSmallLossIsQuarantinedWhileReplicationContinues(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.loseFiles(2)
		p.servers[local].act(action{kind: writes, target: "Sent", letter: p.addLetter()})

		if r := p.runRounds(); len(r.Failed) > 0 {
			p.t.Errorf("mailbox failed: %v", r.Failed)
		}
		p.expect(peer, quarantinePrefix+"*", 2)
		p.expect(peer, "Sent", 1)
	})
}

func TestMassLossSuspendsTheMailbox(t *testing.T) {
	for name, c := range map[string]struct {
		letters int
		losses  []int // only the last one suspends the mailbox
	}{
		"most of the mail":           {letters: 40, losses: []int{21}},
		"most of it in three rounds": {letters: 40, losses: []int{10, 10, 1}},
		"more than a hundred in all": {letters: 300, losses: []int{100, 1}},
		"eleven of a small mailbox":  {letters: 12, losses: []int{10, 1}},
	} {
		testSeededPair(t, c.letters, func(p seededPair) {
			for i, count := range c.losses {
				p.loseFiles(count)
				if got, want := p.runRounds().hasSuspension(), i == len(c.losses)-1; got != want {
					p.t.Errorf("%s: after loss %d, suspended = %t, want %t", name, i, got, want)
				}
			}

			kept := slices.Concat(p.listFolders(peer, "Work"), p.listFolders(peer, quarantinePrefix+"*"))
			if len(kept) != c.letters {
				p.t.Errorf("%s: the passive server has %d of %d messages", name, len(kept), c.letters)
			}
		})
	}
}

func TestEmptyVolumeSuspendsEvenASmallMailbox(t *testing.T) {
	testSeededPair(t, 2, func(p seededPair) {
		p.servers[local].loseVolume()

		if r := p.runRounds(); !r.hasSuspension() {
			p.t.Errorf("the mailbox is not suspended: %v", r.Failed)
		}
		p.expect(peer, "Work", 2)
	})
}

func TestQuarantineNeverExpires(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()

		time.Sleep(400 * 24 * time.Hour)
		p.runRounds()
		p.expect(peer, quarantinePrefix+"*", 2)
	})
}

func TestRecoveryRestoresQuarantinedMailAndLiftsASuspension(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()
		p.loseFiles(30)
		p.runRounds()

		if got := p.runRequest(replication.RecoverMissing); got.Count != 32 {
			p.t.Errorf("got answer %+v, want 32 messages", got)
		}
		p.expect(local, "Work", 40)
		p.expect(peer, "Work", 40)
		p.expect(peer, quarantinePrefix+"*", 0)
	})
}

func TestQuarantinedMailIsRecoveredAfterAFailover(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()
		p.activate()
		p.runRounds()

		p.runRequest(replication.RecoverMissing)
		p.expect(peer, "Work", 5)
		p.expect(local, "Work", 5)
	})
}

func TestQuarantinedMailReturnsToAFolderThatTheUserHasDeleted(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(1)
		p.runRounds()
		p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
		p.runRounds()

		p.runRequest(replication.RecoverMissing)
		p.expect(local, "Work", 1)
	})
}

func TestRecoverySkipsResubmittedMail(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		n := p.addLetter()
		p.letters[n].id = mail.NewID(mail.At(time.Now()), 1, 0)
		p.send(n, false)
		p.runRounds()
		p.servers[local].loseFile(p.listFolders(local, "INBOX")[0])
		p.runRounds()
		p.send(n, true)

		p.runRequest(replication.RecoverMissing)
		p.expect(local, "INBOX", 1)
	})
}

func TestAcceptedLossLiftsASuspensionAndIsKeptForThirtyDays(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()
		p.loseFiles(30)
		p.runRounds()

		if got := p.runRequest(replication.ListMissing); len(got.Messages) != 32 {
			p.t.Errorf("listed %d messages, want 32", len(got.Messages))
		}
		p.runRequest(replication.AcceptLoss)
		p.expect(peer, "Work", 8)

		time.Sleep(29 * 24 * time.Hour)
		p.runRounds()
		p.expect(peer, acceptedPrefix+"*", 32)

		time.Sleep(2 * 24 * time.Hour)
		p.runRounds()
		p.expect(peer, acceptedPrefix+"*", 0)
	})
}

// Dovecot may notice the missing files at any step of a round.
func TestFilesMayVanishFromAPurgedFolder(t *testing.T) {
	for step := range 20 {
		testSeededPair(t, 40, func(p seededPair) {
			_ = statedir.Store(p, purgeListFile, PurgeList{Folders: []string{"Work"}}) // fails only in a round
			p.servers[local].act(action{kind: writes, target: "Sent", letter: p.addLetter()})
			p.runRoundWith(step, func() { p.loseFiles(30) })

			if r := p.runRounds(); len(r.Failed) > 0 {
				p.t.Errorf("step %d: mailbox failed: %v", step, r.Failed)
			}
			p.expect(peer, quarantinePrefix+"*", 0)
		})
	}
}

func TestFileThatIsLostDuringARoundReturnsToItsFolder(t *testing.T) {
	for step := range 20 {
		testSeededPair(t, 5, func(p seededPair) {
			p.servers[local].act(action{kind: writes, target: "Sent", letter: p.addLetter()})
			p.runRoundWith(step, func() { p.loseFiles(1) })
			p.runRounds()

			p.runRequest(replication.RecoverMissing)
			p.expect(local, "Work", 5)
		})
	}
}

func TestCopyAndLaterDeletionLeaveOneMessageOnThePassiveServer(t *testing.T) {
	testSeededPair(t, 1, func(p seededPair) {
		p.mustExecute(local, doveadm.Command{Name: "copy", Args: []string{"INBOX", "mailbox", "Work"}})
		p.runRounds()
		p.servers[local].act(action{kind: deletes, folder: "Work", uid: p.listFolders(local, "Work")[0].UID})
		p.runRounds()

		p.expect(peer, "*", 1)
		p.expect(peer, removedPattern, 0)
	})
}

func TestExpiredMailLeavesThePassiveServer(t *testing.T) {
	testSeededPair(t, 3, func(p seededPair) {
		p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
		p.runRounds()
		p.mustChange(local, mailbox.Client.Destroy, mailbox.InFolders(mail.ExpungedFolder))
		p.runRounds()

		p.expect(peer, "*", 0)
		p.expect(peer, removedPattern, 0)
	})
}

func TestRepeatedRecoveryRestoresEveryFolder(t *testing.T) {
	testWatchedPair(t, 5, func(p seededPair) {
		server := p.servers[local].(*modelServer)
		for _, m := range server.home.folders["Work"].messages { // as with IMAP COPY
			server.store("Trash", m)
		}
		p.runRounds()
		server.loseVolume()
		p.runRounds()

		syncs := 0
		p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
			if c.Name == "sync" && slices.Contains(c.Args, "-m") {
				if syncs++; syncs == 3 { // after INBOX and Trash
					return nil, errBroken
				}
			}
			return nil, nil
		})
		if answer := p.runRequest(replication.RecoverMissing); answer.Failure == "" {
			t.Fatal("the first recovery succeeded")
		}

		p.runRequest(replication.RecoverMissing)
		p.expect(local, "Work", 5)
		p.expect(local, "Trash", 5)
	})
}

func TestPurgeBeforeAFailoverIsNotDamage(t *testing.T) {
	for name, c := range map[string]struct {
		files, saved, left int
	}{
		"some of the mail":       {files: 1, left: 4},
		"all of the mail":        {files: 5, left: 5}, // dsync can't tell them from new mail on the other server
		"with unreplicated mail": {files: 1, saved: 1, left: 4},
	} {
		testSeededPair(t, 5, func(p seededPair) {
			_ = statedir.Store(p, purgeListFile, PurgeList{Folders: []string{"Work"}}) // fails only in a round
			p.loseFiles(c.files)
			for range c.saved {
				p.saveTo("Sent")
			}
			p.activate()
			p.servers[peer].logIn()

			if r := p.runRounds(); !r.isAllClear() || len(p.world.archived) > 0 {
				t.Errorf("%s: mailbox was reseeded or failed: %+v", name, r)
			}
			p.expect(peer, "Work", c.left)
			p.expect(peer, "Sent", c.saved)
		})
	}
}
