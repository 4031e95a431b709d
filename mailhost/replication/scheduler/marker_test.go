package scheduler

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
)

// A late login or delivery can reach the old server at any step of the first
// job after a switchover.
func TestLoginOnThePassiveServerCausesNoReseed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for step := range 40 {
			h := newModelHistory(1, time.Now)
			h.runRound()
			h.send(h.addLetter(), false)
			h.settle()

			h.activate()
			h.runRoundWith(step, h.servers[local].logIn)
			if last := replication.ReadSummary(h, modelUser); last.NeedsReseed {
				t.Errorf("a login before step %d caused a reseed", step)
			}
		}
	})
}

// A login counts once, however many attempts fail because the cluster can't
// confirm the roles.
func TestOnlyRepeatedStrayLoginsSuspendAMailbox(t *testing.T) {
	const maxStrayUses = 10
	testWatchedPair(t, 3, func(p seededPair) {
		readActivation := p.service.site.ReadActivation
		for n := 1; n <= maxStrayUses+1; n++ {
			p.service.site.ReadActivation = func(context.Context) (uint64, error) { return 0, errors.New("no quorum") }
			p.servers[peer].logIn()
			p.runRounds()

			p.service.site.ReadActivation = readActivation
			if r := p.runRounds(); r.hasSuspension() != (n > maxStrayUses) || r.isAllClear() == (n > maxStrayUses) {
				t.Fatalf("after %d logins: %v", n, r.Failed)
			}
		}
	})
}

// The former server's marker outlives a switchover, and a stray login leaves a
// new one.
func TestExpungeOnThePassiveServerIsOnlyMergedBeforeItIsInSync(t *testing.T) {
	for name, c := range map[string]struct {
		before       func(seededPair)
		want         int
		isSuspension bool
	}{
		"not in sync yet": {before: func(seededPair) {}, want: 0},
		"in sync":         {before: func(p seededPair) { p.runRound() }, want: 5},
		"after a restart": {before: func(p seededPair) { p.runRound(); p.restartService() }, want: 5},
		"after a push":    {before: func(p seededPair) { p.saveTo("Sent"); p.runRounds() }, want: 5},
		"with a stray login": {
			before: func(p seededPair) { p.saveTo("Sent"); p.runRounds(); p.servers[local].logIn() }, want: 5,
		},
		"with a late delivery": {
			before: func(p seededPair) { p.runRound(); p.servers[local].deliver(p.addLetter(), mail.Stamp{}) }, want: 5, isSuspension: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 5, func(p seededPair) {
				time.Sleep(time.Hour) // no delivery is in progress any more
				p.runRounds()
				p.activate()
				c.before(p)

				p.mustChange(local, mailbox.Client.Expunge, mailbox.InFolders("Work").All())
				r := p.runRounds()
				p.expect(peer, "Work", c.want)
				if r.hasSuspension() != c.isSuspension {
					t.Errorf("failures: %v", r.Failed)
				}
				if !c.isSuspension {
					p.expect(local, "Work", c.want)
				}
			})
		})
	}
}

func TestMergeKeepsMailMovedToARecreatedFolder(t *testing.T) {
	testSeededPair(t, 2, func(p seededPair) {
		log := p.captureWarnings()
		moved := p.failOverAfterMoveToRecreatedFolder()

		p.expectNoAlarm(p.runRounds())
		if got := countVisible(p.list(peer), moved); got != 1 {
			t.Errorf("the user has %d copies of the moved message: %v", got, p.list(peer))
		}
		if log.Len() > 0 {
			t.Errorf("unexpected warnings:\n%s", log)
		}
	})
}

func TestMergeOfARecreatedFolderWarnsIfCheckpointsAreLost(t *testing.T) {
	testSeededPair(t, 2, func(p seededPair) {
		log := p.captureWarnings()
		moved := p.failOverAfterMoveToRecreatedFolder()
		p.files.Clear()
		p.restartService()

		p.runRounds()
		if !slices.ContainsFunc(p.list(peer), func(m listedMessage) bool { return int(m.Letter) == moved }) {
			t.Errorf("the moved message isn't even in Expunged: %v", p.list(peer))
		}
		if got := log.String(); !strings.Contains(got, "restore any missing mail") || !strings.Contains(got, "folder=Work") {
			t.Errorf("no warning about the folder Work:\n%s", got)
		}
	})
}

// failOverAfterMoveToRecreatedFolder returns the letter that was moved. It gets
// the UID under which it was expunged from the old folder, so the sync drops it.
// The move's tombstone in Expunged would satisfy the guard.
func (p seededPair) failOverAfterMoveToRecreatedFolder() int {
	moved := p.oldestInWork()
	p.servers[local].act(action{kind: moves, folder: "Work", uid: moved.UID, target: "Sent"})
	p.runRounds()

	p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
	p.servers[local].act(action{kind: moves, folder: "Sent", uid: p.listFolders(local, "Sent")[0].UID, target: "Work"})
	p.activate()
	p.saveTo("INBOX")
	return int(moved.Letter)
}

// captureWarnings restarts the service, and returns a buffer that collects its warnings.
func (p seededPair) captureWarnings() *bytes.Buffer {
	log := new(bytes.Buffer)
	p.logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: log})
	p.restartService()
	return log
}

func TestMergeDoesNotRestoreMailExpungedAfterAnUnverifiedPush(t *testing.T) {
	testSeededPair(t, 1, func(p seededPair) {
		p.saveTo("INBOX")
		p.runRounds()
		spam := p.saveTo("INBOX")
		p.saveTo("Work")
		p.killSyncAtFolder("Work")
		p.expect(peer, "INBOX", 2)

		p.activate()
		p.mustChange(peer, mailbox.Client.Expunge, mailbox.InFolders("INBOX").All())
		p.runRounds()
		p.expect(peer, "Work", 2)
		if countVisible(p.list(peer), spam) > 0 {
			t.Errorf("the expunged message is back: %v", p.list(peer))
		}
	})
}

// A cron job moves mail with doveadm, which leaves no marker, and the server
// fails when the push has only replicated the removal.
func TestHalfPushedDoveadmMoveSurvivesFailover(t *testing.T) {
	testSeededPair(t, 1, func(p seededPair) {
		p.saveTo("Sent")
		p.saveTo("Sent")
		p.runRounds()
		p.activate() // the user doesn't log in during this activation
		p.runRounds()

		p.mustExecute(peer, doveadm.Command{Name: "move", Args: []string{"Work", "mailbox", "Sent"}})
		p.world.beforeFolder = func(name string) {
			if name == "Work" {
				p.killService()
				p.world.foldersLeft = 0
			}
		}
		p.runRound()
		p.world.beforeFolder = func(string) {}
		p.activate()

		if r := p.runRounds(); !r.isAllClear() {
			t.Errorf("got %+v, want no problems", r)
		}
		p.expect(local, "Work", 3)
		p.expect(peer, "Work", 3)
	})
}

func TestEmptyingExpungedOnTheFormerServerIsNotMerged(t *testing.T) {
	testWatchedPair(t, 2, func(p seededPair) {
		p.servers[local].act(action{kind: deletes, folder: "Work", uid: p.listFolders(local, "Work")[0].UID})
		time.Sleep(time.Hour) // no delivery is in progress any more
		p.runRounds()
		p.activate()
		p.runRound()

		p.mustChange(local, mailbox.Client.Expunge, mailbox.InFolders(mail.ExpungedFolder).All())
		p.runRounds()
		p.expect(peer, mail.ExpungedFolder, 1)
		p.expect(local, mail.ExpungedFolder, 1)
	})
}

func TestMissingBumpIsNotBlamedOnTheNextServer(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.activate()
		p.runRounds()
		s := p.servers[peer].(*modelServer)
		s.store("INBOX", s.newMessage(p.addLetter(), mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 9, 0), Activation: 2}))
		if r := p.runRounds(); len(r.Failed) == 0 {
			p.t.Fatal("the missing bump wasn't reported")
		}

		p.activate()
		if r := p.runRounds(); len(r.Failed) > 0 {
			p.t.Errorf("after the role change: %v", r.Failed)
		}
	})
}
