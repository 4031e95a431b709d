package dovecot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func newPairWithUsers(count int) (*Pair, []*job) {
	p := &Pair{Patience: 30 * time.Second, jobs: map[string]*job{}}
	var jobs []*job
	for n := range count {
		j := &job{account: account{user: fmt.Sprintf("user%02d", n)}}
		p.jobs[j.account.user], jobs = j, append(jobs, j)
	}
	return p, jobs
}

func TestMailboxThatFailsOrHangsHoldsBackOnlyTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(20)
		first := time.Now()
		succeed := func(a *account, _ context.Context) error {
			a.Through = a.round.began
			return nil
		}
		_ = p.runJobs(t.Context(), jobs, round{began: first}, succeed)
		second, broken := first.Add(time.Minute), errors.New("broken")
		err := p.runJobs(t.Context(), jobs, round{began: second}, func(a *account, ctx context.Context) error {
			switch a.user {
			case "user00":
				<-ctx.Done()
				return ctx.Err()
			case "user01":
				return broken
			}
			return succeed(a, ctx)
		})
		r := p.summarize(Roles{}, err)
		if want := []Failure{{Mailbox: "user00", Err: errSlow}, {Mailbox: "user01", Err: broken}}; !slices.Equal(r.Failed, want) {
			t.Errorf("failed: %v, want %v", r.Failed, want)
		}
		if !r.Through.Equal(first) || !jobs[19].last.Through.Equal(second) {
			t.Errorf("all mailboxes are complete through %v, and the last one through %v", r.Through, jobs[19].last.Through)
		}
		p.running.Wait()
		if !errors.Is(jobs[0].err, context.DeadlineExceeded) {
			t.Errorf("the mailbox that hangs has ended with %v", jobs[0].err)
		}
	})
}

func TestHangingDiskIsOneFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(99)
		var started atomic.Int32
		r := p.summarize(Roles{}, p.runJobs(t.Context(), jobs, round{began: time.Now()}, func(_ *account, ctx context.Context) error {
			started.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}))
		if len(r.Failed) > 0 || r.Err == nil || !r.Through.IsZero() || started.Load() > 3*parallelJobs {
			t.Errorf("%d mailboxes were tried, with the result %+v", started.Load(), r)
		}
		p.running.Wait()
	})
}

func TestOnlyAWholeServerCountsAsEmptied(t *testing.T) {
	copied := record{Activation: 1, Passive: peer, Folders: folders{local: {"INBOX": {Messages: 1}}}}
	emptied := record{Activation: 1, Passive: peer, Damage: Emptied}
	for name, c := range map[string]struct {
		records  []record
		err      error
		damage   Damage
		isFilled bool
	}{
		"new pair":               {records: []record{{}, {}, {}}, damage: Emptied},
		"first copy has begun":   {records: []record{copied, {}, {}}},
		"one mailbox fails":      {records: []record{copied, copied, {}}, isFilled: true},
		"one mailbox is emptied": {records: []record{copied, copied, emptied}, damage: SetBack, isFilled: true},
		"most are emptied":       {records: []record{copied, emptied, emptied}, damage: Emptied},
		"the other was emptied":  {records: []record{{Activation: 1, Passive: local, Damage: Emptied}}, isFilled: true},
		"peer has a new secret":  {records: []record{copied}, err: ErrSecret, damage: Emptied},
	} {
		p, jobs := newPairWithUsers(len(c.records))
		for i, r := range c.records {
			jobs[i].last = r
		}
		if r := p.summarize(Roles{}, c.err); r.Damage != c.damage || r.IsFilled != c.isFilled {
			t.Errorf("%s: damage %d and filled %t, want %d and %t", name, r.Damage, r.IsFilled, c.damage, c.isFilled)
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
