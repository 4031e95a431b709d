package pair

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
	"mailraft/mailhost/link"

	"github.com/hashicorp/go-hclog"
)

const testRound = 3 * time.Second

// answeringPeer is enough for rounds whose jobs run no command.
type answeringPeer struct{ servers }

func (answeringPeer) checkPeer(context.Context) error { return nil }

func newPairWithUsers(count int) (*Pair, []*job) {
	p := &Pair{jobs: map[string]*job{}, ended: make(chan ending, 99), Logger: hclog.NewNullLogger()}
	p.servers = answeringPeer{}
	var jobs []*job
	for n := range count {
		j := &job{account: account{pair: p, user: fmt.Sprintf("user%02d", n), checkedAt: time.Now()}, seen: fingerprints{1, 1}}
		p.jobs[j.account.user], jobs = j, append(jobs, j)
	}
	return p, jobs
}

// playRounds runs rounds for some time, and returns the last result.
func playRounds(t *testing.T, p *Pair, jobs []*job, length time.Duration, work task) (r Result) {
	for end := time.Now().Add(length); time.Now().Before(end); {
		current := round{passive: peer, began: time.Now(), length: testRound}
		r = p.summarize(Roles{}, p.runJobs(t.Context(), p.chooseJobs(jobs, current), current, work))
		time.Sleep(time.Until(current.began.Add(testRound)))
	}
	return r
}

func findEqual(a *account, _ context.Context) error {
	a.Activation, a.Through, a.Fingerprints, a.checkedAt = 1, a.round.began, a.round.seen, a.round.began
	a.isIndexed = true
	return nil
}

func TestUnchangedMailboxesAreCompleteWithoutAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(20)
		playRounds(t, p, jobs, testRound, findEqual)
		jobs[7].seen[peer]++
		var started atomic.Int32
		count := func(a *account, ctx context.Context) error {
			started.Add(1)
			return findEqual(a, ctx)
		}
		r := playRounds(t, p, jobs, time.Minute, count)
		if started.Load() != 1 {
			t.Errorf("%d jobs have run for one change", started.Load())
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("the report is %v behind", time.Since(r.Through))
		}
		if playRounds(t, p, jobs, checkInterval+testRound, count); started.Load() != 21 {
			t.Errorf("%d jobs have checked 20 mailboxes in an hour", started.Load()-1)
		}
	})
}

func TestMailboxThatFailsOrHangsKeepsATimeOfItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(20)
		first, broken := time.Now(), errors.New("broken")
		playRounds(t, p, jobs, testRound, findEqual)
		for _, j := range jobs {
			j.seen[local]++
		}
		var attempts atomic.Int32
		r := playRounds(t, p, jobs, 10*time.Minute, func(a *account, ctx context.Context) error {
			switch a.user {
			case "user00":
				<-ctx.Done()
				return ctx.Err()
			case "user01":
				attempts.Add(1)
				return broken
			}
			return findEqual(a, ctx)
		})
		if want := []Failure{{Mailbox: "user00", Err: errSlow}, {Mailbox: "user01", Err: broken}}; !slices.Equal(r.Failed, want) {
			t.Errorf("failed: %v, want %v", r.Failed, want)
		}
		if want := []Exception{{Mailbox: "user00", Through: first}, {Mailbox: "user01", Through: first}}; !slices.Equal(r.Exceptions, want) {
			t.Errorf("exceptions: %v, want %v", r.Exceptions, want)
		}
		if time.Since(r.Through) != testRound {
			t.Errorf("the others are complete through %v", r.Through)
		}
		if n := attempts.Load(); n < 10 || n > 20 {
			t.Errorf("the mailbox that fails was tried %d times in ten minutes", n)
		}
		p.running.Wait()
		if !errors.Is(jobs[0].err, errStalled) {
			t.Errorf("the mailbox that hangs has ended with %v", jobs[0].err)
		}
	})
}

func TestChangeDoesNotWaitForFirstCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(99)
		playRounds(t, p, jobs[98:], testRound, findEqual)
		copySlowly := func(a *account, ctx context.Context) error {
			if a.Activation == 0 {
				time.Sleep(50 * time.Second)
			}
			return findEqual(a, ctx)
		}
		r := playRounds(t, p, jobs, time.Minute, copySlowly)
		if r.Waiting != 98-jobsMax[background] || r.IsSeeded || len(r.Exceptions) != r.Waiting {
			t.Errorf("after the first copies, the result is %+v", r)
		}
		jobs[98].seen[local]++
		if playRounds(t, p, jobs, testRound, copySlowly); jobs[98].last.Fingerprints != jobs[98].seen {
			t.Error("the changed mailbox has waited")
		}
		p.running.Wait()
	})
}

func TestMailboxWithoutFingerprintsIsAskedEachMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(1)
		jobs[0].seen[peer] = 0
		playRounds(t, p, jobs, 5*time.Minute, findEqual)
		count := 0
		r := playRounds(t, p, jobs, 10*time.Minute, func(a *account, ctx context.Context) error {
			count++
			return findEqual(a, ctx)
		})
		if count != 10 {
			t.Errorf("it was asked %d times in ten minutes", count)
		}
		if !r.Through.Equal(jobs[0].account.round.began) {
			t.Errorf("it counts as complete %v after it was last asked", r.Through.Sub(jobs[0].account.round.began))
		}
	})
}

func TestHangingDiskStartsFewJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(99)
		r := playRounds(t, p, jobs, 2*time.Minute, func(_ *account, ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if len(r.Failed) != jobsMax[background] || r.Waiting != 99-jobsMax[background] || !r.Through.IsZero() {
			t.Errorf("the result is %+v", r)
		}
		p.running.Wait()
	})
}

func TestVanishedFilesShowAnEmptiedServerBeforeAnyJob(t *testing.T) {
	p, jobs := newPairWithUsers(3)
	for i, j := range jobs {
		j.last = checkpoint{Activation: 1, Fingerprints: j.seen, Folders: folders{local: {"INBOX": {Messages: 1}}}}
		j.seen[peer] = doveadm.Fingerprint(i / 2)
	}
	if r := p.summarize(Roles{}, nil); r.Damage != Emptied {
		t.Errorf("the damage is %d", r.Damage)
	}
}

func TestOnlyAWholeServerCountsAsEmptied(t *testing.T) {
	copied := checkpoint{Activation: 1, mailboxState: mailboxState{Passive: peer}, Folders: folders{local: {"INBOX": {Messages: 1}}}}
	emptied := checkpoint{Activation: 1, mailboxState: mailboxState{Passive: peer, Damage: Emptied}}
	for name, c := range map[string]struct {
		checkpoints []checkpoint
		failure     error // of each mailbox
		err         error
		damage      Damage
		isSeeded    bool
	}{
		"new pair":               {checkpoints: []checkpoint{{}, {}, {}}, damage: Emptied},
		"first copy has begun":   {checkpoints: []checkpoint{copied, {}, {}}, damage: Emptied},
		"one mailbox fails":      {checkpoints: []checkpoint{copied, copied, {}}, failure: errDiffers, isSeeded: true},
		"one mailbox is left":    {checkpoints: []checkpoint{copied, copied, {}}},
		"one mailbox is emptied": {checkpoints: []checkpoint{copied, copied, emptied}, failure: errDiffers, damage: RolledBack, isSeeded: true},
		"most are emptied":       {checkpoints: []checkpoint{copied, emptied, emptied}, damage: Emptied},
		"the other was emptied":  {checkpoints: []checkpoint{{Activation: 1, mailboxState: mailboxState{Passive: local, Damage: Emptied}}}, isSeeded: true},
		"peer has a new secret":  {checkpoints: []checkpoint{copied}, err: link.ErrSecret, damage: Emptied},
	} {
		p, jobs := newPairWithUsers(len(c.checkpoints))
		for i, r := range c.checkpoints {
			jobs[i].last, jobs[i].err = r, c.failure
		}
		if r := p.summarize(Roles{}, c.err); r.Damage != c.damage || r.IsSeeded != c.isSeeded {
			t.Errorf("%s: damage %d and seeded %t, want %d and %t", name, r.Damage, r.IsSeeded, c.damage, c.isSeeded)
		}
	}
}

func TestBadFilesOfSomeUsersDoNotKeepAServerUnseeded(t *testing.T) {
	copied := checkpoint{Activation: 1, Folders: folders{local: {"INBOX": {Messages: 1}}}}
	for name, c := range map[string]struct {
		failing  int // of five mailboxes
		failure  error
		isSeeded bool
	}{
		"two bad files":      {failing: 2, failure: badFileError{}, isSeeded: true},
		"three bad files":    {failing: 3, failure: badFileError{}},
		"two other failures": {failing: 2, failure: errDiffers},
	} {
		p, jobs := newPairWithUsers(5)
		for _, j := range jobs[:c.failing] {
			j.err = c.failure
		}
		for _, j := range jobs[c.failing:] {
			j.last = copied
		}

		if got := p.summarize(Roles{}, nil).IsSeeded; got != c.isSeeded {
			t.Errorf("%s: seeded is %t, want %t", name, got, c.isSeeded)
		}
	}
}

func TestUsersWhomBothServersDenyDoNotKeepAServerUnseeded(t *testing.T) {
	p, jobs := newPairWithUsers(5)
	for _, j := range jobs {
		j.err = errDenied
	}
	if p.summarize(Roles{}, nil).IsSeeded {
		t.Error("the server is seeded, although no mailbox was copied")
	}

	jobs[0].err, jobs[0].last = nil, checkpoint{Activation: 1}
	if p.summarize(Roles{}, nil).IsSeeded {
		t.Error("the server is seeded, although the only known user has no mail")
	}

	jobs[0].last.Folders = folders{local: {"INBOX": {Messages: 1}}}
	if !p.summarize(Roles{}, nil).IsSeeded {
		t.Error("the server is not seeded, although the mail of the only known user was copied")
	}
}

func TestServerCountsAsEmptyUntilARoundHasSeededIt(t *testing.T) {
	files := stateDir(t.TempDir())
	noList := Result{Err: errors.New("cannot list the users")}

	for _, step := range []struct {
		name   string
		active side
		round  Result
		want   Damage
	}{
		{name: "a new pair without a list", round: noList, want: Emptied},
		{name: "during the first copy", round: Result{Waiting: 1}, want: Emptied},
		{name: "the source after a forced failover", active: peer, round: noList},
		{name: "a server that was active", round: noList},
		{name: "emptied", round: Result{Damage: Emptied}, want: Emptied},
		{name: "emptied, and then without a list", round: noList, want: Emptied},
		{name: "seeded", round: Result{IsSeeded: true}},
		{name: "seeded, and then without a list", round: noList},
	} {
		// The service is restarted before each round.
		p := &Pair{Logger: hclog.NewNullLogger()}
		p.attach(nil, files)

		if got := p.recordSeeding(Roles{Source: step.active}, step.round).Damage; got != step.want {
			t.Errorf("%s: the damage is %d, want %d", step.name, got, step.want)
		}
	}
}

func TestOnlyUnrelatedFoldersOfOneNameAreMerged(t *testing.T) {
	f := folders{
		local: {"INBOX": {GUID: "1"}, "Sent": {GUID: "2"}, "2025": {GUID: "4"}, "Work": {GUID: "5"}, "Drafts": {GUID: "6"}},
		peer:  {"INBOX": {GUID: "1"}, "Sent": {GUID: "3"}, "Work": {GUID: "4"}}, // Work was renamed to 2025, and created again
	}
	if got := f.findConflicts(); !slices.Equal(got, []string{"Sent"}) {
		t.Errorf("conflicts: %v", got)
	}
}

func TestOnlyShortFailuresWithoutDamageAreNotReported(t *testing.T) {
	var p Pair
	clean, failed := Result{}, Result{Err: errors.New("the connection has ended")}
	damaged := Result{Failed: []Failure{{Mailbox: "anna"}}, Damage: RolledBack}

	var omitted []int
	began := time.Now()
	for round, r := range []Result{failed, clean, failed, failed, failed, failed, clean, damaged} {
		r.madeAt = began.Add(time.Duration(round) * passingTime / 3)
		if p.notePassingFailure(r) {
			omitted = append(omitted, round)
		}
	}
	if !slices.Equal(omitted, []int{2, 3, 4}) {
		t.Errorf("the rounds %v have no report; want rounds 2 to 4", omitted)
	}
}

func TestFirstCopyOfANewUserRaisesNoAlarmAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(2)
		newUser := jobs[1]
		delete(p.jobs, newUser.account.user)
		p.notePassingFailure(playRounds(t, p, jobs[:1], testRound, findEqual))

		p.jobs[newUser.account.user] = newUser
		copySlowly := func(a *account, ctx context.Context) error {
			time.Sleep(2 * passingTime)
			return findEqual(a, ctx)
		}
		if r := playRounds(t, p, jobs, testRound, copySlowly); !p.notePassingFailure(r) {
			t.Errorf("the first round reports the exceptions %+v", r.Exceptions)
		}
		if r := playRounds(t, p, jobs, passingTime, copySlowly); p.notePassingFailure(r) {
			t.Error("a mailbox that stays behind is not reported")
		}
		p.running.Wait()
	})
}
