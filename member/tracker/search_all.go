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

// searchMethod searches the tracking records of a member. HandleSearch answers it.
var searchMethod = link.Method[api.Filter, api.Tracked]{Kind: 0x29}

// Limits of a search. It reads the records in pages, because a reply of another member has a limited size.
const (
	searchTime     = 10 * time.Second       // after this time, a search begins no further page
	sourceTime     = 500 * time.Millisecond // how long a member reads each of its sources for one page
	searchTimeout  = 3 * time.Second        // how long a search waits for a page of another member
	searchesMax    = 2                      // that a member runs at once for its clients, so that searches cannot delay mail
	pageRecordsMax = 500
	foundBytesMax  = 32 << 20 // of JSON; the result is in memory, and a client with the role reader can choose any limit
)

// SearchAll searches the records of all members, because a member has only those of its shard and of the mail that it
// has rejected, and a new member may still copy records. It returns the newest matches without holes, except for the
// records of the members in Unreachable. It sets More if q.Limit, foundBytesMax or searchTime has ended the search.
func (t *Tracker) SearchAll(ctx context.Context, q api.Filter) (found api.Tracked, err error) {
	select {
	case t.searches <- struct{}{}:
		defer func() { <-t.searches }()
	case <-ctx.Done():
		return found, ctx.Err()
	}

	peers, limit, began := maps.Clone(t.Peers()), q.Limit, time.Now()
	q.Limit = min(limit, pageRecordsMax)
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
		isFull := len(found.Items) >= limit || size >= foundBytesMax
		found.TimedOut = !isComplete && !isFull && time.Since(began) >= t.searchTime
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

// searchPage asks this member and its peers once, and merges their replies. It deletes the members that fail from
// peers, so that a search waits for them only once.
func (t *Tracker) searchPage(ctx context.Context, peers map[mail.MemberID]string, q api.Filter) (found api.Tracked) {
	var err error
	var searching sync.WaitGroup
	searching.Go(func() { found, err = t.SearchHere(ctx, q) })
	callCtx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	replies, failures := searchMethod.CallAll(callCtx, t.Caller, peers, q)
	searching.Wait()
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

	for _, reply := range replies {
		found.Items = append(found.Items, reply.Items...)
		found.Next = slices.MaxFunc([]mail.ID{found.Next, reply.Next}, mail.ID.Compare)
		if reply.Since != 0 && (found.Since == 0 || reply.Since < found.Since) {
			found.Since = reply.Since
		}
	}

	// The page ends where the first member has stopped. Older results are left for the next page, because the list
	// would have holes there.
	found.Items = slices.DeleteFunc(mergeTracked(found.Items), func(m api.Message) bool { return m.ID.Compare(found.Next) < 0 })
	return found
}

// mergeTracked sorts messages, the newest first. If members have different records of a message, it
// keeps one that has finished.
func mergeTracked(all []api.Message) []api.Message {
	slices.SortStableFunc(all, func(a, b api.Message) int {
		return cmp.Or(b.ID.Compare(a.ID), cmp.Compare(b.Finished, a.Finished))
	})
	return slices.CompactFunc(all, func(a, b api.Message) bool { return a.ID == b.ID })
}

// trackedBytesMax limits the size of a reply to another member.
const trackedBytesMax = 900 << 10

// HandleSearch answers a search of another member, with as many messages as fit into a reply. If one message alone
// is too large, the link refuses the reply, and the other member reports this one as unreachable.
func (t *Tracker) HandleSearch(ctx context.Context, _ pki.Identity, q api.Filter) (api.Tracked, error) {
	found, err := t.SearchHere(ctx, q)
	if err != nil {
		return found, err
	}
	for {
		b, err := json.Marshal(found)
		if err != nil || len(b) <= trackedBytesMax || len(found.Items) <= 1 {
			return found, err
		}
		half := len(found.Items) / 2
		found.Items, found.Next = found.Items[:half], found.Items[half-1].ID
	}
}

// SearchHere returns one page of the records of this member, as documents of the API.
func (t *Tracker) SearchHere(ctx context.Context, q api.Filter) (found api.Tracked, err error) {
	page, err := t.Search(ctx, q)
	if err != nil {
		return found, fmt.Errorf("search tracking records: %w", err)
	}
	v := t.State.View()
	defer v.Close()
	names, now := view.NamesOf(v), v.Applied().Time
	for _, x := range page.Messages {
		doc := view.Message(x, names, now)
		doc.Detail = view.Detail(v, x, names)
		found.Items = append(found.Items, doc)
	}
	found.Next, found.Since = page.Next, t.Oldest()
	return found, nil
}
