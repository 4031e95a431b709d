package scheduler

import (
	"context"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// testIdlePair is like testWatchedPair, but starts just after a daily scan.
func testIdlePair(t *testing.T, test func(seededPair)) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.awaitDailyScan()
		test(p)
	})
}

// countCommands runs a few rounds, and returns the number of each command.
func (p seededPair) countCommands() map[string]int {
	counts := map[string]int{}
	p.aroundCommand = func(c doveadm.Command) func() {
		if c.Columns != "uid" { // that fetch only opens the folders
			counts[c.Name]++
		}
		return func() {}
	}
	p.expectNoAlarm(p.runRounds())
	p.aroundCommand = nil
	return counts
}

// awaitDailyScan lets a day pass, and runs the hourly check, which runRound skips.
func (p seededPair) awaitDailyScan() Result {
	time.Sleep(24 * time.Hour)
	return (&countingSite{history: p.history}).playFor(time.Minute)
}

func (p seededPair) expectNoComparison() {
	p.t.Helper()
	if counts := p.countCommands(); counts["sync"]+counts["fetch"] > 0 {
		p.t.Errorf("the mailbox was compared: %v", counts)
	}
}

func (p seededPair) readFolder(s side, name string) *modelFolder {
	return p.servers[s].(*modelServer).home.folders[name]
}

func (p seededPair) expectEqualCounters() {
	p.t.Helper()
	if a, b := p.readFolder(local, "Work"), p.readFolder(peer, "Work"); a.next != b.next || len(a.messages) != len(b.messages) {
		p.t.Errorf("got %d messages below UID %d, and %d below %d", len(a.messages), a.next, len(b.messages), b.next)
	}
}

func TestMailboxThatWasOnlyBumpedIsNotCompared(t *testing.T) {
	testIdlePair(t, func(p seededPair) {
		p.activate()
		p.runRounds()
		p.servers[peer].logIn()
		if counts := p.countCommands(); counts["sync"]+counts["fetch"] > 0 || counts["mailbox status"] > 6 {
			t.Errorf("the bump caused these commands: %v", counts)
		}
		if r := p.runRound(); time.Since(r.Through) > testRound {
			t.Errorf("the report is %v behind", time.Since(r.Through))
		}

		p.servers[peer].(*modelServer).logouts++
		p.restartService()
		p.expectNoComparison()

		p.saveTo("Work")
		if counts := p.countCommands(); counts["sync"] != 1 {
			t.Errorf("the first change caused these commands: %v", counts)
		}
		p.expectEqualCounters()
	})
}

func TestBumpDoesNotHideAChange(t *testing.T) {
	markRead := func(p seededPair, s side) {
		p.servers[s].(*modelServer).setFlag("Work", p.listFolders(s, "Work")[0].UID, `\Seen`, true)
	}
	for name, change := range map[string]func(seededPair){
		"a flag before the bump":       func(p seededPair) { markRead(p, peer) },
		"a flag after the bump":        func(p seededPair) { p.servers[peer].logIn(); markRead(p, peer) },
		"a flag on the passive server": func(p seededPair) { markRead(p, local) },
		"a subscription":               func(p seededPair) { p.servers[peer].(*modelServer).subscriptions = "Work\n" },
		"a bump on the passive server": func(p seededPair) { p.servers[local].logIn() },
	} {
		testIdlePair(t, func(p seededPair) {
			p.activate()
			p.runRounds()
			change(p)
			p.servers[peer].logIn()
			if counts := p.countCommands(); counts["sync"] == 0 {
				t.Errorf("%s wasn't synced: %v", name, counts)
			}
		})
	}
}

// hideRollback fails over to a server that lacks the latest message, but has
// another in its place, so that the counters are right. The user then logs in.
func (p seededPair) hideRollback() {
	p.activate()
	p.runRounds()
	work := p.readFolder(peer, "Work")
	work.messages[2].guid, work.messages[2].letter = "other", p.addLetter()

	p.servers[peer].logIn()
	p.expectNoComparison()
}

func TestDailyScanFindsARollbackBehindABump(t *testing.T) {
	testIdlePair(t, func(p seededPair) {
		p.hideRollback()

		if r := p.awaitDailyScan(); len(r.Quarantined) == 0 && !r.hasSuspension() {
			t.Errorf("the loss wasn't reported: %+v", r)
		}
	})
}

func TestLosingAPostponedBumpIsARollback(t *testing.T) {
	for name, lift := range map[string]func(seededPair){
		"accept-loss": func(p seededPair) { p.runRequest(replication.AcceptLoss) },
		"recover":     func(p seededPair) { p.runRequest(replication.RecoverMissing) },
	} {
		t.Run(name, func(t *testing.T) {
			testIdlePair(t, func(p seededPair) {
				p.activate()
				p.runRounds()
				before := *p.readFolder(peer, "Work")
				p.servers[peer].logIn()
				p.expectNoComparison()

				work := p.readFolder(peer, "Work")
				work.next, work.modSeq = before.next, before.modSeq // the marker survives
				p.runRounds()
				p.restartService()
				if r := p.awaitDailyScan(); !r.hasSuspension() {
					p.t.Fatalf("the mailbox isn't suspended: %+v", r)
				}

				lift(p)
				p.expectNoAlarm(p.runRounds())
			})
		})
	}
}

func TestLosingOnlyABumpedModSeqIsNotARollback(t *testing.T) {
	testIdlePair(t, func(p seededPair) {
		p.activate()
		p.runRounds()
		before := p.readFolder(peer, "Work").modSeq
		p.servers[peer].logIn()
		p.expectNoComparison()

		p.readFolder(peer, "Work").modSeq = before
		p.expectNoAlarm(p.runRounds())
		p.restartService()
		p.expectNoAlarm(p.awaitDailyScan())
	})
}

// failingSync is a site on which every "doveadm sync" fails.
type failingSync struct{ *history }

func (f failingSync) Execute(ctx context.Context, on side, c doveadm.Command) ([]byte, error) {
	if c.Name == "sync" {
		return nil, errBroken
	}
	return f.history.Execute(ctx, on, c)
}

func TestFailedScanDoesNotPostponeTheComparisonAgain(t *testing.T) {
	testIdlePair(t, func(p seededPair) {
		p.activate()
		p.runRounds()
		p.servers[peer].logIn()
		p.expectNoComparison()

		p.service.site.Servers = failingSync{history: p.history}
		if r := p.awaitDailyScan(); r.isAllClear() {
			t.Error("the mailbox counts as in sync, although its comparison failed")
		}
	})
}

func TestFailbackAfterAPostponedComparison(t *testing.T) {
	for name, finish := range map[string]func(seededPair){
		"the daily scan": func(p seededPair) { p.awaitDailyScan() },
		"a change by doveadm before a login": func(p seededPair) {
			server := p.servers[local].(*modelServer)
			server.store("Work", server.newMessage(p.addLetter(), mail.Stamp{}))
			server.logIn()
			p.runRounds()
			p.expect(peer, "Work", 4)
		},
		"a login and a change": func(p seededPair) {
			p.servers[local].logIn()
			if before, now := p.readFolder(peer, "Work"), p.readFolder(local, "Work"); now.next <= before.next || now.modSeq <= before.modSeq {
				t.Errorf("the counters went from %d and %d to %d and %d", before.next, before.modSeq, now.next, now.modSeq)
			}
			p.expectNoComparison()
			p.saveTo("Work")
		},
	} {
		t.Run(name, func(t *testing.T) {
			testIdlePair(t, func(p seededPair) {
				// The login comes too early for the exemption, which must not carry over to the failback.
				p.switchCleanly()
				p.servers[peer].(*modelServer).exemptions = nil
				p.servers[peer].logIn()
				p.expectNoComparison()
				p.switchCleanly()
				p.expectNoComparison()

				log, bumpedTo := p.captureWarnings(), p.readFolder(peer, "Work").next
				p.runRound()
				finish(p)
				p.expectNoAlarm(p.runRounds())
				p.expectEqualCounters()
				if next := p.readFolder(local, "Work").next; next < bumpedTo || log.Len() > 0 {
					t.Errorf("UIDNEXT went from %d to %d, with these warnings:\n%s", bumpedTo, next, log)
				}
			})
		})
	}
}

// The user only logs in while the other server is active. After the failback,
// they delete and recreate a folder.
func TestDeletedFolderStaysDeletedAfterAFailback(t *testing.T) {
	// play fails the nth command after the change, and reports whether there was one.
	play := func(isBumpSeen bool, n int) (hasFailed bool) {
		testIdlePair(t, func(p seededPair) {
			for _, s := range []side{peer, local} {
				p.activate()
				p.runRounds()
				p.servers[s].logIn()
				if s == peer || isBumpSeen {
					p.expectNoComparison()
				}
			}

			p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
			p.saveTo("Work")
			left := n
			p.intercept(func(side, doveadm.Command) ([]byte, error) {
				if left--; left != 0 {
					return nil, nil
				}
				hasFailed = true
				return nil, errBroken
			})
			p.runRounds()
			left = 0
			time.Sleep(time.Hour)

			p.expectNoAlarm(p.runRounds())
			p.expect(local, "Work", 1)
			p.expectEqualCounters()
		})
		return hasFailed
	}

	play(false, 0)
	play(true, 0)
	for n := 1; n < 200 && !testing.Short() && play(true, n); n++ {
	}
}

// The failback's own bump would land below this one.
func TestBumpBeyondTheFirstBlockIsPushed(t *testing.T) {
	testIdlePair(t, func(p seededPair) {
		p.readFolder(local, "Work").next = 41 * uidBlock
		p.saveTo("Work")
		p.runRounds()

		p.activate()
		p.runRounds()
		p.servers[peer].logIn()
		p.runRounds()
		p.expectEqualCounters()
	})
}
