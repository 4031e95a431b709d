package pair

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
)

// aliasSite has users whose names lead to paths. The mailbox at the path "broken" cannot be copied.
type aliasSite struct {
	*Pair
	all   []*job
	paths map[string]string
}

func newAliasSite(t *testing.T, count int) *aliasSite {
	s := &aliasSite{paths: map[string]string{}}
	s.Pair, s.all = newPairWithUsers(count)
	s.looksAtFiles = true
	s.servers = scriptedServers{answer: func(_ side, c doveadm.Command) (string, error) { return s.paths[c.User], nil }}
	for user, j := range s.jobs {
		s.paths[user], j.account.pair, j.account.checkedAt = user, s.Pair, time.Time{}
	}
	s.play(t, 1)

	s.paths["user00"] = "broken"
	s.all[0].seen[local]++
	return s
}

func (s *aliasSite) play(t *testing.T, rounds int) (r Result) {
	work := func(a *account, ctx context.Context) error {
		if a.mustLocate || a.isCheckDue(a.began) {
			_ = a.locate(ctx) // the scripted servers do not fail
		}
		if s.paths[a.user] == "broken" {
			return errors.New("broken")
		}
		return findEqual(a, ctx)
	}

	for range rounds {
		time.Sleep(testRound)
		current := round{passive: peer, began: time.Now(), length: testRound}
		if s.hasExceptions {
			s.verifyLocations(t.Context(), s.all, current)
		}
		r = s.summarize(Roles{}, s.runJobs(t.Context(), s.chooseJobs(s.all, current), current, work))
	}
	return r
}

func TestAliasThatMovesToAnExceptionIsNotSpared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAliasSite(t, 3*verifyMax)
		s.play(t, 5)

		movedAt := time.Now()
		s.paths["user99"] = "broken"
		for range 5 {
			r := s.play(t, 1)
			claimed := r.Through
			if i := slices.IndexFunc(r.Exceptions, func(e Exception) bool { return e.Mailbox == "user99" }); i >= 0 {
				claimed = r.Exceptions[i].Through
			}
			if claimed.After(movedAt) {
				t.Fatalf("the alias counts as complete until %v after its move", claimed.Sub(movedAt))
			}
		}
	})
}

func TestAliasThatLeavesAnExceptionIsNotSpared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAliasSite(t, 3)
		s.paths["user01"] = "broken"
		s.play(t, 5)

		s.paths["user01"] = "user02"
		if r := s.play(t, 30); !slices.Equal(r.Healthy, []string{"user02"}) {
			t.Errorf("the healthy names are %v", r.Healthy)
		}
	})
}

func TestRoundsVerifyManyNamesInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newAliasSite(t, 3*verifyMax).play(t, 20)
		if behind := time.Since(r.Through); behind != 2*testRound {
			t.Errorf("the healthy names are %v behind", behind)
		}
	})
}

// slowServer answers after a minute, and reports whether its command was cancelled by then.
type slowServer struct {
	servers
	cancelled chan error
}

func (s slowServer) execute(ctx context.Context, _ side, _ doveadm.Command) ([]byte, error) {
	time.Sleep(time.Minute)
	s.cancelled <- ctx.Err()
	return nil, nil
}

func TestSlowAnswerDoesNotCloseTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(1)
		slow := slowServer{cancelled: make(chan error, 1)}
		p.servers, jobs[0].last.Locations[peer].Mail = slow, "/mail"

		p.verifyLocations(t.Context(), jobs, round{active: peer, began: time.Now()})
		if !jobs[0].mayHaveMoved() {
			t.Error("the name counts as verified without an answer")
		}
		if err := <-slow.cancelled; err != nil {
			t.Errorf("the question was cancelled: %v", err)
		}
	})
}
