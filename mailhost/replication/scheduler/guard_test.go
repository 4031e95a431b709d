package scheduler

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

const day = 24 * time.Hour

func (p seededPair) writeTo(folder string) {
	p.servers[p.active].act(action{kind: writes, target: folder, letter: p.addLetter()})
}

// oldestInWork selects the first message in the active server's Work folder.
func (p seededPair) oldestInWork() listedMessage { return p.listFolders(p.active, "Work")[0] }

// killSyncAtFolder runs rounds until a sync is killed at the named folder.
func (p seededPair) killSyncAtFolder(folder string) {
	previous, isKilled := p.world.beforeFolder, false
	p.world.beforeFolder = func(name string) {
		if name == folder {
			p.killService()
			p.world.foldersLeft, isKilled = 0, true
		}
	}
	for n := 0; n < 5 && !isKilled; n++ {
		p.runRound()
	}
	p.world.beforeFolder = previous

	if !isKilled {
		p.t.Fatalf("no sync reached %s", folder)
	}
}

// outlastRetention runs rounds until every kind of retained mail has expired.
func (p seededPair) outlastRetention() (r Result) {
	for _, days := range []time.Duration{0, 1, 8, 31} {
		time.Sleep(days * day)
		r = p.runRounds()
	}
	return r
}

func (p seededPair) expectNoAlarm(r Result) {
	p.t.Helper()
	if len(r.Failed)+len(r.Quarantined) > 0 {
		p.t.Errorf("failed: %v, quarantined: %v", r.Failed, r.Quarantined)
	}
}

// interceptedServers lets a test answer some commands in place of the model.
type interceptedServers struct {
	*history
	intercept func(side, doveadm.Command) (out string, err error) // returns zero values to pass the command on
}

func (i interceptedServers) Execute(ctx context.Context, s side, c doveadm.Command) ([]byte, error) {
	if out, err := i.intercept(s, c); out != "" || err != nil {
		return []byte(out), err
	}
	return i.history.Execute(ctx, s, c)
}

// interceptCommands applies until the service is restarted.
func (p seededPair) interceptCommands(f func(side, doveadm.Command) (string, error)) {
	p.service.site.Servers = interceptedServers{history: p.history, intercept: f}
}

// limitQuota gives the user a quota of two messages.
func (p seededPair) limitQuota() {
	p.service.site.HasQuotaPlugin = true
	p.interceptCommands(func(_ side, c doveadm.Command) (string, error) {
		switch {
		case c.Name == "quota get":
			return `[{"type":"STORAGE","limit":"2"}]`, nil
		case c.Name == "acl get" && slices.Contains(c.Args, "Work"):
			return `[{"id":"user=ben","rights":"expunge"}]`, nil
		case c.Name == "acl get":
			return `[]`, nil
		}
		return "", nil
	})
}

// fillDiskOn makes every sync fail because one server's disk is full.
func (p seededPair) fillDiskOn(full side) {
	p.interceptCommands(func(s side, c doveadm.Command) (string, error) {
		switch {
		case c.Name == "sync":
			return "", doveadmFailure("internal error")
		case c.IsHook && c.Args[0] == "disks" && s == full:
			return `[{"MountPoint":"/srv"}]`, nil
		}
		return "", nil
	})
}

// saveMailAfterRollback has the active server reuse UIDs and then fail. The loss
// rules take the mail that it stored for deleted mail, and archive it.
func (p seededPair) saveMailAfterRollback() {
	p.servers[local].takeSnapshot()
	p.writeTo("Work")
	p.writeTo("Work")
	p.runRounds()
	p.servers[local].restoreSnapshot()
	p.writeTo("Work")
	p.runRounds()
	p.activate()
	p.servers[peer].logIn()
}

// loseSourceOfReseed leaves the mail in nothing but an archive.
func (p seededPair) loseSourceOfReseed() {
	p.servers[peer].loseFile(p.oldestInWork())
	p.letters[0].fate = open
	p.killSyncAtFolder("INBOX")
	p.servers[local].loseVolume()
	p.activate()
	p.writeTo("Sent")
}

// loseRecoveredMail has the active server lose its volume between a recovery and
// the next push.
func (p seededPair) loseRecoveredMail() {
	p.loseFiles(2)
	p.runRounds()
	p.enqueueRequest(replication.RecoverMissing)
	p.killSyncAtFolder("INBOX")
	p.servers[local].loseVolume()
}

func TestGuardKeepsMisjudgedMail(t *testing.T) {
	for name, happen := range map[string]func(seededPair){
		"expunge on the former server": func(p seededPair) {
			p.activate()
			p.runRounds()
			p.mustChange(local, mailbox.Client.Expunge, mailbox.InFolders("Work").All())
		},
		"half of a doveadm move": func(p seededPair) {
			p.writeTo("Sent")
			p.runRounds()
			p.activate()
			p.runRounds()
			p.mustExecute(peer, doveadm.Command{Name: "move", Args: []string{"Work", "mailbox", "Sent"}})
			p.killSyncAtFolder("Work")
			p.activate()
		},
		"mail saved after a rollback": seededPair.saveMailAfterRollback,
		"mail saved after a rollback, and an unreadable file": func(p seededPair) {
			p.saveMailAfterRollback()
			p.interceptCommands(func(_ side, c doveadm.Command) (string, error) {
				isUnreadable := func(uids string) bool { return strings.Count(uids, ",") > 10 }
				if strings.HasSuffix(c.Name, " copy") && slices.ContainsFunc(c.Args, isUnreadable) {
					return "", doveadmFailure("permission denied")
				}
				return "", nil
			})
		},
		"a reseed loses its source": seededPair.loseSourceOfReseed,
		"a reseed loses its source and the driver's state": func(p seededPair) {
			p.loseSourceOfReseed()
			p.files.Clear()
		},
		"failover after a loss during a push": func(p seededPair) {
			p.writeTo("Work")
			p.world.beforeFolder = func(string) {
				p.world.beforeFolder = func(string) {}
				p.loseFiles(30)
			}
			p.runRounds()
			p.activate()
			p.servers[peer].logIn()
		},
		"recovered mail is lost before it's replicated": seededPair.loseRecoveredMail,
		"recovered mail and the driver's state are lost": func(p seededPair) {
			p.loseRecoveredMail()
			p.files.Clear()
			p.restartService()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testSeededPair(t, 40, func(p seededPair) {
				p.useFingerprints()
				p.runRounds()
				happen(p)
				p.outlastRetention()
				for range 2 { // the reseed that ends a suspension can quarantine more mail
					p.runRequest(replication.RecoverMissing)
				}

				all := p.list(p.active)
				for n, l := range p.letters {
					if l.fate == kept && countVisible(all, n) == 0 {
						p.t.Fatalf("#%d is missing", n)
					}
				}
				p.expectNoAlarm(p.runRounds())
				p.expect(local, heldPrefix+"*", 0)
				p.expect(peer, heldPrefix+"*", 0)
			})
		})
	}
}

func TestGuardQuarantinesHeldMailFromEachOfItsFolders(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.servers[local].act(action{kind: copiesMail, folder: "Work", target: "Trash", uid: p.listFolders(local, "Work")[1].UID})
		p.runRounds()
		p.loseSourceOfReseed()
		p.runRounds()

		p.expect(peer, quarantinePrefix+"*", 20) // 19 from Work, and 1 from Trash
	})
}

// A mail client keeps the stamp when it saves an edited copy of a message.
func TestGuardDoesNotMistakeAnEditedCopyForAResubmission(t *testing.T) {
	for isRepeated, want := range map[bool]int{false: 1, true: 0} {
		testSeededPair(t, 20, func(p seededPair) {
			active, passive := p.servers[local].(*modelServer), p.servers[peer].(*modelServer)
			stamp := mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 1, 0), Activation: 1}
			passive.store(dovecot.RemovedFolder, passive.newMessage(p.addLetter(), stamp))
			stamp.Repeated = isRepeated
			active.store("Work", active.newMessage(p.addLetter(), stamp))

			p.outlastRetention()
			p.expect(peer, quarantinePrefix+"*", want)
		})
	}
}

// The quota trims the tombstones of these deletions early, if there are any.
func TestGuardAcceptsDeletionsWithoutLastingTombstones(t *testing.T) {
	deleteOldest := func(p seededPair) {
		p.servers[local].act(action{kind: deletes, folder: "Work", uid: p.oldestInWork().UID})
	}
	for name, c := range map[string]struct {
		letters  int
		isShared bool
		remove   func(seededPair)
	}{
		"user":      {letters: 810, remove: deleteOldest}, // enough to postpone tidying
		"admin":     {letters: 20, remove: func(p seededPair) { p.expungeOldest(local, "Work") }},
		"colleague": {letters: 20, isShared: true, remove: func(p seededPair) { p.loseFiles(1) }},
		"user, and the admin empties Expunged": {letters: 20, remove: func(p seededPair) {
			deleteOldest(p)
			p.mustChange(local, mailbox.Client.Expunge, mailbox.InFolders("Expunged").All())
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testSeededPair(t, c.letters, func(p seededPair) {
				p.limitQuota()
				p.service.site.HasShared, p.service.site.HasACLPlugin = c.isShared, c.isShared
				for range 4 {
					c.remove(p)
					p.runRound()
				}

				p.expectNoAlarm(p.outlastRetention())
				p.expect(local, removedPattern, 0)
				p.expect(peer, removedPattern, 0)
			})
		})
	}
}

func TestPurgeAfterAnInterruptedPushRaisesNoAlarm(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.files.Store(purgeListFile, []byte(`{"Folders":["`+purgedFolder+`"],"Version":1}`))
		p.letters[p.saveTo(purgedFolder)].fate = open
		p.writeTo("Work")
		p.killSyncAtFolder("Work")
		p.expect(peer, purgedFolder, 1)
		p.servers[local].loseFile(p.listFolders(local, purgedFolder)[0])

		p.expectNoAlarm(p.outlastRetention())
		p.expect(peer, purgedFolder, 0)
	})
}

func TestGuardAuditsMailBeforeTrimmingIt(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.limitQuota()
		passive := p.servers[peer].(*modelServer)
		for range 5 {
			passive.store(dovecot.RemovedFolder, passive.newMessage(p.addLetter(), mail.Stamp{}))
		}
		p.writeTo("Work")

		p.runRounds()
		p.expect(peer, quarantinePrefix+"*", 5)
	})
}

const ledgerFile = modelUser + ".deleted"

func TestGuardDoesNotTakeACorruptLedgerForProofOfDeletion(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		passive := p.servers[peer].(*modelServer)
		passive.store(dovecot.RemovedFolder, passive.newMessage(p.addLetter(), mail.Stamp{}))
		p.files.Store(ledgerFile, []byte("{"))

		p.outlastRetention()
		p.expect(peer, quarantinePrefix+"*", 1)
	})
}

func TestLedgerIsLimitedInSizeAndAge(t *testing.T) {
	testSeededPair(t, 2, func(p seededPair) {
		entries := map[string]int64{"ancient": time.Now().Add(-time.Hour).Unix()}
		for i := range 20_000 {
			entries[fmt.Sprint("deleted", i)] = time.Now().Unix()
		}
		if err := statedir.Store(p.history, ledgerFile, entries); err != nil {
			t.Fatal(err)
		}

		for _, step := range []struct{ days, want int }{{29, 20_000}, {2, 0}} {
			time.Sleep(time.Duration(step.days) * day)
			p.expectNoAlarm(p.runRounds())
			l := statedir.Load[map[string]int64](p.history, ledgerFile)
			if len(l) != step.want {
				t.Errorf("after another %d days, the ledger has %d entries, want %d", step.days, len(l), step.want)
			}
			if l["ancient"] != 0 {
				t.Errorf("after another %d days, the ledger still has its oldest entry", step.days)
			}
		}
	})
}

func TestDisabledAccountsLedgerKeepsOnlyWhatItsTombstonesNeed(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		for _, days := range []time.Duration{10, 2} {
			p.expungeOldest(local, "Work")
			p.runRounds()
			time.Sleep(days * day)
			p.runRounds()
		}
		expectEntries := func(want int) {
			if l := statedir.Load[map[string]int64](p.history, ledgerFile); len(l) != want {
				t.Errorf("the ledger has %d entries, want %d", len(l), want)
			}
		}

		p.interceptCommands(func(side, doveadm.Command) (string, error) {
			return "", &doveadm.Outcome{Failure: "no user", ExitCode: doveadm.ExitUnknownUser}
		})
		p.runRound()
		expectEntries(2)
		time.Sleep(31 * day)
		p.runRound()
		expectEntries(1)

		p.restartService()
		p.expectNoAlarm(p.outlastRetention())
		expectEntries(0)
	})
}

func TestExpiryKeepsTheTombstonesOfUnreplicatedDeletions(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.mustChange(local, mailbox.Client.Expunge, mailbox.InFolders("Work").All())
		time.Sleep(8 * day) // the passive server is down
		p.fillDiskOn(peer)
		p.runRounds()
		p.restartService()

		p.expectNoAlarm(p.runRounds())
		p.expect(peer, "Work", 0)
	})
}

func TestMailExpiresOnAFullDiskUnlessItIsUnaccountedFor(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.expungeOldest(local, "Work")
		p.loseFiles(1)
		p.runRounds()
		p.expect(peer, removedPattern, 1)
		passive := p.servers[peer].(*modelServer)
		for range 200 {
			passive.store(dovecot.RemovedFolder, passive.newMessage(p.addLetter(), mail.Stamp{}))
		}
		p.runRounds()

		p.fillDiskOn(peer)
		p.writeTo("Work")
		time.Sleep(8 * day)
		r := p.runRound()

		p.expect(local, removedPattern, 0)
		p.expect(peer, removedPattern, 0)
		p.expect(peer, quarantinePrefix+"*", 201)
		if len(r.Failed) != 1 || !strings.Contains(r.Failed[0].Err.Error(), "keeps 0.2 MB in quarantine") {
			p.t.Errorf("want the size of the quarantined mail, got %v", r.Failed)
		}
	})
}

func TestFailoverWhileMailIsHeldPreventsTheArchive(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.servers[peer].loseFile(p.oldestInWork())
		listings := 0
		p.interceptCommands(func(_ side, c doveadm.Command) (string, error) {
			if slices.Contains(c.Args, heldPrefix+"*") {
				if listings++; listings == 2 { // the last one before the archive
					p.active, p.activation = peer, p.activation+1
				}
			}
			return "", nil
		})
		for n := 0; n < 5 && p.active == local; n++ {
			p.runRound()
		}

		if p.active != peer || len(p.world.archived) > 0 {
			p.t.Errorf("server %d is active, and %d messages were archived", p.active, len(p.world.archived))
		}
	})
}

func TestHeldMailMakesRoomForAReseed(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.servers[peer].loseFile(p.oldestInWork())
		p.killSyncAtFolder("INBOX")
		p.expect(peer, heldPrefix+"*", 19)

		p.fillDiskOn(peer)
		p.runRound()
		p.expect(peer, heldPrefix+"*", 0)
	})
}

func TestHeldMailSurvivesAFullDiskOnTheOtherServer(t *testing.T) {
	testSeededPair(t, 20, func(p seededPair) {
		p.servers[peer].loseFile(p.oldestInWork())
		p.killSyncAtFolder("INBOX")

		p.fillDiskOn(local)
		p.runRound()
		p.expect(peer, heldPrefix+"*", 19)
	})
}

func isHolding(c doveadm.Command) bool {
	return strings.HasSuffix(c.Name, " copy") && strings.HasPrefix(c.Args[1], heldPrefix)
}

func TestMailIsHeldOnlyIfThatLeavesRoomForTheReseed(t *testing.T) {
	for _, c := range []struct {
		format, home string
		freeGB       int
		wantsHold    bool
	}{
		{format: "mdbox", home: "/srv", freeGB: 3, wantsHold: true},
		{format: "mdbox", home: "/srv", freeGB: 2},
		{format: "maildir", home: "/srv", freeGB: 2, wantsHold: true},
		{format: "maildir", home: "/home", freeGB: 2},
	} {
		testSeededPair(t, 20, func(p seededPair) {
			const disks = `[{"MountPoint":"/","FreeBytes":100000000},
				{"MountPoint":"/srv","FreeBytes":%[1]d000000000}, {"MountPoint":%[2]q,"FreeBytes":%[1]d000000000}]`
			hasHeld := false
			p.service.site.Format = c.format
			p.revertLargeMailbox(func(_ side, command doveadm.Command) ([]byte, error) {
				hasHeld = hasHeld || isHolding(command)
				switch {
				case command.IsHook && command.Args[0] == "disks":
					return fmt.Appendf(nil, disks, c.freeGB, c.home), nil
				case command.DropsOutput, command.Name == "purge": // the model is a Maildir
					return []byte("\n"), nil
				}
				return nil, nil
			})

			p.expectNoAlarm(p.runTimedRounds(5))
			p.expect(peer, "Work", 21)
			if hasHeld != c.wantsHold {
				t.Errorf("%+v: held = %v", c, hasHeld)
			}
		})
	}
}

// Dovecot keeps whatever it has copied when the disk fills up.
func TestHeldMailDoesNotBlockTheEndOfASuspension(t *testing.T) {
	for _, decision := range []replication.Action{replication.RecoverMissing, replication.AcceptLoss} {
		testSeededPair(t, 40, func(p seededPair) {
			p.loseFiles(30)
			p.runRounds()
			p.interceptCommands(func(s side, c doveadm.Command) (string, error) {
				isFull := s == peer && len(p.listFolders(peer, heldPrefix+"*")) > 0
				switch {
				case isHolding(c):
					p.servers[peer].(*modelServer).openFolder(c.Args[1])
					p.mustExecute(peer, doveadm.Command{Name: "copy", Args: []string{c.Args[1], "mailbox", "Work", "uid", "1"}})
					return "", doveadmFailure("no space left on device")
				case isFull && c.IsHook && c.Args[0] == "archive":
					return "", doveadmFailure("no space left on device")
				case isFull && c.IsHook && c.Args[0] == "disks":
					return `[{"MountPoint":"/srv"}]`, nil
				}
				return "", nil
			})

			if answer := p.runRequest(decision); answer.Count != 30 || answer.Failure != "" {
				t.Errorf("decision %d: got %+v", decision, answer)
			}
			p.expectNoAlarm(p.runRounds())
			p.expect(peer, heldPrefix+"*", 0)
		})
	}
}

// Mail that was deleted between an rsync and the installation has no tombstone.
func TestGuardAcceptsAnAdoptionThatFailsAtFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := seededPair{history: newModelHistory(1, time.Now), t: t}
		active, passive := p.servers[local].(*modelServer), p.servers[peer].(*modelServer)
		for range 5 {
			active.store("Work", active.newMessage(p.addLetter(), mail.Stamp{}))
		}
		passive.home = active.home.clone()
		active.expunge("Work", p.oldestInWork().UID, "")

		p.fillDiskOn(peer)
		p.runRound()
		p.restartService()

		p.expectNoAlarm(p.outlastRetention())
		p.expect(peer, "Work", 4)
		p.expect(peer, removedPattern, 0)
	})
}

// The mail that these failovers displace must be reported right away, rather
// than when it's about to expire.
func TestFailoverDuringARepairReportsMissingMail(t *testing.T) {
	for name, happen := range map[string]func(seededPair){
		"mail saved after a rollback reuses a UID": func(p seededPair) {
			p.servers[local].takeSnapshot()
			for range 3 {
				p.saveTo("Work")
			}
			p.runRounds()
			p.servers[local].restoreSnapshot()
			p.saveTo("Work")
			p.runRounds()
		},
		"a reseed loses its source": func(p seededPair) {
			p.revertLargeMailbox(func(_ side, c doveadm.Command) ([]byte, error) {
				if c.UsesTunnel {
					return nil, errBroken
				}
				return nil, nil
			})
			p.runRounds()
			p.expect(peer, "*", 0)
			p.servers[local].loseVolume()
			p.letters[len(p.letters)-1].fate = open // the snapshot doesn't have it either
		},
		"a push has spread a loss": func(p seededPair) {
			p.saveTo("Work")
			p.world.beforeFolder = func(string) {
				p.world.beforeFolder = func(string) {}
				p.loseFiles(30)
			}
			p.runRounds()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 40, func(p seededPair) {
				happen(p)
				p.activate()
				p.send(p.addLetter(), false)
				p.runRounds()
				if r := p.runRounds(); r.isAllClear() {
					t.Error("no problem was reported")
				}

				p.runRequest(replication.RecoverMissing)
				for n, l := range p.letters {
					if l.fate == kept && countVisible(p.list(peer), n) == 0 {
						t.Errorf("#%d wasn't recovered", n)
					}
				}
			})
		})
	}
}
