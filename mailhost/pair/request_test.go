package pair

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The administrator interrupts a slow listing, and asks for a recovery.
func TestRequestDuringTheWorkOnAnotherOneIsCarriedOut(t *testing.T) {
	for step := range 20 {
		testSeededPair(t, 5, func(p seededPair) {
			p.loseFiles(2)
			p.runRounds()

			p.storeRequest(listMissing)
			ask := sync.OnceFunc(func() { p.storeRequest(recoverMissing) })
			p.runRoundWith(step, ask)
			ask() // the round may have fewer steps

			p.runRounds()
			p.expect(local, "Work", 5)
		})
	}
}

func TestUnreadableRequestRecoversNothing(t *testing.T) {
	testSeededPair(t, 5, func(p seededPair) {
		p.loseFiles(2)
		p.runRounds()

		p.files[nameFile(modelUser, requestSuffix)] = nil
		p.runRounds()
		p.expect(local, "Work", 3)
	})
}

func TestCommandTakesOnlyTheAnswerToItsOwnRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRemovalSite(t)
		s.storeCheckpoint("kim", func(r *checkpoint) { r.Quarantined = 1 })
		control := Control{files: s.files.(stateDir)}

		accepted := make(chan error, 1)
		go func() {
			_, err := control.Accept(t.Context(), "kim")
			accepted <- err
		}()
		synctest.Wait()

		s.mustStore(nameFile("kim", requestSuffix), pendingRequest{ID: "other", Wanted: listMissing})
		s.mustStore(nameFile("kim", answerSuffix), answer{ID: "other"})
		if err := <-accepted; err == nil || !strings.Contains(err.Error(), "another command") {
			t.Errorf("the command has ended with %v", err)
		}
		if loadRequest(s.files, "kim").ID != "other" {
			t.Error("the command has removed the request of the other one")
		}
	})
}

// The first job of an activation fails before it gets to the request.
func TestRequestAboutADisabledAccountGetsAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRemovalSite(t)
		s.missing = nil
		s.storeCheckpoint("kim", func(r *checkpoint) { r.Quarantined = 1 })
		s.mustStore(nameFile("kim", requestSuffix), pendingRequest{ID: "first", Wanted: listMissing})

		s.play(time.Minute)
		if got := load[answer](s.files, nameFile("kim", answerSuffix)); got.ID != "first" || got.Failure == "" {
			t.Errorf("the answer is %+v, want a failure", got)
		}
	})
}
