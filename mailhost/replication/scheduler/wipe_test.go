package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
)

func (p seededPair) wipeBoth() {
	p.loseVolume(local)
	p.loseVolume(peer)
}

func (p seededPair) loseAllFiles(s side) {
	for _, m := range p.list(s) {
		p.servers[s].loseFile(m)
	}
}

func (p seededPair) deleteAllMail() {
	for _, m := range p.list(p.active) {
		p.servers[p.active].act(action{kind: deletes, folder: m.Folder, uid: m.UID})
	}
}

func (p seededPair) expectWiped(when string, want int) {
	p.t.Helper()
	p.runRounds()
	if r := p.runRounds(); r.WipedMailboxes != want {
		p.t.Errorf("%s: %d mailboxes are reported as wiped, want %d; result: %+v", when, r.WipedMailboxes, want, r)
	}
}

func TestLossOnBothServersIsReportedUntilAccepted(t *testing.T) {
	for name, lose := range map[string]func(seededPair){
		"at once":            seededPair.wipeBoth,
		"only message files": func(p seededPair) { p.loseAllFiles(local); p.loseAllFiles(peer) },
		"new mail arrives":   func(p seededPair) { p.wipeBoth(); p.send(p.addLetter(), false) },
		"active first":       func(p seededPair) { p.loseVolume(local); p.runRounds(); p.loseVolume(peer) },
		"passive first":      func(p seededPair) { p.loseVolume(peer); p.runRound(); p.loseVolume(local) },
		"around a failover":  func(p seededPair) { p.loseVolume(local); p.runRounds(); p.activate(); p.loseVolume(peer) },
		"during a conflict": func(p seededPair) {
			p.overwrite(local, encrypt)
			p.suspendAndRequest(replication.RecoverMissing)
			p.wipeBoth()
			p.runRequest(replication.RecoverMissing)
		},
		"during the reseed": func(p seededPair) {
			p.loseVolume(peer)
			p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
				if c.UsesTunnel {
					return nil, errBroken
				}
				return nil, nil
			})
			p.runRounds()
			p.loseVolume(local)
			p.restartService()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 30, func(p seededPair) {
				lose(p)
				p.expectWiped("after the loss", 1)

				if answer := p.runRequest(replication.RecoverMissing); !strings.Contains(fmt.Sprint(answer.Notes), "had 31 messages") {
					p.t.Errorf("got answer %+v, want a note that the mailbox had 31 messages", answer)
				}
				for range 40 {
					p.send(p.addLetter(), false)
				}
				p.runRounds()
				if got := p.listFolders(p.active.Other(), "INBOX"); len(got) < 40 {
					p.t.Errorf("only %d new messages were replicated", len(got))
				}
				p.deleteAllMail()
				p.runRounds()
				time.Sleep(40 * 24 * time.Hour)
				p.activate()
				p.expectWiped("after a recovery, new mail and a failover", 1)

				p.runRequest(replication.AcceptLoss)
				p.restartService()
				p.expectWiped("after accepting the loss", 0)
			})
		})
	}
}

func TestArchiveIsKeptWhileTheMailboxIsWiped(t *testing.T) {
	testWatchedPair(t, 30, func(p seededPair) {
		home := &p.servers[peer].(*modelServer).home
		hasArchivedMail := func() bool {
			return slices.ContainsFunc(home.archives, func(a modelArchive) bool { return len(a.messages) > 0 })
		}
		p.runRequest(replication.Reseed)
		p.runRounds()
		archives := home.archives
		p.wipeBoth()
		home.archives = archives // only the mail directories were deleted
		p.expectWiped("after the loss", 1)

		if p.outlastRetention(); !hasArchivedMail() {
			p.t.Error("the archive expired while the wipe was reported")
		}
		p.runRequest(replication.AcceptLoss)
		if p.outlastRetention(); hasArchivedMail() {
			p.t.Error("the archive was kept after the loss was accepted")
		}
	})
}

func TestAcceptedWipeIsNotReportedAgain(t *testing.T) {
	testWatchedPair(t, 30, func(p seededPair) {
		p.wipeBoth()
		p.runRound() // the reseed is still pending
		p.runRequest(replication.AcceptLoss)
		p.expectWiped("after accepting the loss", 0)
	})
}

func TestRestoreEndsTheReportOfAWipe(t *testing.T) {
	importMail := func(count int) func(seededPair) {
		return func(p seededPair) {
			s := p.servers[local].(*modelServer)
			for _, m := range s.snapshot.folders["Work"].messages[:count] {
				s.store("Imported", m)
			}
		}
	}

	for name, c := range map[string]struct {
		restore func(seededPair)
		want    int
	}{
		"files":            {restore: func(p seededPair) { p.servers[local].restoreSnapshot() }},
		"import":           {restore: importMail(30)},
		"import of a part": {restore: importMail(5), want: 1},
	} {
		testWatchedPair(t, 30, func(p seededPair) {
			p.servers[local].takeSnapshot()
			p.wipeBoth()
			p.expectWiped(name+", before the restore", 1)

			c.restore(p)
			p.expectWiped(name, c.want)
		})
	}
}

func TestDeletionsAreNotReportedAsAWipe(t *testing.T) {
	expungeAll := func(p seededPair, s side) { p.mustChange(s, mailbox.Client.Expunge, mailbox.InFolders("*").All()) }

	for name, change := range map[string]func(seededPair){
		"the user deletes everything": seededPair.deleteAllMail,
		"the tombstones expire, and the passive disk fails": func(p seededPair) {
			p.deleteAllMail()
			p.mustChange(local, mailbox.Client.Destroy, mailbox.InFolders(mail.ExpungedFolder).All())
			p.loseVolume(peer)
		},
		"an empty mailbox is deleted":      func(p seededPair) { p.deleteAllMail(); p.runRounds(); p.wipeBoth() },
		"doveadm expunges on both servers": func(p seededPair) { expungeAll(p, local); expungeAll(p, peer) },
		"a script purges both servers": func(p seededPair) {
			p.files.Store(purgeListFile, []byte(`{"Folders":["Work"],"Version":1}`))
			p.restartService()
			for _, s := range replication.BothSides {
				for _, m := range p.listFolders(s, "Work") {
					p.servers[s].loseFile(m)
				}
			}
		},
		"a colleague empties a shared folder, and the passive disk fails": func(p seededPair) {
			p.limitQuota() // also shares Work
			p.service.site.HasShared, p.service.site.HasACLPlugin = true, true
			p.loseFiles(30)
			p.loseVolume(peer)
		},
		"most of a small mailbox is quarantined, and the push fails": func(p seededPair) {
			p.deleteAllMail()
			for range 3 {
				p.saveTo("Work")
			}
			p.runRounds()
			p.loseFiles(3)
			p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
				if c.UsesTunnel {
					return nil, errBroken
				}
				return nil, nil
			})
			p.runRounds()
			p.expect(peer, quarantinePrefix+"*", 3)
		},
		"the active server's loss is accepted": func(p seededPair) {
			p.loseVolume(local)
			p.expectWiped("with an intact passive server", 0)
			p.runRequest(replication.AcceptLoss)
		},
		"the user is no longer listed": func(p seededPair) {
			p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
				if c.Name == "" && !c.IsHook && c.Args[1] == "*" {
					return []byte("bob\n"), nil
				}
				if c.User == "bob" { // the model has only one mailbox, and can't run two jobs at once
					return nil, errBroken
				}
				return nil, nil
			})
			p.wipeBoth()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 30, func(p seededPair) {
				change(p)
				for range 5 {
					if p.runRound(); replication.ReadSummary(p, modelUser).Lost > 0 {
						p.t.Fatal("mailbox was reported as wiped")
					}
				}
			})
		})
	}
}
