package scheduler

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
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

var stormRound = round{isLoginStorm: true}

func TestFirstComparisonsWaitForTheLoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		got := []int{s.play(s.all[:50], stormRound), s.play(s.all[50:], stormRound), s.play(nil, stormRound), s.play(nil, round{})}
		if want := []int{0, 0, 0, 100}; !slices.Equal(got, want) {
			t.Errorf("jobs per round = %v, want %v", got, want)
		}
	})
}

func TestEndlessLoginStormDoesNotStopReplication(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		jobs := s.play(s.all, stormRound)
		for range maxStormLag / testRound {
			jobs += s.play(nil, stormRound)
		}
		if jobs != len(s.all) {
			t.Errorf("ran %d jobs, want %d", jobs, len(s.all))
		}
	})
}

func TestMergesAndLaterChangesDoNotWaitForTheLoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		s.play(s.all[:1], round{})
		s.all[1].fingerprints[peer] += 1 << 32 // a change that needs a merge
		if got := s.play(s.all, stormRound); got != 2 {
			t.Errorf("ran %d jobs, want 2", got)
		}
	})
}

func TestFewerJobsRunAtOnceDuringALoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		for _, a := range s.all[:maxUrgentQueue] {
			a.fingerprints[peer] += 1 << 32
		}

		current := round{activation: 2, passive: peer, began: time.Now(), length: testRound, isLoginStorm: true}
		playRound(s.t, s.Pair, s.all, current, func(j *fakeJob, ctx context.Context) error {
			s.jobs.Add(1)
			time.Sleep(2 * testRound)
			return reportInSync(j, ctx)
		})
		s.running.Wait()
		if got := s.jobs.Load(); got != 2 {
			t.Errorf("started %d jobs, want 2", got)
		}
	})
}

// surveyedServers returns a fixed survey for each server.
type surveyedServers struct {
	reachablePeer
	surveys [2]doveadm.Survey
}

func (s *surveyedServers) survey(_ context.Context, from side, _ doveadm.SurveyRequest) (doveadm.Survey, error) {
	return s.surveys[from], nil
}

// attachSurveys makes the site's surveys return its current fingerprints.
func (s *loginStormSite) attachSurveys() *[2]doveadm.Survey {
	both := &surveyedServers{}
	for _, a := range s.all {
		for from, f := range a.fingerprints {
			both.surveys[from].Fingerprints = append(both.surveys[from].Fingerprints, f)
		}
	}
	s.servers = both
	return &both.surveys
}

// surveyRound starts a round in the second activation.
func (s *loginStormSite) surveyRound(isSwitching bool) round {
	time.Sleep(testRound)
	current := round{activation: 2, passive: peer, began: time.Now(), length: testRound, isSwitching: isSwitching}
	if err := s.surveyMailboxes(s.t.Context(), s.all, &current); err != nil {
		s.t.Fatal(err)
	}
	return current
}

func TestLoginStormIsAQueueOrManyArrivalsOnTheActiveServer(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		surveys := s.attachSurveys()
		for _, c := range []struct {
			active, passive, arrived int
			isSwitching, want        bool
		}{
			{active: 500, want: true},
			{arrived: 20, want: true},
			{active: 3, arrived: 23}, // the first 20 have merely changed again
			{passive: 500},
			{active: 500, isSwitching: true},
		} {
			surveys[local].WaitingLogins, surveys[peer].WaitingLogins = c.active, c.passive
			for n := range c.arrived {
				surveys[local].Fingerprints[n] += 1 << 32
			}
			if got := s.surveyRound(c.isSwitching).isLoginStorm; got != c.want {
				t.Errorf("%+v: got %v", c, got)
			}
		}
	})
}

func TestArrivalsLongAfterAnActivationAreNotALoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		surveys := s.attachSurveys()
		s.surveyRound(false)
		time.Sleep(maxStormLag)

		for n := range 20 {
			surveys[local].Fingerprints[n] += 1 << 32
		}
		if s.surveyRound(false).isLoginStorm {
			t.Error("everyday changes were mistaken for a login storm")
		}
	})
}

// The service runs on one of the servers, so it may be the one that's returning.
func TestRestartedServiceWaitsForTheLoginStorm(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		time.Sleep(checkInterval / 2)
		for _, a := range s.all {
			a.knownSince = time.Now()
		}
		if got := s.play(s.all, stormRound); got != 0 {
			t.Errorf("ran %d jobs, want 0", got)
		}
	})
}

func TestNewChangesGoAheadOfABacklogWithoutStarvingIt(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		surveys := s.attachSurveys()
		change := func(from, to int) round {
			for n := from; n < to; n++ {
				surveys[local].Fingerprints[n] += 1 << 32
			}
			return s.surveyRound(false)
		}

		surveys[peer].Fingerprints[40] += 1 << 32 // a change that needs a merge
		change(0, 1)
		change(1, 90)
		time.Sleep(time.Minute)
		for _, a := range s.all[90:] {
			a.locatedAt, a.startedAt = time.Time{}, time.Time{} // the hourly check is due
		}

		q := s.chooseJobs(s.all, change(70, 71))
		if q[urgent][0] != s.all[70] || q[urgent][1] != s.all[40] {
			t.Errorf("the queue starts with %s and %s, want the latest change and the merge", q[urgent][0].user, q[urgent][1].user)
		}
		if q[background][0] != s.all[0] {
			t.Error("oldest change isn't first in the background queue")
		}
		if got := len(q[urgent]) + len(q[background]); got != len(s.all) {
			t.Errorf("%d jobs are queued, want %d", got, len(s.all))
		}
	})
}

// progressCounter counts how often the active server is told about progress.
type progressCounter struct {
	reachablePeer
	count atomic.Int32
}

func (p *progressCounter) Execute(_ context.Context, s side, c doveadm.Command) ([]byte, error) {
	if s == local && c.IsHook && c.Args[0] == string(mailbox.OpProgress) {
		p.count.Add(1)
	}
	return nil, nil
}

func TestProgressIsOnlyReportedWhileTheFinalRoundCanSucceed(t *testing.T) {
	for _, c := range []struct {
		isFinalPhase, want bool
		err                error
	}{
		{isFinalPhase: true, want: true},
		{isFinalPhase: true, err: errBroken},
		{isFinalPhase: true, err: errDenied, want: true},
		{isFinalPhase: false},
	} {
		testLoginStormSite(t, func(s *loginStormSite) {
			counter := &progressCounter{}
			s.servers = counter
			for _, a := range s.all {
				a.fingerprints[local] += 1 << 32
			}

			current := round{activation: 1, passive: peer, began: time.Now(), isSwitching: true, isFinalPhase: c.isFinalPhase}
			playRound(s.t, s.Pair, s.all, current, func(j *fakeJob, ctx context.Context) error {
				time.Sleep(time.Second)
				if j.user == s.all[0].user && c.err != nil {
					return c.err
				}
				return reportInSync(j, ctx)
			})
			s.running.Wait()
			if got := counter.count.Load(); got > 0 != c.want {
				t.Errorf("%+v: progress was recorded %d times", c, got)
			}
		})
	}
}

func TestJobInterruptedByTheFinalPhaseDoesNotStopProgressReports(t *testing.T) {
	testLoginStormSite(t, func(s *loginStormSite) {
		counter := &progressCounter{}
		s.servers = counter
		for _, a := range s.all {
			a.fingerprints[local] += 1 << 32
		}

		// The job ends between two rounds, so the final round receives its result.
		ctx, cancel := context.WithCancel(s.t.Context())
		cancel()
		s.all[0].replicator = fakeReplicator{account: s.all[0], work: func(_ *fakeJob, ctx context.Context) error { return ctx.Err() }}
		s.startJob(ctx, s.all[0], urgent, round{activation: 1, passive: peer, began: time.Now(), isSwitching: true})
		s.running.Wait()

		final := round{activation: 1, passive: peer, began: time.Now(), isSwitching: true, isFinalPhase: true}
		playRound(s.t, s.Pair, s.all, final, func(j *fakeJob, ctx context.Context) error {
			time.Sleep(time.Second)
			return reportInSync(j, ctx)
		})
		if s.running.Wait(); counter.count.Load() == 0 {
			t.Error("no progress was recorded")
		}
	})
}
