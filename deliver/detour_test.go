package deliver

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func TestMailIsNotReturnedWhileOthersReachItsDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult { return down(a) }
		var isDownForAll atomic.Bool
		c := w.config()
		c.HasDetour = func(string) bool { return !isDownForAll.Load() }
		d := Start(c)
		defer d.Stop(t.Context())
		w.add("DB1", 1, func(j *Job) { j.Expires = j.Accepted })
		rest(10 * time.Minute)
		if got := w.results(); got[mail.Expired] != 0 || got[mail.Deferred] == 0 {
			t.Fatalf("outcomes while another member reaches the server: %v", got)
		}
		isDownForAll.Store(true)
		rest(10 * time.Minute)
		if got := w.results(); got[mail.Expired] != 1 {
			t.Errorf("outcomes after no member reaches the server: %v", got)
		}
	})
}
