package scheduler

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

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

// listingServers responds to every command with a fixed user list.
type listingServers struct {
	reachablePeer
	listed []string
}

func (l listingServers) Execute(context.Context, side, doveadm.Command) ([]byte, error) {
	return []byte(strings.Join(l.listed, "\n")), nil
}

// playWithDeniedUser syncs two mailboxes, then runs three hours of rounds in
// which Dovecot rejects the first user.
func playWithDeniedUser(t *testing.T, isChanged bool) Result {
	p, all := newPairWithUsers(2)
	playRounds(t, p, all, testRound, reportInSync)

	p.usesFingerprints = true
	if isChanged {
		all[0].fingerprints[local] += 1 << 32
	}
	return playRounds(t, p, all, 3*checkInterval, func(j *fakeJob, ctx context.Context) error {
		if j.user == "user00" {
			j.IsLocated, j.IsPathVerified = true, true
			return errDenied
		}
		return reportInSync(j, ctx)
	})
}

func TestUnchangedDisabledAccountIsNotAnException(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := playWithDeniedUser(t, false)
		if len(r.Exceptions) > 0 || len(r.Failed) > 0 {
			t.Errorf("got %+v, want no exceptions or failures", r)
		}
	})
}

func TestChangedDisabledAccountIsAnExceptionWithoutAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		copiedAt := time.Now()
		r := playWithDeniedUser(t, true)
		if want := []Exception{{Mailbox: "user00", Through: copiedAt, IsDisabled: true}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("exceptions = %+v, want %+v", r.Exceptions, want)
		}
		if len(r.Failed) > 0 || r.Waiting > 0 {
			t.Errorf("account caused a warning: %+v", r)
		}
	})
}

func TestRoundChecksALimitedNumberOfDisabledAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(1000)
		var asked atomic.Int32
		deny := func(*fakeJob, context.Context) error {
			asked.Add(1)
			return errDenied
		}
		playRounds(t, p, all, time.Minute, deny)

		asked.Store(0)
		if playRounds(t, p, all, testRound, deny); asked.Load() != maxDisabledPerRound {
			t.Errorf("round checked %d accounts, want maxDisabledPerRound", asked.Load())
		}
	})
}

func TestRestartRemembersAUserWhoIsNoLongerListed(t *testing.T) {
	files := statedir.Dir(t.TempDir())
	var all []*account
	for _, listed := range [][]string{{"ann", "bob"}, {"bob"}} {
		p := &Pair{Logger: hclog.NewNullLogger()}
		p.attach(listingServers{listed: listed}, files)
		all, _ = p.refreshAccounts(t.Context(), local)
	}
	if len(all) != 2 {
		t.Errorf("got %d accounts, want 2", len(all))
	}
}

func TestUnlistedUserIsForgottenOnlyIfBothMailboxesAreGone(t *testing.T) {
	for seen, isKept := range map[fingerprints]bool{{1, 1}: true, {0, 1}: true, {1, 0}: true, {0, 0}: false} {
		p, all := newPairWithUsers(2)
		p.attach(listingServers{listed: []string{"user01"}}, statedir.Dir(t.TempDir()))
		p.usesFingerprints, p.seeded = true, seededServers{true, true}
		all[0].fingerprints, all[0].state, all[0].err = seen, replication.Denied, errDenied
		all[0].checkpoint.Locations = [2]doveadm.Location{{Index: "/a"}, {Index: "/b"}}

		if left, _ := p.refreshAccounts(t.Context(), local); (len(left) == 2) != isKept {
			t.Errorf("with fingerprints %v, got the wrong number of accounts: %d", seen, len(left))
		}
	}
}

func TestDamageMakesMailboxesUnknownUntilTheyAreCheckedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(3)
		playRounds(t, p, all, testRound, reportInSync)

		// A snapshot restore has changed two mailboxes. One's job finds the damage,
		// while the other's is slow.
		all[0].fingerprints[peer] += 1 << 32
		all[1].fingerprints[peer] += 1 << 32
		r := playRounds(t, p, all, 3*testRound, func(j *fakeJob, ctx context.Context) error {
			if j.user == "user01" {
				time.Sleep(slowThreshold / 2)
			}
			j.Summary = summarizeDamaged(peer, replication.RolledBack)
			return errReseedPending
		})
		if want := []Exception{{Mailbox: "user00"}, {Mailbox: "user01"}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("exceptions = %+v, want %+v", r.Exceptions, want)
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("unchanged mailbox is in sync through %v, want one round ago", r.Through)
		}
		p.running.Wait()
	})
}

func TestSwitchoverDoesNotWaitForAMailboxThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(1)
		playRounds(t, p, all, testRound, func(_ *fakeJob, ctx context.Context) error {
			<-ctx.Done()
			return errors.New("killed")
		})
		p.running.Wait()

		if q := p.chooseJobs(all, round{began: time.Now()}); len(q[urgent])+len(q[background]) > 0 {
			t.Error("switchover round scheduled a job for the mailbox")
		}
		if r := p.summarize(Roles{}, nil); len(r.Failed) != 1 {
			t.Errorf("mailbox wasn't reported as failed: %+v", r)
		}
	})
}

func TestEarliestTimeIncludesUnnamedExceptions(t *testing.T) {
	now := time.Now()
	r := Result{Through: now, Healthy: []string{"bob"}}
	for n := range 2 * api.MaxNamed {
		r.Exceptions = append(r.Exceptions, Exception{Mailbox: fmt.Sprint("user", n), Through: now.Add(-time.Duration(n) * time.Hour)})
	}

	var report api.CopyReport
	addExceptions(&report, r)
	if want := mail.At(r.Exceptions[len(r.Exceptions)-1].Through); report.Exceptions.Earliest != want {
		t.Errorf("earliest time = %v, want %v", report.Exceptions.Earliest, want)
	}

	r.Exceptions = append(r.Exceptions, Exception{Mailbox: "new"})
	if addExceptions(&report, r); report.Exceptions.Earliest != 0 {
		t.Errorf("earliest time = %v with a mailbox that was never synced, want 0", report.Exceptions.Earliest)
	}
}

// scriptedServers passes each command to a function.
type scriptedServers struct {
	reachablePeer
	respond func(side, doveadm.Command) (string, error)
}

func (s scriptedServers) Execute(_ context.Context, on side, c doveadm.Command) ([]byte, error) {
	out, err := s.respond(on, c)
	return []byte(out), err
}

func TestVanishedFilesShowAnEmptiedServerEvenIfJobsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(3)
		for _, a := range all {
			a.checkpoint = summarizeSynced()
			a.checkpoint.Fingerprints = a.fingerprints
			a.fingerprints[peer] = 0
		}

		var isTold atomic.Bool
		r := playRounds(t, p, all, time.Minute, func(j *fakeJob, _ context.Context) error {
			isTold.Store(j.request.HasPassiveVanished)
			return errBroken
		})
		if !isTold.Load() {
			t.Error("job wasn't told that the files had vanished")
		}
		if r.Damage != replication.Emptied {
			t.Errorf("damage = %d, want Emptied", r.Damage)
		}
	})
}

func TestVanishedFilesAreRememberedAfterAJobHasClearedTheFingerprints(t *testing.T) {
	p, all := newPairWithUsers(3)
	for _, a := range all {
		a.checkpoint = summarizeSynced()
		a.hadFiles, a.fingerprints[peer], a.err = [2]bool{true, true}, 0, errors.New("permission denied")
	}
	if r := p.summarize(Roles{}, nil); r.Damage != replication.Emptied {
		t.Errorf("damage = %d, want Emptied", r.Damage)
	}
}

// summarizeAfterRestart returns the result from a freshly started service whose
// two users have the given summaries.
func summarizeAfterRestart(t *testing.T, files statedir.Files, first, second replication.Summary) Result {
	p, all := newPairWithUsers(2)
	p.attach(nil, files)
	all[0].checkpoint, all[1].checkpoint = first, second

	time.Sleep(time.Second)
	r := p.summarize(Roles{}, nil)
	if err := p.storeDamage(); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestDataThroughTimeStaysInvalidAfterDamageAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files, old := statedir.Dir(t.TempDir()), replication.Summary{Through: time.Now()}
		summarizeAfterRestart(t, files, summarizeDamaged(peer, replication.RolledBack), old)

		r := summarizeAfterRestart(t, files, replication.Summary{Through: time.Now()}, old)
		if want := []Exception{{Mailbox: "user01"}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("exceptions = %+v, want %+v", r.Exceptions, want)
		}
	})
}

func TestDamageIsNotNewAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files, damaged := statedir.Dir(t.TempDir()), summarizeDamaged(peer, replication.RolledBack)
		summarizeAfterRestart(t, files, damaged, replication.Summary{})

		if r := summarizeAfterRestart(t, files, damaged, replication.Summary{Through: time.Now()}); len(r.Healthy) != 1 {
			t.Errorf("got %+v, want one healthy mailbox", r)
		}
	})
}

func TestMailboxWithQuarantinedMailIsNamedButHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(api.MaxNamed + 2)
		for _, a := range all[1:] {
			a.checkpoint.Quarantined = 3
		}

		r := playRounds(t, p, all, testRound, reportInSync)
		if len(r.Healthy) != len(all) || len(r.Failed) > 0 {
			t.Errorf("got %+v, want all mailboxes healthy and no failures", r)
		}
		d := quarantineReport(r.Quarantined)
		if d.Count != len(all)-1 || len(d.Named) != api.MaxNamed || d.Named[0] != (api.QuarantinedMail{Mailbox: "user01", Messages: 3}) {
			t.Errorf("wrong quarantine report: %+v", d)
		}
	})
}

func TestRelistedDisabledAccountIsCheckedFromScratch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(1)
		p.attach(listingServers{listed: []string{"user00"}}, statedir.Dir(t.TempDir()))
		a := all[0]
		a.checkpoint.Fingerprints, a.state, a.err, a.isUnlisted = a.fingerprints, replication.Denied, errDenied, true

		_, _ = p.refreshAccounts(t.Context(), local)
		if q := p.chooseJobs(all, round{began: time.Now(), length: testRound}); len(q[background]) != 1 || !a.checkpoint.Through.IsZero() {
			t.Errorf("got %d background jobs and Through %v, want 1 and zero", len(q[background]), a.checkpoint.Through)
		}
	})
}
