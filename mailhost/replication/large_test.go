package replication

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
)

func TestOnlyLargeMailboxesWaitForTheirListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := new(Site)
		var begun atomic.Int32
		list := func(a *mailAccess) {
			if a.acquireListingSlot(t.Context()) == nil {
				begun.Add(1)
			}
		}
		expect := func(want int32, when string) {
			if synctest.Wait(); begun.Load() != want {
				t.Errorf("%d listings started %s, want %d", begun.Load(), when, want)
			}
		}

		first := &mailAccess{Site: site, isLarge: true}
		list(first)
		for range 8 {
			go list(&mailAccess{Site: site, isLarge: true})
		}
		expect(maxListings, "for nine large mailboxes")

		go list(&mailAccess{Site: site})
		expect(maxListings+1, "with a small mailbox")

		first.releaseListingSlot()
		first.releaseListingSlot()
		expect(maxListings+2, "after one has ended")
	})
}

func TestHoldingMailDoesNotBlockOtherListings(t *testing.T) {
	var j *job
	var slotsInUse []int
	servers := scriptedServers(func(_ Side, c doveadm.Command) (string, error) {
		switch {
		case strings.HasSuffix(c.Name, "fetch") && slices.Contains(c.Args, "*"):
			return `[{"mailbox":"INBOX","mailbox-guid":"i","uid":"1","guid":"m"}]`, nil
		case strings.HasSuffix(c.Name, "copy"):
			slotsInUse = append(slotsInUse, len(j.listings))
		}
		return "[]", nil
	})
	j = newMailbox(t, servers, checkpoint{}).newJob(Request{Meter: new(Meter)})
	j.isLarge = true

	j.holdPassive(t.Context())
	if !slices.Equal(slotsInUse, []int{0}) {
		t.Errorf("listing slots in use during each copy: %v, want [0]", slotsInUse)
	}
}

func TestDailyScansAreSpreadOverTheDay(t *testing.T) {
	const users = 2300
	copiedAt := time.Date(2027, 1, 1, 9, 0, 0, 0, time.UTC)

	var byHour [23]int
	for n := range users {
		j := job{user: fmt.Sprintf("user%d@example.org", n), checkpoint: &checkpoint{ScannedAt: copiedAt}}

		readings := 0
		for hour := range byHour {
			if j.Began = copiedAt.Add(time.Duration(hour+1) * time.Hour); j.isScanDue() {
				j.checkpoint.recordScan(j.Began)
				byHour[hour]++
				readings++
			}
		}
		if readings != 1 {
			t.Fatalf("%s was scanned %d times in a day, want 1", j.user, readings)
		}
	}

	if slices.Max(byHour[:]) > 2*users/len(byHour) {
		t.Errorf("scans aren't spread evenly over the hours: %v", byHour)
	}
}

func TestOnlyAnEmptyFolderVanishesWithoutAListing(t *testing.T) {
	inbox := folder{Name: "INBOX", GUID: "i", UIDNext: 3, Messages: 2}
	expunged := folder{Name: "Expunged", GUID: "e", UIDNext: 1, IsExpunged: true}
	for name, c := range map[string]struct {
		recorded, copied number // number of messages in the folder
		lost, tombstones number
		want             bool
	}{
		"it was empty":                        {want: false},
		"it had mail":                         {recorded: 1, want: true},
		"the last push has copied mail to it": {copied: 1, want: true},
		"the inbox has lost a message":        {lost: 1, want: true},
		"its new mail makes up for that loss": {lost: 1, tombstones: 1, want: true},
	} {
		was := status{"INBOX": inbox, "Expunged": expunged, "Old": {Name: "Old", GUID: "o", UIDNext: 2, Messages: c.recorded}}
		passive := status{"Old": {Name: "Old", GUID: "o", Messages: c.copied}}

		inbox, expunged := inbox, expunged
		inbox.Messages -= c.lost
		expunged.UIDNext, expunged.Messages = 1+c.tombstones, c.tombstones
		if got := (status{"INBOX": inbox, "Expunged": expunged}).mayHaveLostMail(was, passive); got != c.want {
			t.Errorf("%s: needs listing = %v, want %v", name, got, c.want)
		}
	}
}
