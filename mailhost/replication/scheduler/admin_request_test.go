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

// The admin interrupts a slow listing and requests a recovery.
func TestRequestSubmittedDuringAnotherIsProcessed(t *testing.T) {
	for step := range 20 {
		testSeededPair(t, 5, func(p seededPair) {
			p.loseFiles(2)
			p.runRounds()

			p.enqueueRequest(replication.ListMissing)
			ask := sync.OnceFunc(func() { p.enqueueRequest(replication.RecoverMissing) })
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
		_, _ = p.service.submitRequest(ctx, AdminRequest{User: modelUser, Action: replication.RecoverMissing})
		p.runRounds()
		p.expect(local, "Work", 3)
	})
}

func TestSecondCommandLeavesTheFirstOneAlone(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()

		p.enqueueRequest(replication.RecoverMissing)
		second, _ := p.service.submitRequest(context.Background(), AdminRequest{User: modelUser, Action: replication.AcceptLoss})
		if !strings.Contains(second.Failure, "another command") {
			t.Errorf("second command got %+v, want a failure that mentions another command", second)
		}
		p.runRounds()
		p.expect(local, "Work", 5)
	})
}

// An activation's first job fails before it reaches the request.
func TestRequestForADisabledAccountGetsAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRemovalSite(t)
		s.missing = nil
		s.storeCheckpoint("kim", func(r *storedCheckpoint) { r.Quarantined = 1 })
		s.play(0)

		s.running.Go(func() {
			time.Sleep(time.Second)
			_, _ = s.synchronize(t.Context(), Roles{Activation: s.activation}, testRound)
		})
		if got, _ := s.submitRequest(t.Context(), AdminRequest{User: "kim", Action: replication.ListMissing}); got.Failure == "" {
			t.Errorf("got answer %+v, want a failure", got)
		}
		s.running.Wait()
	})
}
