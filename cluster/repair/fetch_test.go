package repair

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func rowID(n byte) mail.ID { return mail.NewID(mail.Time(n), uint64(n), 0) }

// Fetches are prioritized by active messages first, then fewest holders, then
// newest. Each failure increases that item's backoff without delaying the
// others.
func TestOrderOfFetches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Repairer{missing: map[mail.ContentID]*missingContent{}}
		lack := func(n byte, active bool, holders int) *missingContent {
			return &missingContent{content: mail.Content{ID: mail.ContentID{n}}, message: rowID(n), active: active, holderCount: holders}
		}
		r.addMissing([]*missingContent{lack(1, false, 3), lack(2, false, 2), lack(3, false, 3), lack(4, true, 3), lack(5, false, 2), lack(6, true, 3)})
		r.addMissing([]*missingContent{lack(7, false, 3), lack(4, true, 3)})
		order := func() (got []byte) {
			for a := r.dequeue(); a != nil; a = r.dequeue() {
				got = append(got, a.content.ID[0])
			}
			return got
		}
		if got, want := order(), []byte{4, 6, 5, 2, 7, 3, 1}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		failed := lack(8, true, 1)
		for failed.tries = range 8 {
			failed.delayStart = time.Now()
			r.activeQueue = []*missingContent{failed}
			r.finishedQueue = []*missingContent{lack(9, false, 1)}
			if got := order(); !slices.Equal(got, []byte{9}) {
				t.Errorf("after %d tries: got %v", failed.tries, got)
			}
			time.Sleep(maxRetryWait)
			if got := order(); !slices.Equal(got, []byte{8}) {
				t.Errorf("a minute after %d tries: got %v", failed.tries, got)
			}
		}
	})
}
