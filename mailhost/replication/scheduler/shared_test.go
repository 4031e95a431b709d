package scheduler

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// shareWork gives Ben the rights that rightsOn returns for a server's Work folder.
func (p seededPair) shareWork(rightsOn func(side) (string, error)) {
	p.service.site.HasShared, p.service.site.HasACLPlugin = true, true
	p.interceptCommands(func(s side, c doveadm.Command) (string, error) {
		switch {
		case c.Name != "acl get":
			return "", nil
		case !slices.Contains(c.Args, "Work"):
			return "[]", nil
		}
		rights, err := rightsOn(s)
		return fmt.Sprintf(`[{"id":"user=ben","rights":%q}]`, rights), err
	})
}

func mayExpunge(side) (string, error) { return "expunge read", nil }

func TestReadOnlySharingDoesNotHideALoss(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.shareWork(func(side) (string, error) { return "lookup read", nil })
		p.loseFiles(2)
		p.runRounds()
		p.expect(peer, quarantinePrefix+"*", 2)

		p.loseFiles(30)
		if !p.runRounds().hasSuspension() {
			p.t.Error("the mailbox isn't suspended")
		}
	})
}

// The colleague may empty the folder at any step of a round.
func TestMassDisappearanceFromASharedFolderIsKeptForThirtyDays(t *testing.T) {
	for step, isReached := 0, true; isReached; step++ {
		testSeededPair(t, 40, func(p seededPair) {
			p.shareWork(mayExpunge)
			p.writeTo("Sent")
			p.runRoundWith(step, func() { p.loseFiles(40) })
			if isReached = len(p.listFolders(local, "Work")) == 0; !isReached { // the round has fewer steps
				return
			}
			p.expectNoAlarm(p.runRounds())
			p.expect(peer, "Work", 0)

			time.Sleep(29 * day)
			p.expectNoAlarm(p.runRounds())
			if got := p.runRequest(replication.ListMissing); len(got.Messages) != 40 {
				p.t.Errorf("step %d: listed %d messages, want 40", step, len(got.Messages))
			}

			time.Sleep(2 * day)
			p.expectNoAlarm(p.runRounds())
			p.expect(peer, acceptedPrefix+"*", 0)
		})
	}
}

func TestMassDisappearanceIsRecoverableAndDoesNotCountTowardASuspension(t *testing.T) {
	testSeededPair(t, 120, func(p seededPair) {
		p.writeTo("Sent")
		p.runRounds()
		p.shareWork(mayExpunge)
		p.loseFiles(110)
		p.expectNoAlarm(p.runRounds())

		p.servers[local].loseFile(p.listFolders(local, "Sent")[0])
		if r := p.runRounds(); len(r.Failed) > 0 {
			p.t.Errorf("mailbox failed: %v", r.Failed)
		}
		p.expect(peer, quarantinePrefix+"*", 1)

		p.runRequest(replication.RecoverAccepted)
		p.expect(local, "Work", 120)
		p.expect(peer, "Work", 120)
	})
}

func TestMassDisappearanceSurvivesAReseed(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.shareWork(mayExpunge)
		p.loseFiles(30)
		p.servers[peer].loseFile(p.listFolders(peer, "Work")[39])
		p.runRounds()

		p.expectNoAlarm(p.runRounds())
		p.expect(peer, "Work", 10)
		p.expect(peer, acceptedPrefix+"*", 30)
	})
}

func TestSmallDisappearancesOnlyAddUpWithoutAPause(t *testing.T) {
	for pause, want := range map[time.Duration]int{time.Minute: 20, time.Hour: 0} {
		testSeededPair(t, 40, func(p seededPair) {
			p.shareWork(mayExpunge)
			for range 6 {
				p.loseFiles(5)
				p.expectNoAlarm(p.runRounds())
				time.Sleep(pause)
			}
			p.expect(peer, acceptedPrefix+"*", want)
		})
	}
}

func TestRightThatWasJustRevokedStillExplainsADeletion(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.shareWork(func(s side) (string, error) { return map[side]string{local: "read", peer: "expunge read"}[s], nil })
		p.loseFiles(3)
		p.expectNoAlarm(p.outlastRetention())
		p.expect(peer, "Work", 37)
	})
}

func TestFailedACLLookupIsNeitherALossNorADeletion(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.shareWork(func(side) (string, error) { return "", doveadmFailure("internal error") })
		p.loseFiles(30)
		if r := p.runRounds(); len(r.Failed) != 1 || r.hasSuspension() {
			p.t.Errorf("got failures %v, want one that isn't a suspension", r.Failed)
		}
		p.expect(peer, "Work", 40)

		p.shareWork(mayExpunge)
		p.expectNoAlarm(p.runRounds())
		p.expect(peer, acceptedPrefix+"*", 30)
	})
}

func TestMassDisappearancesAreOnlyKeptWhileThereIsRoom(t *testing.T) {
	// With two mail disks, the copies aren't hard links.
	const almostFull = `[{"FreeBytes":67108865}, {"MountPoint":"/srv","FreeBytes":67108865}, {"MountPoint":"/home","FreeBytes":67108865}]`
	const roomForLoss = `[{"FreeBytes":67158864}, {"MountPoint":"/srv","FreeBytes":67158864}, {"MountPoint":"/home","FreeBytes":67158864}]`
	const roomForOne = `[{"FreeBytes":67138864}, {"MountPoint":"/srv","FreeBytes":67138864}, {"MountPoint":"/home","FreeBytes":67138864}]`
	for name, c := range map[string]struct {
		quota, disks string // an empty quota makes the lookup fail
		want         int
	}{
		"within the quota":   {quota: "1000", want: 40},
		"over the quota":     {quota: "2", want: 20},
		"unknown quota":      {want: 40},
		"full disk":          {quota: "1000", disks: `[{"FreeBytes":1}]`, want: 0},
		"almost a full disk": {quota: "1000", disks: almostFull, want: 0},
		"room for one copy":  {quota: "1000", disks: roomForOne, want: 0},
		"room for the loss":  {quota: "1000", disks: roomForLoss, want: 40}, // but not for the whole mailbox
	} {
		t.Run(name, func(t *testing.T) {
			testSeededPair(t, 60, func(p seededPair) {
				p.shareWork(mayExpunge)
				shared := p.service.site.Servers.(interceptedServers)
				p.service.site.HasQuotaPlugin = true
				p.interceptCommands(func(s side, command doveadm.Command) (string, error) {
					switch {
					case command.Name == "quota get" && c.quota == "":
						return "", doveadmFailure("the database is down")
					case command.Name == "quota get":
						return fmt.Sprintf(`[{"type":"STORAGE","limit":%q}]`, c.quota), nil
					case command.IsHook && command.Args[0] == "disks":
						return c.disks, nil
					case command.Name == "mailbox status" && slices.Contains(command.Args, "vsize"):
						return `[{"vsize":"60000"}]`, nil
					}
					return shared.intercept(s, command)
				})

				for range 2 {
					p.loseFiles(20)
					p.expectNoAlarm(p.runRounds())
				}
				p.expect(peer, "Work", 20)
				p.expect(peer, acceptedPrefix+"*", c.want)
				p.expectNoAlarm(p.outlastRetention())
			})
		})
	}
}

func TestFailedAttemptsCountADisappearanceOnce(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.shareWork(mayExpunge)
		shared := p.service.site.Servers.(interceptedServers)
		failures := 0
		p.interceptCommands(func(s side, c doveadm.Command) (string, error) {
			if c.Name == "sync" && failures < 2 {
				failures++
				return "", doveadmFailure("internal error")
			}
			return shared.intercept(s, c)
		})

		p.loseFiles(6)
		p.runRounds()
		p.expectNoAlarm(p.runRounds())
		p.expect(peer, "Work", 34)
		p.expect(peer, acceptedPrefix+"*", 0)
	})
}
