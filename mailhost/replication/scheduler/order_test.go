package scheduler

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/replication"
)

// The administrator interrupts a slow listing, and asks for a recovery.
func TestRequestDuringTheWorkOnAnotherOneIsCarriedOut(t *testing.T) {
	for step := range 20 {
		testSeededPair(t, 5, func(p seededPair) {
			p.loseFiles(2)
			p.runRounds()

			p.storeOrder(replication.ListMissing)
			ask := sync.OnceFunc(func() { p.storeOrder(replication.RecoverMissing) })
			p.runRoundWith(step, ask)
			ask() // the round may have fewer steps

			p.runRounds()
			p.expect(local, "Work", 5)
		})
	}
}

func TestInterruptedCommandRecoversNothing(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()

		ctx, interrupt := context.WithCancel(context.Background())
		interrupt()
		_, _ = p.service.submitOrder(ctx, Order{User: modelUser, Action: replication.RecoverMissing})
		p.runRounds()
		p.expect(local, "Work", 3)
	})
}

func TestSecondCommandLeavesTheFirstOneAlone(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()

		p.storeOrder(replication.RecoverMissing)
		second, _ := p.service.submitOrder(context.Background(), Order{User: modelUser, Action: replication.AcceptLoss})
		if !strings.Contains(second.Failure, "another command") {
			t.Errorf("the second command gets %+v", second)
		}
		p.runRounds()
		p.expect(local, "Work", 5)
	})
}

// The first job of an activation fails before it gets to the request.
func TestRequestAboutADisabledAccountGetsAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRemovalSite(t)
		s.missing = nil
		s.storeCheckpoint("kim", func(r *storedCheckpoint) { r.Quarantined = 1 })
		s.play(0)

		s.running.Go(func() {
			time.Sleep(time.Second)
			_, _ = s.synchronize(t.Context(), Roles{Activation: s.activation}, testRound)
		})
		if got, _ := s.submitOrder(t.Context(), Order{User: "kim", Action: replication.ListMissing}); got.Failure == "" {
			t.Errorf("the answer is %+v, want a failure", got)
		}
		s.running.Wait()
	})
}
