package scheduler

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"

	"github.com/hashicorp/go-hclog"
)

// These tests check that a failed query says nothing about the mailbox, and
// that optional work can't stop replication.

var errLookup = &doveadm.Outcome{Failure: "internal error", ExitCode: 75}

func TestRandomHistoriesWithFailingLookups(t *testing.T) {
	playHistories(t, max(*historyCount/4, 1), func(h *history) { h.hasFailingLookups = true })
}

// lookups lists the commands that change nothing, as named by nameCommand.
var lookups = []string{"user", "mailbox path", "mailbox status", "mailbox list", "fetch", "marker", "disks"}

func nameCommand(c doveadm.Command) string {
	if c.Name == "" {
		return c.Args[0]
	}
	return c.Name
}

// runRoundsWithFailingLookups runs two rounds in which lookups go wrong from the
// given step on. Either one of them fails, or one status misses a folder, or one
// server keeps failing some or all of them.
func (h *history) runRoundsWithFailingLookups(step int) {
	broken, kinds, left := side(h.random.IntN(2)), lookups, 1000
	missesFolder := false
	switch h.random.IntN(4) {
	case 0:
		left = 1
	case 1:
		broken, kinds, left, missesFolder = h.active, []string{"mailbox status"}, 1, true
	case 2:
		kinds = []string{lookups[h.random.IntN(len(lookups))]}
	case 3:
		kinds = lookups[1:] // the user database works
	}

	step /= 2
	h.service.site.Servers = filteredServers{servers: h, answer: func(s side, c doveadm.Command) ([]byte, error) {
		if step--; step >= 0 || left == 0 || s != broken || !slices.Contains(kinds, nameCommand(c)) {
			return nil, nil
		}
		if missesFolder && !slices.Contains(c.Args, "*") {
			return nil, nil
		}

		left--
		h.isInterrupted = true
		if missesFolder {
			h.logf("a status misses a folder")
			return h.printStatusWithout(s, "Work")
		}
		h.logf("%s fails on server %d", nameCommand(c), s)
		return nil, errLookup
	}}
	defer func() { h.service.site.Servers = h }()

	for range 2 {
		wasSeeded := h.service.seeded[h.active.Other()]
		if r := h.runRound(); r.Damage != replication.Undamaged && wasSeeded && !h.hasDamage {
			h.fail("an intact server was reported as damaged")
		}
	}
}

// printStatusWithout returns the output of a status that overlaps the renaming
// of a folder.
func (h *history) printStatusWithout(s side, name string) ([]byte, error) {
	rows := h.servers[s].(*modelServer).readStatus([]string{"*"})
	return json.Marshal(slices.DeleteFunc(rows, func(f mailbox.Folder) bool { return f.Name == name }))
}

func TestFailedPathLookupIsNotALoss(t *testing.T) {
	for _, broken := range replication.BothSides {
		testWatchedPair(t, 3, func(p seededPair) {
			time.Sleep(checkInterval)
			p.runRounds()
			p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
				if s == broken && c.Name != "" {
					return nil, errLookup
				}
				return nil, nil
			})
			p.saveTo("Work")

			r := p.runRounds()
			if r.Damage != replication.Undamaged || !p.service.seeded[peer] || len(r.Unreplicated[local]) > 0 || len(r.Failed) != 1 {
				p.t.Errorf("server %d fails: got %+v, want just a failed mailbox", broken, r)
			}
			if !p.service.accounts[modelUser].fingerprints.IsKnown() {
				p.t.Errorf("server %d fails: its files count as missing", broken)
			}
		})
	}
}

func TestFolderThatAStatusMissesIsNotDeleted(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.saveTo("INBOX")
		hasMissed := false
		p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
			if hasMissed || s != local || c.Name != "mailbox status" || !slices.Contains(c.Args, "*") {
				return nil, nil
			}
			hasMissed = true
			return p.printStatusWithout(s, "Work")
		})

		if r := p.runRound(); !r.isAllClear() || !hasMissed {
			p.t.Errorf("got %+v, want a clear report", r)
		}
		p.expect(peer, "Work", 3)
	})
}

// alterStatus passes each status of the active server's own folders through
// alter, along with its number, starting at 1.
func (p seededPair) alterStatus(alter func(n int, rows []mailbox.Folder)) {
	n := 0
	p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
		if s != local || c.Name != "mailbox status" || !slices.Contains(c.Args, "*") {
			return nil, nil
		}
		n++
		rows := p.servers[s].(*modelServer).readStatus([]string{"*"})
		alter(n, rows)
		return json.Marshal(rows)
	})
}

func TestUnderreportedModSeqAfterAFolderDeletionIsNotARollback(t *testing.T) {
	for faulty := 1; faulty <= 8; faulty++ {
		testWatchedPair(t, 3, func(p seededPair) {
			p.saveTo("INBOX")
			p.runRounds()
			p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
			p.activation++ // forces a full comparison
			p.alterStatus(func(n int, rows []mailbox.Folder) {
				for i := range rows {
					if n == faulty {
						rows[i].HighestModSeq = 0
					}
				}
			})

			if r := p.runRound(); !r.isAllClear() {
				p.t.Errorf("read %d: got %+v, want a clear report", faulty, r)
			}
			p.expect(peer, "Work", 0)
		})
	}
}

func TestUnconfirmedFolderListIsNotUsed(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.saveTo("Sent")
		p.runRounds()
		p.saveTo("INBOX")
		p.alterStatus(func(n int, rows []mailbox.Folder) {
			missed := []string{"Work", "Sent"}[n%2]
			rows[slices.IndexFunc(rows, func(f mailbox.Folder) bool { return f.Name == missed })].GUID = fmt.Sprint("changing", n)
		})

		if r := p.runRound(); len(r.Failed) != 1 || !strings.Contains(r.Failed[0].Err.Error(), "list of folders keeps changing") {
			p.t.Errorf("got %+v, want a failure to list the folders", r)
		}
		p.expect(peer, "Work", 3)
	})
}

func TestFolderIsDeletedWhileOthersKeepAppearing(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
		p.alterStatus(func(n int, _ []mailbox.Folder) { p.servers[local].(*modelServer).openFolder(fmt.Sprint("Import", n)) })

		p.runRound()
		p.expect(peer, "Work", 0)
	})
}

func TestRestoredFoldersOldGUIDIsLogged(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		backup := *p.readFolder(local, "Work")
		backup.messages = slices.Clone(backup.messages)
		p.servers[local].act(action{kind: deletesFolder, folder: "Work"})
		p.runRounds()

		var log strings.Builder
		p.service.site.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})
		want := "old_guid=" + backup.guid
		p.servers[local].(*modelServer).home.folders["Work"] = &backup
		p.saveTo("INBOX")
		p.runRounds()
		if !strings.Contains(log.String(), want) {
			p.t.Errorf("the log lacks %s:\n%s", want, &log)
		}
	})
}

func TestInterruptedLookupDoesNotMakeSubscriptionsStale(t *testing.T) {
	for _, isCanceled := range []bool{false, true} {
		testSeededPair(t, 3, func(p seededPair) {
			ctx, cancel := context.WithCancel(p.t.Context())
			defer cancel()
			p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
				switch {
				case c.Name != "mailbox list":
					return nil, nil
				case isCanceled:
					cancel()
					return nil, errLookup
				}
				return nil, errors.New("connection lost")
			})
			p.saveTo("Work")

			m, _ := p.service.site.Open(modelUser)
			m.Replicate(ctx, replication.Request{Activation: p.activation, Active: p.active, Began: time.Now(), Meter: new(replication.Meter)})
			if replication.ReadSummary(p, modelUser).HasStaleSubscriptions {
				p.t.Errorf("canceled: %t: the subscriptions are recorded as stale", isCanceled)
			}
		})
	}
}

func TestOptionalWorkDoesNotStopReplication(t *testing.T) {
	for name, isBroken := range map[string]func(doveadm.Command) bool{
		"quota":         func(c doveadm.Command) bool { return c.Name == "quota get" },
		"subscriptions": func(c doveadm.Command) bool { return c.Name == "mailbox list" },
		"archives":      func(c doveadm.Command) bool { return nameCommand(c) == "prune" },
		"sizes":         func(c doveadm.Command) bool { return strings.Contains(c.Columns, "size") },
		"tidying": func(c doveadm.Command) bool {
			return strings.HasSuffix(c.Name, " expunge") && !slices.Contains(c.Args, dovecot.RemovedFolder)
		},
	} {
		testWatchedPair(t, 3, func(p seededPair) {
			p.servers[peer].loseVolume() // leaves an archive to expire
			p.runRounds()
			time.Sleep(8 * 24 * time.Hour)

			failures := 0
			p.service.site.HasQuotaPlugin = true
			p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
				switch {
				case isBroken(c):
					failures++
					return nil, errLookup
				case c.Name == "quota get":
					return []byte(`[{"type":"STORAGE","limit":"100"}]`), nil
				}
				return nil, nil
			})
			p.servers[local].act(action{kind: moves, folder: "Work", target: "INBOX", uid: p.listFolders(local, "Work")[0].UID})
			p.saveTo("Sent")

			if r := p.runRound(); !r.isAllClear() || failures == 0 {
				p.t.Errorf("%s: %d commands failed, and the result is %+v", name, failures, r)
			}
			p.expect(peer, "Sent", 1)

			p.runRounds()
			failures = 0
			if r := p.runRounds(); !r.isAllClear() || failures > 0 || r.StaleSubscriptions > 0 != (name == "subscriptions") {
				p.t.Errorf("%s: %d commands failed while idle, and the result is %+v", name, failures, r)
			}
		})
	}
}

// abortingCluster is in a switchover's final phase until isAborted is set. It
// then answers one query, and fails the next.
type abortingCluster struct {
	*history
	isAborted    atomic.Bool
	queriesSince atomic.Int32
}

func (c *abortingCluster) Roles(context.Context) (Roles, error) {
	if !c.isAborted.Load() {
		return Roles{Activation: 1, FinalPhaseDeadline: 1}, nil
	}
	if c.queriesSince.Add(1) == 2 {
		return Roles{}, errors.New("no leader")
	}
	return Roles{Activation: 1}, nil
}

func TestAbortedSwitchoverReopensTheServerDespiteAFailedQuery(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		cluster := &abortingCluster{history: p.history}
		p.service.Boundary = cluster
		var closedFor []string // seconds
		p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
			if s == local && nameCommand(c) == string(mailbox.OpAnnounce) {
				closedFor = append(closedFor, c.Args[2])
			}
			return nil, nil
		})

		ctx, cancel := context.WithTimeout(p.t.Context(), 30*time.Second)
		defer cancel()
		time.AfterFunc(10*time.Second, func() { cluster.isAborted.Store(true) })
		p.service.followRoles(ctx, testRound)

		if closedFor[0] == "0" || closedFor[len(closedFor)-1] != "0" {
			p.t.Errorf("the server was closed for %v seconds, want it to close and reopen", closedFor)
		}
	})
}
