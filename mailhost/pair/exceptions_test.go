package pair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
)

// denyingServers list some users, and fail each other command with an exit code.
type denyingServers struct {
	answeringPeer
	listed   []string
	exitCode int
}

func (d denyingServers) execute(_ context.Context, _ side, c doveadm.Command) ([]byte, error) {
	if slices.Equal(c.Args, doveadm.UserList.Args) {
		return []byte(strings.Join(d.listed, "\n")), nil
	}
	return nil, &doveadm.Outcome{Failure: "failed", ExitCode: d.exitCode}
}

// playWithDeniedUser copies two mailboxes, and then runs rounds in which Dovecot fails for the first one.
func playWithDeniedUser(t *testing.T, exitCode int, isChanged bool, length time.Duration) Result {
	p, jobs := newPairWithUsers(2)
	playRounds(t, p, jobs, testRound, findEqual)

	p.servers, p.files, p.looksAtFiles = denyingServers{exitCode: exitCode}, stateDir(t.TempDir()), true
	jobs[0].account.pair = p
	if isChanged {
		jobs[0].seen[local]++
	}
	return playRounds(t, p, jobs, length, func(a *account, ctx context.Context) error {
		if a.user == "user00" {
			return a.synchronizeOrDeny(ctx)
		}
		return findEqual(a, ctx)
	})
}

func TestUnchangedDisabledAccountIsNoException(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := playWithDeniedUser(t, doveadm.ExitUnknownUser, false, 3*checkInterval)
		if len(r.Exceptions) > 0 || len(r.Failed) > 0 {
			t.Errorf("the result is %+v", r)
		}
	})
}

func TestChangedDisabledAccountIsAnExceptionWithoutAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		copiedAt := time.Now()
		r := playWithDeniedUser(t, doveadm.ExitUnknownUser, true, 3*checkInterval)
		if want := []Exception{{Mailbox: "user00", Through: copiedAt, IsDisabled: true}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("the exceptions are %+v, want %+v", r.Exceptions, want)
		}
		if len(r.Failed) > 0 || r.Waiting > 0 {
			t.Errorf("the account causes a warning: %+v", r)
		}
	})
}

func TestUserDatabaseThatIsDownDisablesNoAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const temporaryFailure = 75
		if r := playWithDeniedUser(t, temporaryFailure, true, time.Minute); len(r.Failed) != 1 {
			t.Errorf("the result is %+v", r)
		}
	})
}

func TestRoundAsksForFewOfManyDisabledAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(1000)
		var asked atomic.Int32
		deny := func(*account, context.Context) error {
			asked.Add(1)
			return errDenied
		}
		playRounds(t, p, jobs, time.Minute, deny)

		asked.Store(0)
		if playRounds(t, p, jobs, testRound, deny); asked.Load() != disabledMax {
			t.Errorf("a round has asked for %d accounts", asked.Load())
		}
	})
}

func TestRestartRemembersAUserWhoIsNoLongerListed(t *testing.T) {
	files := stateDir(t.TempDir())
	var jobs []*job
	for _, listed := range [][]string{{"ann", "bob"}, {"bob"}} {
		p := &Pair{Logger: hclog.NewNullLogger()}
		p.attach(denyingServers{listed: listed}, files)
		jobs, _ = p.listJobs(t.Context(), local)
	}
	if len(jobs) != 2 {
		t.Errorf("%d mailboxes have a job", len(jobs))
	}
}

func TestUnlistedUserIsForgottenOnlyIfBothMailboxesAreGone(t *testing.T) {
	for seen, isKept := range map[fingerprints]bool{{1, 1}: true, {0, 1}: true, {1, 0}: true, {0, 0}: false} {
		p, jobs := newPairWithUsers(2)
		p.attach(denyingServers{listed: []string{"user01"}}, stateDir(t.TempDir()))
		p.looksAtFiles, p.seeded = true, seededServers{true, true}
		jobs[0].seen, jobs[0].err = seen, errDenied
		jobs[0].last.Locations = [2]doveadm.Location{{Index: "/a"}, {Index: "/b"}}

		if left, _ := p.listJobs(t.Context(), local); (len(left) == 2) != isKept {
			t.Errorf("with the fingerprints %v, %d mailboxes have a job", seen, len(left))
		}
	}
}

func TestDamageMakesMailboxesUnknownUntilTheyAreCheckedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(3)
		playRounds(t, p, jobs, testRound, findEqual)

		// A snapshot has changed two mailboxes. The job of one finds the damage, and that of the other one takes long.
		jobs[0].seen[peer]++
		jobs[1].seen[peer]++
		r := playRounds(t, p, jobs, 3*testRound, func(a *account, ctx context.Context) error {
			if a.user == "user01" {
				time.Sleep(patience / 2)
			}
			a.markDamage(RolledBack)
			return errReseedPending
		})
		if want := []Exception{{Mailbox: "user00"}, {Mailbox: "user01"}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("the exceptions are %+v, want %+v", r.Exceptions, want)
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("the unchanged mailbox is complete through %v", r.Through)
		}
		p.running.Wait()
	})
}

func TestSwitchoverDoesNotWaitForAMailboxThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(1)
		playRounds(t, p, jobs, testRound, func(_ *account, ctx context.Context) error {
			<-ctx.Done()
			return errors.New("killed")
		})
		p.running.Wait()

		if q := p.chooseJobs(jobs, round{began: time.Now()}); len(q[urgent])+len(q[background]) > 0 {
			t.Error("the round of a switchover has a job for the mailbox")
		}
		if r := p.summarize(Roles{}, nil); len(r.Failed) != 1 {
			t.Errorf("the mailbox is not named: %+v", r)
		}
	})
}

func TestExceptionsThatAReportDoesNotNameCountForTheEarliestTime(t *testing.T) {
	now := time.Now()
	r := Result{Through: now, Healthy: []string{"bob"}}
	for n := range 2 * api.NamedMax {
		r.Exceptions = append(r.Exceptions, Exception{Mailbox: fmt.Sprint("user", n), Through: now.Add(-time.Duration(n) * time.Hour)})
	}

	var report api.CopyReport
	addExceptions(&report, r)
	if want := mail.At(r.Exceptions[len(r.Exceptions)-1].Through); report.Exceptions.Earliest != want {
		t.Errorf("the earliest time is %v, want %v", report.Exceptions.Earliest, want)
	}

	r.Exceptions = append(r.Exceptions, Exception{Mailbox: "new"})
	if addExceptions(&report, r); report.Exceptions.Earliest != 0 {
		t.Errorf("with a mailbox that was never copied, the earliest time is %v", report.Exceptions.Earliest)
	}
}

// scriptedServers answer each command with a function.
type scriptedServers struct {
	answeringPeer
	answer func(side, doveadm.Command) (string, error)
}

func (s scriptedServers) execute(_ context.Context, on side, c doveadm.Command) ([]byte, error) {
	out, err := s.answer(on, c)
	return []byte(out), err
}

func TestActiveServerDecidesWhetherAnUnlistedUserIsDisabled(t *testing.T) {
	denied := &doveadm.Outcome{Failure: "unknown user", ExitCode: doveadm.ExitUnknownUser}
	broken := &doveadm.Outcome{Failure: "failed", ExitCode: 75}

	for name, c := range map[string]struct {
		lookup, reading [2]error // the peer is active
		isDisabled      bool
	}{
		"the passive server cannot store": {reading: [2]error{local: broken}},
		"the passive server denies":       {lookup: [2]error{local: denied}, reading: [2]error{local: denied}},
		"the user database is down":       {lookup: [2]error{peer: broken}, reading: [2]error{peer: broken}},
		"the active server denies":        {lookup: [2]error{peer: denied}, reading: [2]error{peer: denied}, isDisabled: true},
		"a system user":                   {reading: [2]error{broken, broken}, isDisabled: true},
	} {
		p := &Pair{servers: scriptedServers{answer: func(s side, command doveadm.Command) (string, error) {
			if command.Name == "" {
				return "", c.lookup[s]
			}
			return "[]", c.reading[s]
		}}}
		a := account{pair: p, round: round{active: peer, passive: local}}
		_, err := a.readFolders(t.Context())

		j := job{isUnlisted: true, err: a.markUnused(t.Context(), err)}
		if j.isDisabled() != c.isDisabled {
			t.Errorf("%s: disabled is %t", name, j.isDisabled())
		}
	}
}

func TestVanishedFilesShowAnEmptiedServerAlsoIfTheJobsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(3)
		p.servers, p.files = denyingServers{exitCode: 75}, stateDir(t.TempDir())
		for _, j := range jobs {
			j.last = checkpoint{Activation: 1, Fingerprints: j.seen, Folders: folders{local: {"INBOX": {Messages: 1}}}}
			j.account.pair, j.account.checkpoint = p, j.last
			j.seen[peer] = 0
		}

		if r := playRounds(t, p, jobs, time.Minute, (*account).synchronizeOrDeny); r.Damage != Emptied {
			t.Errorf("the damage is %d", r.Damage)
		}
	})
}

func TestVanishedFilesAreRememberedAfterAJobHasClearedTheFingerprints(t *testing.T) {
	p, jobs := newPairWithUsers(3)
	for _, j := range jobs {
		j.last = checkpoint{Activation: 1, Folders: folders{local: {"INBOX": {Messages: 1}}}}
		j.hadFiles, j.seen[peer], j.err = [2]bool{true, true}, 0, errors.New("permission denied")
	}
	if r := p.summarize(Roles{}, nil); r.Damage != Emptied {
		t.Errorf("the damage is %d", r.Damage)
	}
}

// summarizeAfterRestart returns the result of a new service that has two users with these checkpoints.
func summarizeAfterRestart(t *testing.T, files fileStore, first, second checkpoint) Result {
	p, jobs := newPairWithUsers(2)
	p.attach(nil, files)
	jobs[0].last, jobs[1].last = first, second

	time.Sleep(time.Second)
	r := p.summarize(Roles{}, nil)
	if err := p.storeDamage(); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRestartDoesNotReviveATimeFromBeforeADamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files, old := stateDir(t.TempDir()), checkpoint{Through: time.Now()}
		summarizeAfterRestart(t, files, checkpoint{mailboxState: mailboxState{Passive: peer, Damage: RolledBack}}, old)

		r := summarizeAfterRestart(t, files, checkpoint{Through: time.Now()}, old)
		if want := []Exception{{Mailbox: "user01"}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("the exceptions are %+v, want %+v", r.Exceptions, want)
		}
	})
}

func TestDamageIsNotNewAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files, damaged := stateDir(t.TempDir()), checkpoint{mailboxState: mailboxState{Passive: peer, Damage: RolledBack}}
		summarizeAfterRestart(t, files, damaged, checkpoint{})

		if r := summarizeAfterRestart(t, files, damaged, checkpoint{Through: time.Now()}); len(r.Healthy) != 1 {
			t.Errorf("the result is %+v", r)
		}
	})
}

func TestMailboxWithQuarantinedMailIsNamedButHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(api.NamedMax + 2)
		p.files = stateDir(t.TempDir())
		for _, j := range jobs[1:] {
			j.account.pair, j.account.Quarantined = p, 3
		}

		r := playRounds(t, p, jobs, testRound, findEqual)
		if len(r.Healthy) != len(jobs) || len(r.Failed) > 0 {
			t.Errorf("the result is %+v", r)
		}
		d := describeQuarantine(r.Quarantined)
		if d.Count != len(jobs)-1 || len(d.Named) != api.NamedMax || d.Named[0] != (api.QuarantinedMail{Mailbox: "user01", Messages: 3}) {
			t.Errorf("the report has %+v", d)
		}
	})
}

func TestDisabledNameThatIsListedAgainIsNotJudgedByItsOldFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(1)
		p.attach(denyingServers{listed: []string{"user00"}}, stateDir(t.TempDir()))
		j := jobs[0]
		j.last.Fingerprints, j.err, j.isUnlisted = j.seen, errDenied, true

		_, _ = p.listJobs(t.Context(), local)
		if q := p.chooseJobs(jobs, round{began: time.Now(), length: testRound}); len(q[background]) != 1 || !j.last.Through.IsZero() {
			t.Errorf("the mailbox has %d jobs, and counts as complete up to %v", len(q[background]), j.last.Through)
		}
	})
}
