package scheduler

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// loginStormSite has idle users on the local server who log in after a new activation.
type loginStormSite struct {
	*Pair
	all  []*account
	t    *testing.T
	jobs atomic.Int32
}

func testLoginStormSite(t *testing.T, test func(*loginStormSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &loginStormSite{t: t}
		s.Pair, s.all = newPairWithUsers(100)
		playRounds(t, s.Pair, s.all, testRound, reportInSync)
		test(s)
	})
}

// play logs in the arriving users, runs a round in the second activation, and
// returns the number of jobs it ran.
func (s *loginStormSite) play(arriving []*account, current round) int {
	for _, a := range arriving {
		a.fingerprints[local] += 1 << 32
	}

	s.jobs.Store(0)
	current.activation, current.passive, current.began, current.length = 2, peer, time.Now(), testRound
	playRound(s.t, s.Pair, s.all, current, func(j *fakeJob, ctx context.Context) error {
		s.jobs.Add(1)
		return reportInSync(j, ctx)
	})
	time.Sleep(testRound)
	return int(s.jobs.Load())
}

func TestFirstComparisonsWaitForTheLoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		got := []int{s.play(s.all[:50], round{}), s.play(s.all[50:], round{}), s.play(nil, round{}), s.play(nil, round{})}
		if want := []int{0, 0, 0, 100}; !slices.Equal(got, want) {
			t.Errorf("the rounds have %v jobs, want %v", got, want)
		}
	})
}

func TestFirstComparisonsWaitForLessThanAMinute(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		began, next := time.Now(), 10
		s.play(s.all[:next], round{})
		for next < len(s.all) && s.play(s.all[next:next+1], round{}) == 0 {
			next++
		}

		if waited := time.Since(began); waited >= time.Minute {
			t.Errorf("they have waited for %v", waited)
		}
	})
}

func TestOnlyJobsCausedByAUIDBumpWaitForTheLoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		s.all[0].fingerprints[local] += 1 << 8 // a delivery
		s.all[1].fingerprints[peer] += 1 << 32 // a change that needs a merge
		if got := s.play(s.all, round{}); got != 2 {
			t.Errorf("%d jobs have run, want 2", got)
		}
	})
}

func TestJobsDoNotWaitDuringASwitchoverOrForAFewLogins(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		if got := s.play(s.all[:5], round{}); got != 5 {
			t.Errorf("%d jobs have run for five users", got)
		}
		if got := s.play(s.all[5:], round{isSwitching: true}); got != 95 {
			t.Errorf("a catch-up has run %d of 95 jobs", got)
		}
	})
}

func TestBusyMailboxesDoNotStarveAFirstComparison(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		s.play(s.all[1:], round{isSwitching: true})
		for _, a := range s.all {
			a.fingerprints[local] += 1 << 32
		}

		q := s.chooseJobs(s.all, round{activation: 2, passive: peer, began: time.Now(), length: testRound})
		if first := q[urgent][0]; first != s.all[0] {
			t.Errorf("%s comes before the mailbox that has waited longest", first.user)
		}
	})
}

func TestJobsWaitWhileUsersReconnectAfterASwitchover(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		s.switchedAt = time.Now()
		got := []int{s.play(s.all[:2], round{isSwitching: true}), s.play(s.all[2:5], round{})}
		time.Sleep(maxHold)
		got = append(got, s.play(nil, round{}))

		if want := []int{2, 0, 3}; !slices.Equal(got, want) {
			t.Errorf("the rounds have %v jobs, want %v", got, want)
		}
	})
}
