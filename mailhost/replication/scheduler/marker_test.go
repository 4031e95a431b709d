package scheduler

import (
	"context"
	"errors"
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

// A login counts once, however many attempts fail because the cluster can't
// confirm the roles.
func TestOnlyRepeatedStrayLoginsSuspendAMailbox(t *testing.T) {
	const maxStrayUses = 10
	testWatchedPair(t, 3, func(p seededPair) {
		readActivation := p.service.site.ReadActivation
		for n := 1; n <= maxStrayUses+1; n++ {
			p.service.site.ReadActivation = func(context.Context) (uint64, error) { return 0, errors.New("no quorum") }
			p.servers[peer].logIn()
			p.runRounds()

			p.service.site.ReadActivation = readActivation
			if r := p.runRounds(); r.hasSuspension() != (n > maxStrayUses) || r.isAllClear() == (n > maxStrayUses) {
				t.Fatalf("after %d logins: %v", n, r.Failed)
			}
		}
	})
}
