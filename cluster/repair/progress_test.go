package repair

import (
	"testing"
	"testing/synctest"

	"mailraft/internal/mail"
)

// listMissing returns the contents that the member lacks, oldest first.
func listMissing(r *Repairer) (items []*missingContent) {
	v := r.State.View()
	defer v.Close()
	for id, c := range v.MessageContents(mail.ID{}) {
		items = append(items, r.findMissing(v, r.Content.Lookup(), id, c))
	}
	return items
}

// A large member fetches for minutes while it counts, and also fetches the mail that arrives meanwhile.
func TestProgressCountsEachFetchOnce(t *testing.T) {
	const messages, old = 20, 15 // the others have arrived after the survey began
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
					t.Errorf("%d contents are missing, want %d", got, tt.want)
				}
			})
		})
	}
}

// Administrators wipe other disks when a member lacks nothing, so a wrong count must not say that.
func TestOnlyTheScanProvesThatNothingIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 20).open()
		defer stop()
		r.survey = survey{done: true}
		if p := r.Progress(); !p.Counting {
			t.Errorf("%+v before the scan has ended, want Counting", p)
		}
	})
}

// After an outage, the missed mail is new to the scan, which pauses when enough is queued.
func TestPausedScanDoesNotKnowAllThatIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 0).open()
		defer stop()
		for n := range queuedMax {
			r.enqueue(&missingContent{content: mail.Content{ID: mail.ContentID{byte(n >> 8), byte(n)}}})
		}
		r.updateProgress()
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
			t.Errorf("%d contents count as undelivered, want 1", got)
		}
	})
}
