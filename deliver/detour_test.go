package deliver

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func TestMailDoesNotBounceWhileOtherMembersCanReachDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult { return down(a) }
		var isDownForAll atomic.Bool
		c := w.config()
		c.HasDetour = func(directory.Addr) bool { return !isDownForAll.Load() }
		d := Start(c)
		defer d.Stop(t.Context())
		w.add("DB1", 1, func(j *Job) { j.Expires = j.Accepted })
		advance(10 * time.Minute)
		if got := w.results(); got[mail.Expired] != 0 || got[mail.Deferred] == 0 {
			t.Fatalf("got outcomes while another member could reach the server: %v", got)
		}
		isDownForAll.Store(true)
		advance(10 * time.Minute)
		if got := w.results(); got[mail.Expired] != 1 {
			t.Errorf("unexpected outcomes once no member could reach the server: %v", got)
		}
	})
}

func TestInterruptStalledOnlyAffectsDeliveriesThatCanBeHandedOver(t *testing.T) {
	for _, c := range []struct {
		name     string
		key      mail.QueueKey
		after    time.Duration
		attempts int
		isFinal  bool
		wantsEnd bool
	}{
		{name: "it hangs", key: "DB1", after: time.Minute, wantsEnd: true},
		{name: "it has just begun", key: "DB1", after: time.Second},
		{name: "it is for another destination", key: "DB2", after: time.Minute},
		{name: "the server may have the message", key: "DB1", after: time.Minute, isFinal: true},
		{name: "it may only be slow", key: "DB1", after: time.Minute, attempts: maxInterruptedAttempts},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				w.deliver = func(ctx context.Context, a *Attempt) []RecipientResult {
					if c.isFinal {
						_ = a.BeginFinalStep() // the lease is valid
					}
					<-ctx.Done()
					return down(a)
				}
				d := w.start(t)
				w.add("DB1", 1, func(j *Job) { j.Recipients[0].Attempts = c.attempts })
				advance(c.after)
				d.InterruptStalled(c.key)
				advance(time.Second)
				if hasEnded := w.results()[mail.Deferred] == 1; hasEnded != c.wantsEnd {
					t.Errorf("delivery ended = %v, want %v", hasEnded, c.wantsEnd)
				}
			})
		})
	}
}
