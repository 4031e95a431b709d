package scheduler

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// The user moves a message to a folder that the push has already processed, and
// a failover happens before the next push.
func TestMessageMovedDuringAPushSurvivesTheLossOfItsServer(t *testing.T) {
	for name, c := range map[string]struct {
		source, target string
		isKilled       bool
		isOverQuota    bool
	}{
		"the push is verified":               {source: "Work", target: "INBOX"},
		"the push is interrupted":            {source: "Work", target: "INBOX", isKilled: true},
		"the push also copies the tombstone": {source: "Clients", target: "Bills"},
		"the user is over quota":             {source: "Work", target: "INBOX", isOverQuota: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newModelHistory(1, time.Now)
				h.runRound()
				h.send(h.addLetter(), false)
				moved := h.addLetter()
				h.servers[local].act(action{kind: writes, target: c.source, letter: moved})
				h.servers[local].act(action{kind: writes, target: c.target, letter: h.addLetter()})
				h.settle()

				h.send(h.addLetter(), false)
				h.world.beforeFolder = func(folder string) {
					if found := h.listFolders(local, c.source); folder == c.source && len(found) > 0 {
						h.servers[local].act(action{kind: moves, folder: c.source, target: c.target, uid: found[0].UID})
						h.logf("the user moves #%d", moved)
						if c.isKilled {
							h.beforeStep = h.killService
						}
					}
				}
				h.runRound()
				h.world.beforeFolder, h.beforeStep = func(string) {}, func() {}
				if countVisible(h.list(peer), moved) > 0 {
					t.Fatalf("push copied the whole move, want only half: %v", h.list(peer))
				}

				h.servers[peer].(*modelServer).isOverQuota = c.isOverQuota
				h.activate()
				h.loseVolume(local)
				h.settle()
				if countVisible(h.list(peer), moved) != 1 {
					t.Errorf("got %v, want one visible copy of the moved message\n%s", h.list(peer), strings.Join(h.eventLog, "\n"))
				}
			})
		})
	}
}

func TestReplicatedDeletionSurvivesTheLossOfItsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newModelHistory(1, time.Now)
		h.runRound()
		const deleted = 0
		for range 3 {
			h.send(h.addLetter(), false)
		}
		h.settle()

		deleteFirst := func() {
			h.servers[local].act(action{kind: deletes, folder: "INBOX", uid: h.listFolders(local, "INBOX")[0].UID})
		}
		deleteFirst()
		h.world.beforeFolder = func(folder string) {
			if folder == "INBOX" {
				deleteFirst() // so the push may have copied half of a move
			}
		}
		h.runRound()
		h.world.beforeFolder = func(string) {}

		h.activate()
		h.loseVolume(local)
		h.settle()
		if countVisible(h.list(peer), deleted) > 0 {
			t.Errorf("deleted message reappeared: %v", h.list(peer))
		}
	})
}
