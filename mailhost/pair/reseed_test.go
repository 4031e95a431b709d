package pair

import (
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func TestEachReseedCountsAgainstTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reseedsMax = 3
		h := newModelHistory(1, time.Now)
		for range 2 {
			h.servers[local].deliver(h.addLetter(), mail.Stamp{})
		}
		h.settle()

		for n := 1; n <= reseedsMax+1; n++ {
			h.loseFile(peer)
			h.runRound()
			h.restartService()
			h.runRound()
			h.runRound()
			if got := h.service.accounts[modelUser].last.IsSuspended; got != (n > reseedsMax) {
				t.Fatalf("suspended after damage %d: %t", n, got)
			}
		}

		h.maySuspend = true
		if h.settle(); h.broken != nil {
			t.Error(h.broken)
		}
	})
}
