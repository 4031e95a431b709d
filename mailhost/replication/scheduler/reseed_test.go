package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
)

func TestEachReseedCountsAgainstTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxReseeds = 3
		h := newModelHistory(1, time.Now)
		for range 2 {
			h.servers[local].deliver(h.addLetter(), mail.Stamp{})
		}
		h.settle()

		for n := 1; n <= maxReseeds+1; n++ {
			h.loseFile(peer)
			h.runRound()
			h.restartService()
			h.runRound()
			h.runRound()
			if got := h.service.accounts[modelUser].checkpoint.IsSuspended; got != (n > maxReseeds) {
				t.Fatalf("suspended after damage %d: %t", n, got)
			}
		}

		h.maySuspend = true
		if h.settle(); h.violation != nil {
			t.Error(h.violation)
		}
	})
}

// newCronHistory returns a synchronized pair with three messages each in INBOX and Trash.
func newCronHistory() *history {
	h := newModelHistory(1, time.Now)
	h.runRound()
	for range 3 {
		for _, folder := range []string{"INBOX", "Trash"} {
			h.servers[local].act(action{kind: writes, target: folder, letter: h.addLetter()})
		}
	}
	h.settle()
	return h
}

// expungeOldest does what a nightly "doveadm expunge" would.
func (h *history) expungeOldest(s side, folder string) {
	h.mustChange(s, mailbox.Client.Expunge, mailbox.InFolders(folder).WithUIDs(fmt.Sprint(h.listFolders(s, folder)[0].UID)))
}

func TestNightlyExpungeOnBothServersUsesBoundedSpace(t *testing.T) {
	for _, folder := range []string{"INBOX", "Trash"} {
		synctest.Test(t, func(t *testing.T) {
			h := newCronHistory()
			for night := range 30 {
				time.Sleep(24 * time.Hour)
				h.servers[local].act(action{kind: writes, target: folder, letter: h.addLetter()})
				h.runRound()

				for _, s := range []side{peer, local} {
					h.expungeOldest(s, folder)
					if r := h.runRound(); len(r.Failed) > 0 || !slices.Equal(h.list(local), h.list(peer)) {
						t.Fatalf("night %d: got %v, want %v: %v", night, h.list(peer), h.list(local), r.Failed)
					}
				}

				// Only the expunged messages of the last week may take extra space.
				if removed := h.listFolders(peer, removedPattern); len(removed) > 8 || len(h.world.archived) > 0 {
					t.Fatalf("night %d: passive server kept %v and archived %v", night, removed, h.world.archived)
				}
			}
		})
	}
}

func TestFolderReseedLosesNothingAtAnyStep(t *testing.T) {
	stride := 1
	if testing.Short() {
		stride = 20
	}

	for name, c := range map[string]struct {
		during    func(h *history, folder string)
		failsOver bool
	}{
		"crash":    {during: func(h *history, _ string) { h.killService() }},
		"failover": {during: func(h *history, _ string) { h.killService() }, failsOver: true},
		"mail is saved on the passive server": {during: func(h *history, folder string) {
			s := h.servers[peer].(*modelServer)
			s.store(folder, s.newMessage(h.addLetter(), mail.Stamp{}))
		}},
	} {
		for _, folder := range []string{"INBOX", "Trash"} {
			synctest.Test(t, func(t *testing.T) {
				for step, isReached := 0, true; isReached; step += stride {
					h := newCronHistory()
					expunged := h.listFolders(peer, folder)[0].Letter
					h.expungeOldest(peer, folder)
					expectAllMail := func() {
						for n := range h.letters {
							isShown := slices.ContainsFunc(h.list(h.active), func(m listedMessage) bool { return m.isVisible() && int(m.Letter) == n })
							if mayLack := c.failsOver && n == int(expunged); !isShown && !mayLack {
								t.Errorf("%s, %s, step %d: #%d is missing\n%s", name, folder, step, n, strings.Join(h.eventLog, "\n"))
							}
						}
					}

					isReached = false
					h.runRoundWith(step, func() { isReached = true; c.during(h, folder) })
					if c.failsOver {
						h.activate()
						h.servers[peer].logIn()
						expectAllMail()
					}
					h.settle()
					h.settle()
					expectAllMail()
					if !slices.Equal(h.list(local), h.list(peer)) {
						t.Errorf("%s, %s, step %d: the servers have %v and %v", name, folder, step, h.list(local), h.list(peer))
					}
				}
			})
		}
	}
}

// A folder is incomplete until its reseed ends, so that mustn't take a full transfer.
func TestFolderReseedReusesLocalMail(t *testing.T) {
	testSeededPair(t, 50, func(p seededPair) {
		var lastSync []string
		p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
			if c.UsesTunnel {
				lastSync = c.Args
			}
			return nil, nil
		})
		p.expungeOldest(peer, "Work")
		p.runRound()

		p.expect(peer, "Work", 50)
		if !slices.Contains(lastSync, "-a") {
			t.Errorf("the whole folder was transferred again: doveadm sync %v", lastSync)
		}
	})
}

// revertLargeMailbox reverts the passive copy of a 1 GB mailbox by one message.
// Other commands go to answer.
func (p seededPair) revertLargeMailbox(answer func(side, doveadm.Command) ([]byte, error)) {
	p.servers[peer].takeSnapshot()
	p.saveTo("Work")
	p.runRounds()
	p.servers[peer].restoreSnapshot()

	p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
		if slices.Contains(c.Args, "vsize") {
			return []byte(`[{"vsize":"1000000000"}]`), nil
		}
		return answer(s, c)
	})
}

// runTimedRounds runs rounds that don't wait for their jobs, as the service does.
func (p seededPair) runTimedRounds(count int) (r Result) {
	for range count {
		time.Sleep(time.Minute)
		roles, _ := p.service.readRoles(p.t.Context()) // fails only if the service is killed
		r, _ = p.service.synchronize(p.t.Context(), roles, testRound)
		p.service.reportedAt = p.service.reportedAt.Add(1)
	}
	return r
}

func TestMailboxIsArchivedOnlyWhenItsReseedCanStart(t *testing.T) {
	for _, obstacle := range []string{"other reseeds", "a full disk", "a switchover"} {
		testWatchedPair(t, 40, func(p seededPair) {
			isFull := obstacle == "a full disk"
			p.revertLargeMailbox(func(s side, c doveadm.Command) ([]byte, error) {
				if isFull && s == peer && c.IsHook && c.Args[0] == "disks" {
					return []byte(`[{"FreeBytes": 1}]`), nil
				}
				return nil, nil
			})

			var r Result
			switch obstacle {
			case "a switchover":
				p.isClosed = true
				r = p.runRounds()
			case "other reseeds":
				p.service.slotsInUse[bulk] = maxJobs[bulk]
				fallthrough
			default:
				r = p.runTimedRounds(5)
			}
			if r.Damage != replication.RolledBack || len(p.world.archived) > 0 {
				t.Errorf("during %s: got damage %d, %d archived; want RolledBack, 0", obstacle, r.Damage, len(p.world.archived))
			}

			p.service.slotsInUse[bulk], isFull, p.isClosed = 0, false, false
			if r := p.runTimedRounds(3); !r.isAllClear() {
				t.Errorf("after %s: got %+v, want no problems", obstacle, r)
			}
			p.expect(peer, "Work", 41)
		})
	}
}

func TestServerEmptiedByReseedsIsUnseeded(t *testing.T) {
	for _, otherUsers := range []int{0, 1} {
		testWatchedPair(t, 40, func(p seededPair) {
			transfer := make(chan error)
			p.revertLargeMailbox(func(_ side, c doveadm.Command) ([]byte, error) {
				if c.UsesTunnel {
					return nil, cmp.Or(<-transfer, errBroken)
				}
				return nil, nil
			})
			p.runTimedRounds(2)

			// The other user has no mail, and is only added for the summary.
			want := []replication.Damage{replication.Emptied, replication.RolledBack}[otherUsers]
			expectDamage := func(when string) {
				p.service.seeded[peer] = true
				if otherUsers > 0 {
					p.service.accounts["bob"] = &account{checkpoint: replication.Summary{PushActivation: 1}}
				}
				if got := p.service.summarize(Roles{}, nil).Damage; got != want {
					t.Errorf("%s, with %d other users: damage = %d, want %d", when, otherUsers, got, want)
				}
			}

			p.runTimedRounds(1)
			p.expect(peer, "*", 0)
			expectDamage("during the reseed")

			close(transfer)
			p.service.running.Wait()
			expectDamage("after it has failed")
		})
	}
}

func TestRescueFromTrashSurvivesAReseed(t *testing.T) {
	testWatchedPair(t, 5, func(p seededPair) {
		rescued := p.saveTo("Trash")
		p.runRounds()
		p.servers[local].act(action{kind: moves, folder: "Trash", target: "INBOX", uid: p.listFolders(local, "Trash")[0].UID})
		p.loseFiles(1)
		p.activate()
		p.servers[peer].logIn()

		p.runRounds()
		if r := p.runRounds(); !r.isAllClear() || countVisible(p.listFolders(peer, "INBOX"), rescued) != 1 {
			t.Errorf("the user has %v; result: %+v", p.list(peer), r)
		}
	})
}

func replaceText(text string) func(string) string { return func(string) string { return text } }

var encrypt = replaceText("\x8f\x02Zq:\xe1\n")

func (p seededPair) overwrite(s side, change func(string) string) {
	p.servers[s].(*modelServer).overwrite("Work", change)
}

// archiveRoutes are the ways to get the passive mailbox of a watched pair archived.
var archiveRoutes = map[string]func(seededPair) replication.Answer{
	"automatic reseed": func(p seededPair) replication.Answer {
		p.servers[peer].loseFile(p.listFolders(peer, "INBOX")[0])
		return replication.Answer{}
	},
	"reseed":      func(p seededPair) replication.Answer { return p.runRequest(replication.Reseed) },
	"recover":     func(p seededPair) replication.Answer { return p.suspendAndRequest(replication.RecoverMissing) },
	"accept-loss": func(p seededPair) replication.Answer { return p.suspendAndRequest(replication.AcceptLoss) },
}

func (p seededPair) suspendAndRequest(wanted replication.Action) replication.Answer {
	p.servers[local].(*modelServer).runHook([]string{"reset-inbox"})
	if !p.runRounds().hasSuspension() {
		p.t.Fatal("the loss of an index didn't suspend the mailbox")
	}
	return p.runRequest(wanted)
}

func TestArchiveNeverReplacesIntactMail(t *testing.T) {
	editBody := func(text string) string { return strings.Replace(text, "last", "lost", 1) }
	truncate := func(text string) string { return text[:len(text)-5] }
	punchHole := func(text string) string { return strings.Replace(text, "last", "\x00\x00\x00\x00", 1) }
	useCRLF := func(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") }

	for name, c := range map[string]struct {
		on         side
		change     func(string) string
		isConflict bool
	}{
		"active is encrypted":   {on: local, change: encrypt, isConflict: true},
		"active is unreadable":  {on: local, change: replaceText(unreadableText), isConflict: true},
		"active is truncated":   {on: local, change: truncate, isConflict: true},
		"active has a new body": {on: local, change: editBody, isConflict: true},
		"active has CRLF":       {on: local, change: useCRLF},
		"passive has CRLF":      {on: peer, change: useCRLF},
		"passive is encrypted":  {on: peer, change: encrypt},
		"passive is unreadable": {on: peer, change: replaceText(unreadableText)},
		"passive is truncated":  {on: peer, change: truncate},
		"passive has a hole":    {on: peer, change: punchHole},
		"passive ends in zeros": {on: peer, change: func(text string) string { return truncate(text) + "\x00\x00" }},
	} {
		for route, start := range archiveRoutes {
			t.Run(name+"/"+route, func(t *testing.T) {
				testWatchedPair(t, 3, func(p seededPair) {
					p.overwrite(c.on, c.change)
					start(p)
					p.runRounds()
					p.restartService()

					r := p.runRounds()
					if isArchived := len(p.world.archived) > 0; isArchived == c.isConflict || r.hasSuspension() != c.isConflict {
						p.t.Fatalf("archived: %t; result: %+v", isArchived, r)
					}
					if c.isConflict && strings.Contains(r.Failed[0].Err.Error(), "dovecot recover") {
						p.t.Errorf("report recommends a command that would be rejected: %v", r.Failed[0].Err)
					}
				})
			})
		}
	}
}

func TestAdminCanKeepEitherSideOfAConflict(t *testing.T) {
	for name, c := range map[string]struct {
		resolve     func(seededPair)
		keepsActive bool
	}{
		"accept-loss": {resolve: func(p seededPair) { p.runRequest(replication.AcceptLoss) }, keepsActive: true},
		"recover":     {resolve: func(p seededPair) { p.loseVolume(local); p.runRequest(replication.RecoverMissing) }},
		"failover":    {resolve: func(p seededPair) { p.activate() }},
	} {
		testWatchedPair(t, 3, func(p seededPair) {
			p.overwrite(local, encrypt)
			refusal := p.suspendAndRequest(replication.RecoverMissing)
			if refusal.Failure == "" || !strings.Contains(fmt.Sprint(refusal.Notes), "doveadm fetch -u ann text guid message") {
				p.t.Errorf("got answer %+v, want a failure with instructions for inspecting the message", refusal)
			}
			if r := p.runRounds(); r.Damage != replication.Undamaged {
				p.t.Errorf("rejected request marked the passive server as damaged: %+v", r)
			}

			c.resolve(p)
			if p.runRounds(); !p.runRounds().isAllClear() {
				p.t.Errorf("%s: got %+v, want no problems", name, p.runRound())
			}
			for _, s := range replication.BothSides {
				p.expect(s, "Work", 3)
				if m := p.servers[s].(*modelServer).home.folders["Work"].messages[0]; (m.text != "") != c.keepsActive {
					p.t.Errorf("%s: server %d has the wrong text %q", name, s, m.text)
				}
			}
		})
	}
}

func TestFailoverAfterAConflictReseedsTheCorruptServer(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		p.overwrite(local, encrypt)
		if p.runRequest(replication.Reseed); !p.runRounds().hasSuspension() {
			p.t.Fatal("the conflict didn't suspend the mailbox")
		}

		p.activate()
		if p.runRounds(); !p.runRounds().isAllClear() {
			p.t.Errorf("got %+v, want no problems", p.runRound())
		}
		for _, s := range replication.BothSides {
			if m := p.servers[s].(*modelServer).home.folders["Work"].messages[0]; m.text != "" {
				p.t.Errorf("server %d has the corrupt text %q", s, m.text)
			}
		}
	})
}

func TestConflictIsNotForgottenBeforeTheReseed(t *testing.T) {
	for name, c := range map[string]struct {
		changeRoles func(seededPair)
		resolution  replication.Action
	}{
		"the corrupt server has new mail": {resolution: replication.RecoverMissing, changeRoles: func(p seededPair) {
			p.saveTo("Sent")
			p.activate()
		}},
		"the users move back at once": {resolution: replication.AcceptLoss, changeRoles: func(p seededPair) {
			p.activate()
			p.runRound()
			p.active, p.activation = local, p.activation+1 // without restarting the service
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 3, func(p seededPair) {
				p.overwrite(local, encrypt)
				if p.runRequest(replication.Reseed); !p.runRounds().hasSuspension() {
					p.t.Fatal("the conflict didn't suspend the mailbox")
				}

				c.changeRoles(p)
				p.runRounds()
				p.restartService()
				if r := p.runRounds(); !r.hasSuspension() || len(p.world.archived) > 0 {
					p.t.Fatalf("got %d archived messages and result %+v, want 0 and a suspension", len(p.world.archived), r)
				}

				p.runRequest(c.resolution)
				if r := p.runRounds(); !r.isAllClear() {
					p.t.Errorf("after the admin's decision: got %+v, want no problems", r)
				}
			})
		})
	}
}

func TestReseedAfterAFailoverRereadsTheConflict(t *testing.T) {
	testWatchedPair(t, 40, func(p seededPair) {
		altered := &p.servers[peer].(*modelServer).home.folders["Work"].messages[20]
		altered.text = strings.Replace(formatLetter(altered.letter), "last", "lost", 1)
		if p.runRequest(replication.Reseed); !p.runRounds().hasSuspension() {
			p.t.Fatal("the first sample missed the altered message")
		}

		p.activate()
		for _, m := range p.listFolders(peer, "Work")[:2] { // shifts the sample
			p.servers[peer].act(action{kind: deletes, folder: m.Folder, uid: m.UID})
		}
		if p.runRounds(); !p.runRounds().hasSuspension() || len(p.world.archived) > 0 {
			p.t.Errorf("got %d archived messages and result %+v, want 0 and a suspension", len(p.world.archived), p.runRound())
		}
	})
}

func TestConflictCheckDoesNotBlameMailIfDoveadmCannotStart(t *testing.T) {
	for _, broken := range replication.BothSides {
		testWatchedPair(t, 3, func(p seededPair) {
			p.intercept(func(s side, c doveadm.Command) ([]byte, error) {
				if s == broken && c.Name == "fetch" && !c.IsFrequent { // pooled connections still work
					return nil, &doveadm.Outcome{Failure: "cannot allocate memory", ExitCode: -1}
				}
				return nil, nil
			})

			p.runRequest(replication.Reseed)
			if r := p.runRounds(); r.hasSuspension() || len(p.world.archived) > 0 {
				p.t.Errorf("server %d: archived %v; result: %+v", broken, p.world.archived, r)
			}
		})
	}
}

func TestConflictCheckReadsABoundedSampleOfAllFolders(t *testing.T) {
	testWatchedPair(t, 300, func(p seededPair) {
		p.servers[local].(*modelServer).home.folders["Work"].messages[299].text = encrypt("")
		reads := 0
		p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
			if slices.Contains(c.Args, "text") {
				reads++
			}
			return nil, nil
		})

		if p.runRequest(replication.Reseed); !p.runRounds().hasSuspension() || reads != 40 {
			p.t.Errorf("got %d reads and result %+v, want 40 and a suspension", reads, p.runRound())
		}
	})
}

func TestRecoverRefusesAConflictThatHasLeftTheSample(t *testing.T) {
	testWatchedPair(t, 40, func(p seededPair) {
		active := p.servers[local].(*modelServer)
		active.home.folders["Work"].messages[20].text = encrypt("")
		if p.runRequest(replication.Reseed); !p.runRounds().hasSuspension() {
			p.t.Fatal("the first sample missed the corrupt message")
		}

		for _, m := range p.listFolders(local, "Work")[:2] {
			active.act(action{kind: deletes, folder: m.Folder, uid: m.UID})
		}
		if answer := p.runRequest(replication.RecoverMissing); answer.Failure == "" || len(p.world.archived) > 0 {
			p.t.Errorf("got %d archived messages and answer %+v, want 0 and a failure", len(p.world.archived), answer)
		}
	})
}

func TestConflictCheckToleratesInterruptions(t *testing.T) {
	for name, c := range map[string]struct {
		during     func(p seededPair, s side) error
		isArchived bool
	}{
		"the user moves the mail": {isArchived: true, during: func(p seededPair, s side) error {
			for _, m := range p.listFolders(local, "Work") {
				p.servers[local].act(action{kind: moves, folder: "Work", target: "INBOX", uid: m.UID})
			}
			return nil
		}},
		"the link fails": {during: func(seededPair, side) error { return errBroken }},
	} {
		testWatchedPair(t, 3, func(p seededPair) {
			p.intercept(func(s side, command doveadm.Command) ([]byte, error) {
				if slices.Contains(command.Args, "text") {
					return nil, c.during(p, s)
				}
				return nil, nil
			})

			p.runRequest(replication.Reseed)
			if r := p.runRounds(); r.hasSuspension() || (len(p.world.archived) > 0) != c.isArchived {
				p.t.Errorf("%s: archived %v; result: %+v", name, p.world.archived, r)
			}
		})
	}
}

func TestDecisionSaysWhereTheArchiveIs(t *testing.T) {
	for _, route := range []string{"recover", "accept-loss"} {
		testWatchedPair(t, 3, func(p seededPair) {
			want := time.Now().AddDate(0, 0, 7).Format(time.DateOnly) + ", in /home/ann/Maildir.mailraft-1"
			if answer := archiveRoutes[route](p); !strings.Contains(fmt.Sprint(answer.Notes), want) {
				p.t.Errorf("%s: got answer %+v, want %q", route, answer, want)
			}
		})
	}
}
