package repair

import (
	"testing"
	"testing/synctest"

	"mailraft/internal/mail"
)

// listMissing returns the content that the member is missing, oldest first.
func listMissing(r *Repairer) (items []*missingContent) {
	v := r.State.View()
	defer v.Close()
	for id, c := range v.Placements(mail.ID{}) {
		items = append(items, r.missingContentOf(v, r.Content.Lookup(), id, c))
	}
	return items
}

// On a large member, counting the missing content takes minutes. Fetches
// continue during that time, including for newly arrived mail.
func TestProgressCountsEachFetchOnce(t *testing.T) {
	const messages, old = 20, 15 // the rest arrived after the survey began
	for _, tt := range []struct {
		name          string
		before, after []int // the messages that are fetched before and after the survey
		want          int64
	}{
		{name: "before it was counted", before: []int{old - 1, old - 2}, want: old - 2},
		{name: "after it was counted", after: []int{old - 1, 0}, want: old - 2},
		{name: "new mail", after: []int{old, old + 1}, want: old},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, stop := newDisk(t, messages).open()
				defer stop()
				r.peers = &peers{t: t, to: r.Content}
				items := listMissing(r)
				for _, n := range tt.before {
					r.fetchOne(items[n])
				}
				r.countMissing(0, mail.ID{}, items[old].message)
				for _, n := range tt.after {
					r.fetchOne(items[n])
				}
				if got := r.Progress().Missing; got != tt.want {
					t.Errorf("got %d missing items, want %d", got, tt.want)
				}
			})
		})
	}
}

// Administrators wipe other disks once a member reports nothing missing, so a
// miscount must never produce that report.
func TestOnlyTheScanProvesThatNothingIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 20).open()
		defer stop()
		r.survey = survey{done: true}
		if p := r.Progress(); !p.Counting {
			t.Errorf("got %+v before the scan finished, want Counting", p)
		}
	})
}

// After an outage, the scan sees the missed mail as new. It pauses once enough
// fetches are queued, so its count is incomplete.
func TestPausedScanIsReportedAsStillCounting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 0).open()
		defer stop()
		for n := range maxQueued {
			r.enqueue(&missingContent{content: mail.Content{ID: mail.ContentID{byte(n >> 8), byte(n)}}})
		}
		r.updateComplete()
		if p := r.Progress(); !p.Counting {
			t.Errorf("%+v, want Counting", p)
		}
	})
}

func TestOnlyUnavailableContentOfQueuedMailCountsAsUndelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 0).open()
		defer stop()
		r.enqueue(&missingContent{content: mail.Content{ID: contentID(0)}, active: true, tries: 1})
		r.enqueue(&missingContent{content: mail.Content{ID: contentID(1)}, active: true})
		r.enqueue(&missingContent{content: mail.Content{ID: contentID(2)}, tries: 1})

		if got := r.Progress().Undelivered; got != 1 {
			t.Errorf("got %d undelivered items, want 1", got)
		}
	})
}
