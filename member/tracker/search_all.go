package tracker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// searchMethod is the RPC that requests one page of search results from another
// member. It's served by HandleSearch.
var searchMethod = link.Method[api.Filter, api.Tracked]{Kind: 0x29}

// Search limits. Results are fetched in pages because responses between members
// are limited in size.
const (
	// A search doesn't start any more pages after maxSearchDuration. The
	// Tracker has a copy, which tests can override.
	maxSearchDuration = 10 * time.Second
	// sourceBudget is how long a member spends reading each source (its records
	// or the replicated state) for one page.
	sourceBudget   = 500 * time.Millisecond
	pageTimeout    = 3 * time.Second // wait for another member's page
	maxSearches    = 2               // concurrent SearchAll calls, limited so that they can't slow down mail
	maxPageRecords = 500
	maxResultBytes = 32 << 20 // JSON size of a result; bounds memory use, since any client can set a huge q.Limit
)

// SearchAll searches the whole cluster and returns the newest matches for q, up
// to q.Limit, which must be positive. No single member has every record: each
// has only those for its shard and its own rejections, and may still be
// backfilling.
//
// It fetches pages from newest to oldest. Each page's Next is the ID that the
// following page starts below, or zero if there are no more. Since is the time
// that the records go back to.
//
// The result has no gaps, apart from the records of members listed in
// Unreachable. More is set if the search stopped early because of q.Limit,
// maxResultBytes or maxSearchDuration. If maxSearches calls are already
// running, SearchAll blocks until one finishes or ctx is canceled.
func (t *Tracker) SearchAll(ctx context.Context, q api.Filter) (found api.Tracked, err error) {
	select {
	case t.searches <- struct{}{}:
		defer func() { <-t.searches }()
	case <-ctx.Done():
		return found, ctx.Err()
	}

	peers, limit, start := maps.Clone(t.Peers()), q.Limit, time.Now()
	q.Limit = min(limit, maxPageRecords)
	for size := 0; ; q.Before = found.Next {
		page := t.searchPage(ctx, peers, q)
		found.Items = append(found.Items, page.Items...)
		found.Unreachable = append(found.Unreachable, page.Unreachable...)
		found.Next, found.Since = page.Next, page.Since

		encoded, err := json.Marshal(page.Items)
		if err != nil {
			return found, err
		}
		size += len(encoded)

		isComplete := found.Next.IsZero()
		isFull := len(found.Items) >= limit || size >= maxResultBytes
		found.TimedOut = !isComplete && !isFull && time.Since(start) >= t.maxSearchDuration
		if isComplete || isFull || found.TimedOut {
			break
		}
	}

	if len(found.Items) > limit {
		found.Items, found.Next = found.Items[:limit], found.Items[limit-1].ID
	}
	found.More = !found.Next.IsZero()
	found.Unreachable = slices.Compact(slices.Sorted(slices.Values(found.Unreachable)))
	return found, nil
}

// searchPage fetches one page from this member and each peer, and merges the
// results. It deletes members that fail from peers, so that later pages don't
// wait for them again.
func (t *Tracker) searchPage(ctx context.Context, peers map[mail.MemberID]string, q api.Filter) (found api.Tracked) {
	var err error
	var wg sync.WaitGroup
	wg.Go(func() { found, err = t.SearchLocal(ctx, q) })
	callCtx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	responses, failures := searchMethod.CallAll(callCtx, t.Caller, peers, q)
	wg.Wait()
	if err != nil {
		t.Logger.Warn("cannot search local tracking records", "error", err)
		found.Unreachable = []string{t.Name}
	}

	v := t.State.View()
	names := view.NamesOf(v)
	v.Close()
	for id, err := range failures {
		t.Logger.Debug("cannot search another member's tracking records", "member", names.Name(id), "error", err)
		found.Unreachable = append(found.Unreachable, names.Name(id))
		delete(peers, id)
	}

	for _, resp := range responses {
		found.Items = append(found.Items, resp.Items...)
		found.Next = slices.MaxFunc([]mail.ID{found.Next, resp.Next}, mail.ID.Compare)
		if resp.Since != 0 && (found.Since == 0 || resp.Since < found.Since) {
			found.Since = resp.Since
		}
	}

	// End the page at the highest Next, which belongs to the member that got
	// least far back in time. Older results could have gaps, so leave them for
	// the next page.
	found.Items = slices.DeleteFunc(mergeTracked(found.Items), func(m api.Message) bool { return m.ID.Compare(found.Next) < 0 })
	return found
}

// mergeTracked sorts messages newest first and removes duplicates. If members
// have different records for a message, it keeps the one that finished last.
func mergeTracked(all []api.Message) []api.Message {
	slices.SortStableFunc(all, func(a, b api.Message) int {
		return cmp.Or(b.ID.Compare(a.ID), cmp.Compare(b.Finished, a.Finished))
	})
	return slices.CompactFunc(all, func(a, b api.Message) bool { return a.ID == b.ID })
}

// maxResponseBytes limits the JSON size of a search response to another member.
const maxResponseBytes = 900 << 10

// HandleSearch serves another member's search request, shortening the page
// until it fits in a response. If even a single message is too large, the link
// rejects the response, and the requester reports this member as unreachable.
func (t *Tracker) HandleSearch(ctx context.Context, _ pki.Identity, q api.Filter) (api.Tracked, error) {
	found, err := t.SearchLocal(ctx, q)
	if err != nil {
		return found, err
	}
	for {
		b, err := json.Marshal(found)
		if err != nil || len(b) <= maxResponseBytes || len(found.Items) <= 1 {
			return found, err
		}
		half := len(found.Items) / 2
		found.Items, found.Next = found.Items[:half], found.Items[half-1].ID
	}
}

// SearchLocal is like [Tracker.Search], but returns the page in its admin API form.
func (t *Tracker) SearchLocal(ctx context.Context, q api.Filter) (found api.Tracked, err error) {
	page, err := t.Search(ctx, q)
	if err != nil {
		return found, fmt.Errorf("search tracking records: %w", err)
	}
	v := t.State.View()
	defer v.Close()
	names, now := view.NamesOf(v), v.Applied().Time
	for _, x := range page.Messages {
		doc := view.Message(v, x, names, now)
		doc.Detail = view.Detail(v, x, names)
		found.Items = append(found.Items, doc)
	}
	found.Next, found.Since = page.Next, t.Oldest()
	return found, nil
}
