package tracker

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// stubPeerSearch gives tr a single peer, whose searches are handled by answer.
// Responses are limited to 1 MiB, as on a real link.
func stubPeerSearch(tr *Tracker, answer func(context.Context, pki.Identity, api.Filter) (api.Tracked, error)) {
	mux := link.Mux{}
	searchMethod.Handle(mux, answer)
	tr.Peers = func() map[mail.MemberID]string { return map[mail.MemberID]string{2: "m2"} }
	tr.Caller = copyCaller(func(ctx context.Context, _ string, request []byte) ([]byte, error) {
		reply, err := mux.Serve(ctx, pki.Identity{}, searchMethod.Kind, request)
		if len(reply) > 1<<20 {
			return nil, errors.New("reply too large")
		}
		return reply, err
	})
}

// acceptBatch accepts count messages with the same timestamp and returns their IDs.
func (b *boundary) acceptBatch(count int, recipient string) (ids []mail.ID) {
	b.apply(func(t *tables.Tx) {
		for i := range count {
			e := t.Create(mail.Content{ID: mail.ContentID{byte(b.at.Index), byte(i), byte(i >> 8)}, Size: 100})
			e.Status, e.Primary = tables.StatusQueued, 1
			e.Envelope = mail.Envelope{Recipients: []string{recipient}}
			e.Recipients = []tables.Recipient{{Address: recipient, Database: "DB1"}}
			t.Save(e)
			ids = append(ids, e.ID)
		}
	})
	return ids
}

func searchAll(t *testing.T, tr *Tracker, limit int) (found api.Tracked, ids []mail.ID) {
	t.Helper()
	found, err := tr.SearchAll(t.Context(), api.Filter{Limit: limit})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range found.Items {
		ids = append(ids, m.ID)
	}
	return found, ids
}

func TestSearchMergesPartialRecordsUpToLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	here, there := newBoundary(t), newBoundary(t)
	tr, other := here.newTracker(1), there.newTracker(2)
	stubPeerSearch(tr, other.HandleSearch)
	long := strings.Repeat("a", 2000) + "@example.org" // so that a page doesn't fit in a response
	all := there.acceptBatch(300, long)
	here.at = there.at
	all = append(all, here.acceptBatch(600, "anna@example.org")...)
	follow(t, tr)
	follow(t, other)
	there.at = here.at
	all = append(all, there.acceptBatch(300, long)...) // not recorded yet
	slices.Reverse(all)
	for _, limit := range []int{1, 700, len(all), math.MaxInt} {
		found, ids := searchAll(t, tr, limit)
		if want := all[:min(limit, len(all))]; !slices.Equal(ids, want) {
			t.Errorf("limit %d: found %d messages, want the newest %d in order", limit, len(ids), len(want))
		}
		if found.More != (limit < len(all)) {
			t.Errorf("limit %d: More = %v, want the opposite", limit, found.More)
		}
	}
}

func TestSearchReportsMemberThatFailsAfterFirstPage(t *testing.T) {
	b := newBoundary(t)
	tr, other := b.newTracker(1), b.newTracker(2)
	all := b.acceptBatch(2*maxPageRecords+1, "anna@example.org")
	calls := 0
	stubPeerSearch(tr, func(ctx context.Context, peer pki.Identity, q api.Filter) (api.Tracked, error) {
		if calls++; calls > 1 {
			return api.Tracked{}, errors.New("stopped")
		}
		return other.HandleSearch(ctx, peer, q)
	})
	found, ids := searchAll(t, tr, math.MaxInt)
	if len(ids) != len(all) {
		t.Errorf("found %d of %d messages", len(ids), len(all))
	}
	if len(found.Unreachable) != 1 {
		t.Errorf("unreachable: %q, want one member", found.Unreachable)
	}
	if calls != 2 {
		t.Errorf("member was queried %d times, want 2", calls)
	}
}

func TestSearchTruncatesOversizedResult(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	tr := newBoundary(t).newTracker(1)
	left := 100
	stubPeerSearch(tr, func(context.Context, pki.Identity, api.Filter) (api.Tracked, error) {
		left--
		large := api.Message{ID: mail.NewID(1, uint64(left), 0), Sender: strings.Repeat("a", maxResponseBytes)}
		return api.Tracked{Items: []api.Message{large}, Next: large.ID}, nil
	})
	found, ids := searchAll(t, tr, math.MaxInt)
	if most := maxResultBytes/maxResponseBytes + 1; len(ids) > most {
		t.Errorf("found %d large messages, want at most %d", len(ids), most)
	}
	if !found.More {
		t.Error("More = false, want true")
	}
}

func TestRejectedMailIsFoundBeforeOlderMessagesWithoutARecord(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.acceptBatch(3, "anna@example.org")
	tr.Reject(b.at.Time+1, rejectionOf("192.0.2.9", "bob@example.org"))
	if _, ids := searchAll(t, tr, 1); len(ids) != 1 || !isRejection(ids[0]) {
		t.Errorf("found %v, want the rejected mail", ids)
	}
}

func TestPaginationKeepsRecordsWithSameTimestamp(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.at.Index = 1<<24 - 10 // the store sorts by the low bits of an index, so these messages come before the rejected mail
	want := len(b.acceptBatch(3, "anna@example.org")) + 2
	follow(t, tr)
	tr.Reject(b.at.Time, rejectionOf("192.0.2.8", "bob@example.org"))
	tr.Reject(b.at.Time, rejectionOf("192.0.2.9", "bob@example.org"))
	seen := map[mail.ID]bool{}
	q := api.Filter{Limit: 1}
	for range want {
		page, err := tr.SearchAll(t.Context(), q)
		if err != nil || len(page.Items) != 1 {
			t.Fatalf("after %d messages: found %d, error %v", len(seen), len(page.Items), err)
		}
		q.Before = page.Items[0].ID
		seen[q.Before] = true
	}
	if len(seen) != want {
		t.Errorf("found %d different messages, want %d", len(seen), want)
	}
}

func TestASearchWaitsWhileTooManyAreRunning(t *testing.T) {
	tr := newBoundary(t).newTracker(1)
	for range maxSearches {
		tr.searches <- struct{}{}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := tr.SearchAll(ctx, api.Filter{Limit: 1}); err == nil {
		t.Error("search ran despite the concurrency limit")
	}
	<-tr.searches
	searchAll(t, tr, 1)
	if running := len(tr.searches); running != maxSearches-1 {
		t.Errorf("got %d running searches after one ended, want maxSearches-1", running)
	}
}
