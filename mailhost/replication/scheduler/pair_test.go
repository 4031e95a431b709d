package scheduler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/sshlink"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

const testRound = 3 * time.Second

// reachablePeer is a minimal stub for rounds whose jobs don't run any commands.
type reachablePeer struct{ servers }

func (reachablePeer) checkPeer(context.Context) error { return nil }

func newPairWithUsers(count int) (*Pair, []*account) {
	p := &Pair{accounts: map[string]*account{}, ended: make(chan jobEnd, 99), Logger: hclog.NewNullLogger()}
	p.servers = reachablePeer{}

	var all []*account
	for n := range count {
		a := &account{user: fmt.Sprintf("user%02d", n), locatedAt: time.Now(), fingerprints: fingerprints{1 << 32, 1 << 32}}
		p.accounts[a.user], all = a, append(all, a)
	}
	return p, all
}

// fakeJob is a job that uses neither the sync rules nor Dovecot. Its result is
// initialized with the previous summary.
type fakeJob struct {
	user    string
	request replication.Request
	replication.Result
}

// task is the body of a fakeJob. The error it returns determines the result's state.
type task func(*fakeJob, context.Context) error

var (
	errBroken        = errors.New("broken")
	errBadFile       = errors.New("bad file")
	errDenied        = errors.New("denied")
	errPostponed     = errors.New("postponed")
	errReseedPending = errors.New("reseed pending")
)

// fakeReplicator implements replicator by running a task.
type fakeReplicator struct {
	account *account
	work    task
}

func (f fakeReplicator) Replicate(ctx context.Context, r replication.Request) replication.Result {
	j := fakeJob{user: f.account.user, request: r, Summary: f.account.checkpoint}
	err := f.work(&j, ctx)

	states := map[error]replication.State{nil: replication.Done, errDenied: replication.Denied, errReseedPending: replication.ReseedPending}
	state, isNamed := states[err]
	switch {
	case err == errPostponed:
		j.State = replication.Postponed
	case isNamed:
		j.State, j.Err = state, err
	default:
		j.State, j.Err, j.IsBadFile = replication.Failed, err, err == errBadFile
	}
	return j.Result
}

// playRound runs one round without surveying the mailboxes.
func playRound(t *testing.T, p *Pair, all []*account, current round, work task) Result {
	p.mu.Lock()
	for _, a := range all {
		a.replicator = fakeReplicator{account: a, work: work}
	}
	p.mu.Unlock()

	return p.summarize(Roles{}, p.runJobs(t.Context(), p.chooseJobs(all, current), current))
}

// playRounds runs rounds for the given duration and returns the last result.
func playRounds(t *testing.T, p *Pair, all []*account, length time.Duration, work task) (r Result) {
	for end := time.Now().Add(length); time.Now().Before(end); {
		current := round{passive: peer, began: time.Now(), length: testRound}
		r = playRound(t, p, all, current, work)
		time.Sleep(time.Until(current.began.Add(testRound)))
	}
	return r
}

// reportInSync is a task that reports the mailbox as identical on both servers.
func reportInSync(j *fakeJob, _ context.Context) error {
	j.Summary.PushActivation, j.Summary.Through, j.Summary.Fingerprints = max(j.request.Activation, 1), j.request.Began, j.request.Fingerprints
	j.IsLocated, j.SawAllDeliveries = true, true
	return nil
}

// summarizeSynced returns the summary of a non-empty mailbox that has been synced.
func summarizeSynced() replication.Summary {
	withMail := replication.CopySummary{IsRecorded: true, Messages: 1, LiveMessages: 1}
	return replication.Summary{PushActivation: 1, Copies: [2]replication.CopySummary{withMail, withMail}}
}

// summarizeDamaged returns the summary of a mailbox that is damaged on one server.
func summarizeDamaged(s side, d replication.Damage) replication.Summary {
	summary := replication.Summary{PushActivation: 1}
	summary.Copies[s].Damage = d
	return summary
}

func TestUnchangedMailboxesAreInSyncWithoutAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(20)
		playRounds(t, p, all, testRound, reportInSync)
		all[7].fingerprints[peer] += 1 << 32
		var started atomic.Int32
		count := func(j *fakeJob, ctx context.Context) error {
			started.Add(1)
			return reportInSync(j, ctx)
		}
		r := playRounds(t, p, all, time.Minute, count)
		if started.Load() != 1 {
			t.Errorf("ran %d jobs for one change, want 1", started.Load())
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("report is %v behind, want one round", time.Since(r.Through))
		}
		if playRounds(t, p, all, checkInterval+testRound, count); started.Load() != 21 {
			t.Errorf("ran %d jobs to check 20 mailboxes in an hour, want 20", started.Load()-1)
		}
	})
}

func TestFailingOrHangingMailboxHasItsOwnDataThroughTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(20)
		first := time.Now()
		playRounds(t, p, all, testRound, reportInSync)
		for _, a := range all {
			a.fingerprints[local] += 1 << 32
		}
		var attempts atomic.Int32
		r := playRounds(t, p, all, 10*time.Minute, func(j *fakeJob, ctx context.Context) error {
			switch j.user {
			case "user00":
				<-ctx.Done()
				return ctx.Err()
			case "user01":
				attempts.Add(1)
				return errBroken
			}
			return reportInSync(j, ctx)
		})
		want := []Failure{
			{Mailbox: "user00", State: replication.Failed, Err: errSlow},
			{Mailbox: "user01", State: replication.Failed, Err: errBroken},
		}
		if !slices.Equal(r.Failed, want) {
			t.Errorf("failed: %v, want %v", r.Failed, want)
		}
		if want := []Exception{{Mailbox: "user00", Through: first}, {Mailbox: "user01", Through: first}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("exceptions: %v, want %v", r.Exceptions, want)
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("other mailboxes are in sync through %v, want one round ago", r.Through)
		}
		if n := attempts.Load(); n < 10 || n > 20 {
			t.Errorf("failing mailbox was tried %d times in ten minutes, want 10 to 20", n)
		}
		p.running.Wait()
		if !errors.Is(all[0].err, errStalled) {
			t.Errorf("hung job returned %v, want errStalled", all[0].err)
		}
	})
}

func TestChangeDoesNotWaitForInitialSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(99)
		playRounds(t, p, all[98:], testRound, reportInSync)
		copySlowly := func(j *fakeJob, ctx context.Context) error {
			if j.Summary.PushActivation == 0 {
				time.Sleep(50 * time.Second)
			}
			return reportInSync(j, ctx)
		}
		r := playRounds(t, p, all, time.Minute, copySlowly)
		if r.Waiting != 98-maxJobs[background] || r.IsSeeded || len(r.Exceptions) != r.Waiting {
			t.Errorf("wrong result after the first initial syncs: %+v", r)
		}
		all[98].fingerprints[local] += 1 << 32
		if playRounds(t, p, all, testRound, copySlowly); all[98].checkpoint.Fingerprints != all[98].fingerprints {
			t.Error("changed mailbox wasn't synced within a round")
		}
		p.running.Wait()
	})
}

func TestMailboxWithoutFingerprintsIsPolledEveryMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(1)
		all[0].fingerprints[peer] = 0
		playRounds(t, p, all, 5*time.Minute, reportInSync)
		count := 0
		r := playRounds(t, p, all, 10*time.Minute, func(j *fakeJob, ctx context.Context) error {
			count++
			return reportInSync(j, ctx)
		})
		if count != 10 {
			t.Errorf("mailbox was polled %d times in ten minutes, want 10", count)
		}
		if !r.Through.Equal(all[0].startedAt) {
			t.Errorf("Through is %v after the mailbox was last polled, want 0", r.Through.Sub(all[0].startedAt))
		}
	})
}

func TestHangingDiskStartsFewJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(99)
		r := playRounds(t, p, all, 2*time.Minute, func(_ *fakeJob, ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if len(r.Failed) != maxJobs[background] || r.Waiting != 99-maxJobs[background] || !r.Through.IsZero() {
			t.Errorf("wrong failures, waiting count or Through: %+v", r)
		}
		p.running.Wait()
	})
}

func TestVanishedFilesShowAnEmptiedServerBeforeAnyJob(t *testing.T) {
	p, all := newPairWithUsers(3)
	for i, a := range all {
		a.checkpoint = summarizeSynced()
		a.checkpoint.Fingerprints = a.fingerprints
		a.fingerprints[peer] = doveadm.Fingerprint(i / 2 << 32)
	}
	if r := p.summarize(Roles{}, nil); r.Damage != replication.Emptied {
		t.Errorf("damage = %d, want Emptied", r.Damage)
	}
}

func TestOnlyAWholeServerCountsAsEmptied(t *testing.T) {
	copied := summarizeSynced()
	emptied := summarizeDamaged(peer, replication.Emptied)
	for name, c := range map[string]struct {
		summaries []replication.Summary
		failure   error // of each mailbox
		err       error
		damage    replication.Damage
		isSeeded  bool
	}{
		"new pair":               {summaries: []replication.Summary{{}, {}, {}}, damage: replication.Emptied},
		"first copy has begun":   {summaries: []replication.Summary{copied, {}, {}}, damage: replication.Emptied},
		"one mailbox fails":      {summaries: []replication.Summary{copied, copied, {}}, failure: errBroken, isSeeded: true},
		"one mailbox is left":    {summaries: []replication.Summary{copied, copied, {}}},
		"one mailbox is emptied": {summaries: []replication.Summary{copied, copied, emptied}, failure: errBroken, damage: replication.RolledBack, isSeeded: true},
		"most are emptied":       {summaries: []replication.Summary{copied, emptied, emptied}, damage: replication.Emptied},
		"the other was emptied":  {summaries: []replication.Summary{summarizeDamaged(local, replication.Emptied)}, isSeeded: true},
		"peer has a new secret":  {summaries: []replication.Summary{copied}, err: sshlink.ErrSecret, damage: replication.Emptied},
	} {
		p, all := newPairWithUsers(len(c.summaries))
		for i, r := range c.summaries {
			all[i].checkpoint, all[i].err = r, c.failure
		}
		if r := p.summarize(Roles{}, c.err); r.Damage != c.damage || r.IsSeeded != c.isSeeded {
			t.Errorf("%s: damage %d and seeded %t, want %d and %t", name, r.Damage, r.IsSeeded, c.damage, c.isSeeded)
		}
	}
}

func TestBadFilesOfSomeUsersDoNotKeepAServerUnseeded(t *testing.T) {
	copied := summarizeSynced()
	for name, c := range map[string]struct {
		failing  int // of five mailboxes
		failure  error
		isSeeded bool
	}{
		"two bad files":      {failing: 2, failure: errBadFile, isSeeded: true},
		"three bad files":    {failing: 3, failure: errBadFile},
		"two other failures": {failing: 2, failure: errBroken},
	} {
		p, all := newPairWithUsers(5)
		for _, a := range all[:c.failing] {
			a.state, a.err, a.failedOnBadFile = replication.Failed, c.failure, c.failure == errBadFile
		}
		for _, a := range all[c.failing:] {
			a.checkpoint = copied
		}

		if got := p.summarize(Roles{}, nil).IsSeeded; got != c.isSeeded {
			t.Errorf("%s: seeded is %t, want %t", name, got, c.isSeeded)
		}
	}
}

func TestUsersWhomBothServersDenyDoNotKeepAServerUnseeded(t *testing.T) {
	p, all := newPairWithUsers(5)
	for _, a := range all {
		a.state, a.err = replication.Denied, errDenied
	}
	if p.summarize(Roles{}, nil).IsSeeded {
		t.Error("the server is seeded, although no mailbox was copied")
	}

	all[0].state, all[0].err, all[0].checkpoint = replication.Done, nil, replication.Summary{PushActivation: 1}
	if p.summarize(Roles{}, nil).IsSeeded {
		t.Error("the server is seeded, although the only known user has no mail")
	}

	all[0].checkpoint = summarizeSynced()
	if !p.summarize(Roles{}, nil).IsSeeded {
		t.Error("server isn't seeded, although the only known user's mail was copied")
	}
}

func TestServerCountsAsEmptyUntilARoundHasSeededIt(t *testing.T) {
	files := statedir.Dir(t.TempDir())
	noList := Result{Err: errors.New("cannot list the users")}

	for _, step := range []struct {
		name   string
		active side
		round  Result
		want   replication.Damage
	}{
		{name: "a new pair without a list", round: noList, want: replication.Emptied},
		{name: "during the first copy", round: Result{Waiting: 1}, want: replication.Emptied},
		{name: "the source after a forced failover", active: peer, round: noList},
		{name: "a server that was active", round: noList},
		{name: "emptied", round: Result{Damage: replication.Emptied}, want: replication.Emptied},
		{name: "emptied, and then without a list", round: noList, want: replication.Emptied},
		{name: "seeded", round: Result{IsSeeded: true}},
		{name: "seeded, and then without a list", round: noList},
	} {
		// The service is restarted before each round.
		p := &Pair{Logger: hclog.NewNullLogger()}
		p.attach(nil, files)

		if got := p.recordSeeding(Roles{Source: step.active}, step.round).Damage; got != step.want {
			t.Errorf("%s: damage = %d, want %d", step.name, got, step.want)
		}
	}
}

// The accounts may be disabled, but no job can find out while the peer is down.
func TestRestartWithUnsyncedAccountsDoesNotUnseedAServer(t *testing.T) {
	files := statedir.Dir(t.TempDir())
	err := errors.Join(statedir.Store(files, usersFile, []string{"ann", "bob"}), statedir.Store(files, seededFile, seededServers{true, true}))
	if err != nil {
		t.Fatal(err)
	}
	p := &Pair{Logger: hclog.NewNullLogger()}
	p.attach(nil, files)
	p.loadAccounts()

	roles := Roles{Source: peer}
	if got := p.recordSeeding(roles, p.summarize(roles, errBroken)).Damage; got != replication.Undamaged {
		t.Errorf("damage = %d after a failed round, want none", got)
	}

	for _, user := range []string{"cat", "dan", "eve"} {
		p.accounts[user] = p.openAccount(user)
	}
	if got := p.recordSeeding(roles, p.summarize(roles, errBroken)).Damage; got != replication.Emptied {
		t.Errorf("damage = %d when most users are new, want Emptied", got)
	}
}

func TestOnlyShortFailuresWithoutDamageAreNotReported(t *testing.T) {
	var p Pair
	clean, failed := Result{}, Result{Err: errors.New("the connection has ended")}
	damaged := Result{Failed: []Failure{{Mailbox: "anna"}}, Damage: replication.RolledBack}

	var omitted []int
	began := time.Now()
	for round, r := range []Result{failed, clean, failed, failed, failed, failed, clean, damaged} {
		r.summarizedAt = began.Add(time.Duration(round) * failureGracePeriod / 3)
		if p.checkGracePeriod(r) {
			omitted = append(omitted, round)
		}
	}
	if !slices.Equal(omitted, []int{2, 3, 4}) {
		t.Errorf("rounds %v weren't reported, want rounds 2 to 4", omitted)
	}
}

func TestInitialSyncOfANewUserGetsAGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(2)
		newUser := all[1]
		delete(p.accounts, newUser.user)
		p.checkGracePeriod(playRounds(t, p, all[:1], testRound, reportInSync))

		p.accounts[newUser.user] = newUser
		copySlowly := func(j *fakeJob, ctx context.Context) error {
			time.Sleep(2 * failureGracePeriod)
			return reportInSync(j, ctx)
		}
		if r := playRounds(t, p, all, testRound, copySlowly); !p.checkGracePeriod(r) {
			t.Errorf("first round reported exceptions %+v, want a grace period", r.Exceptions)
		}
		if r := playRounds(t, p, all, failureGracePeriod, copySlowly); p.checkGracePeriod(r) {
			t.Error("mailbox that stayed behind wasn't reported")
		}
		p.running.Wait()
	})
}
