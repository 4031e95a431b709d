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
		_ = p.runJobs(t.Context(), jobs, first, func(*account, context.Context) error { return nil })
		second, broken := first.Add(time.Minute), errors.New("broken")
		err := p.runJobs(t.Context(), jobs, second, func(a *account, ctx context.Context) error {
			switch a.user {
			case "user00":
				<-ctx.Done()
				return ctx.Err()
			case "user01":
				return broken
			}
			return nil
		})
		r := p.summarize(err)
		if want := []Failure{{Mailbox: "user00", Err: errSlow}, {Mailbox: "user01", Err: broken}}; !slices.Equal(r.Failed, want) {
			t.Errorf("failed: %v, want %v", r.Failed, want)
		}
		if !r.Through.Equal(first) || !jobs[19].through.Equal(second) {
			t.Errorf("all mailboxes are complete through %v, and the last one through %v", r.Through, jobs[19].through)
		}
		p.Wait()
		if !errors.Is(jobs[0].err, context.DeadlineExceeded) {
			t.Errorf("the mailbox that hangs has ended with %v", jobs[0].err)
		}
	})
}

func TestHangingDiskIsOneFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(99)
		var started atomic.Int32
		r := p.summarize(p.runJobs(t.Context(), jobs, time.Now(), func(_ *account, ctx context.Context) error {
			started.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}))
		if len(r.Failed) > 0 || r.Err == nil || !r.Through.IsZero() || started.Load() > 3*parallelJobs {
			t.Errorf("%d mailboxes were tried, with the result %+v", started.Load(), r)
		}
		p.Wait()
	})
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
