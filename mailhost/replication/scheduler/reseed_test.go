package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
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
					t.Fatalf("night %d: the passive server keeps %v, and archived %v", night, removed, h.world.archived)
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
