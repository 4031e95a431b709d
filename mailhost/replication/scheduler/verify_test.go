package scheduler

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
)

// aliasSite resolves usernames to mailbox paths. The mailbox at the path
// "broken" always fails to sync.
type aliasSite struct {
	*Pair
	all   []*account
	paths map[string]string
}

func newAliasSite(t *testing.T, count int) *aliasSite {
	s := &aliasSite{paths: map[string]string{}}
	s.Pair, s.all = newPairWithUsers(count)
	s.usesFingerprints = true
	s.servers = scriptedServers{respond: func(_ side, c doveadm.Command) (string, error) { return s.paths[c.User], nil }}
	for user, a := range s.accounts {
		s.paths[user], a.locatedAt = user, time.Time{}
	}
	s.play(t, 1)

	s.paths["user00"] = "broken"
	s.all[0].fingerprints[local] += 1 << 32
	return s
}

func (s *aliasSite) play(t *testing.T, rounds int) (r Result) {
	work := func(j *fakeJob, ctx context.Context) error {
		if j.request.MustLocate {
			if old := j.Summary.Locations[local].Mail; old != "" && old != s.paths[j.user] {
				j.Summary.MovedAt, j.Summary.Through = time.Now(), earlierOf(j.Summary.Through, j.request.PathVerifiedAt)
			}
			j.Summary.Locations[local].Mail, j.IsLocated, j.IsPathVerified = s.paths[j.user], true, true
		}
		if s.paths[j.user] == "broken" {
			return errors.New("broken")
		}
		return reportInSync(j, ctx)
	}

	for range rounds {
		time.Sleep(testRound)
		current := round{passive: peer, began: time.Now(), length: testRound}
		if s.hasExceptions {
			s.verifyLocations(t.Context(), s.all, current)
		}
		r = playRound(t, s.Pair, s.all, current, work)
	}
	return r
}

func TestAliasThatMovesToAnExceptionIsNotSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAliasSite(t, 3*maxLookupsPerRound)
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
				t.Fatalf("alias was reported in sync until %v after it moved", claimed.Sub(movedAt))
			}
		}
	})
}

func TestAliasThatLeavesAnExceptionIsNotSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAliasSite(t, 3)
		s.paths["user01"] = "broken"
		s.play(t, 5)

		s.paths["user01"] = "user02"
		if r := s.play(t, 30); !slices.Equal(r.Healthy, []string{"user02"}) {
			t.Errorf("healthy names = %v, want only user02", r.Healthy)
		}
	})
}

func TestRoundsVerifyManyNamesInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newAliasSite(t, 3*maxLookupsPerRound).play(t, 20)
		if behind := time.Since(r.Through); behind != 2*testRound {
			t.Errorf("healthy names are %v behind, want two rounds", behind)
		}
	})
}

// slowServer responds after a minute and reports whether the command had been
// canceled by then.
type slowServer struct {
	servers
	cancelled chan error
}

func (s slowServer) Execute(ctx context.Context, _ side, _ doveadm.Command) ([]byte, error) {
	time.Sleep(time.Minute)
	s.cancelled <- ctx.Err()
	return nil, nil
}

func TestSlowResponseDoesNotCloseTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(1)
		slow := slowServer{cancelled: make(chan error, 1)}
		p.servers, all[0].checkpoint.Locations[peer].Mail = slow, "/mail"

		p.verifyLocations(t.Context(), all, round{active: peer, began: time.Now()})
		if !all[0].mayHaveMoved() {
			t.Error("name counted as verified although the lookup didn't return")
		}
		if err := <-slow.cancelled; err != nil {
			t.Errorf("lookup was canceled: %v", err)
		}
	})
}
