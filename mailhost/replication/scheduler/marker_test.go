package scheduler

import (
	"testing"
	"testing/synctest"
	"time"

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
				t.Errorf("a login before step %d causes a reseed", step)
			}
		}
	})
}
