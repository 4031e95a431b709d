package tracker

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// searchMethod searches the tracking records of a member. HandleSearch answers it.
var searchMethod = link.Method[api.TrackingQuery, api.Tracked]{Kind: 0x29}

// Limits of a search. It reads the records in pages, because a reply of another member has a limited size.
const (
	searchTimeout  = 3 * time.Second // how long a search waits for a page of another member
	pageRecordsMax = 500
	foundBytesMax  = 32 << 20 // of JSON; the result is in memory, and a client with the role reader can choose any limit
)

// SearchAll searches the records of all members, because only the member that has rejected mail has a record of
// it, and a new member may still copy records. It returns the newest matches without holes, except for the records
// of the members in Unreachable. It sets More if q.Limit or foundBytesMax has left out older matches.
func (t *Tracker) SearchAll(ctx context.Context, q api.TrackingQuery) (found api.Tracked, err error) {
	peers, limit := maps.Clone(t.Peers()), q.Limit
	for size := 0; ; {
		q.Limit = min(limit-len(found.Items), pageRecordsMax)
		page := t.searchPage(ctx, peers, q)
		found.Items = append(found.Items, page.Items...)
		found.Unreachable = append(found.Unreachable, page.Unreachable...)
		found.More, found.Since = page.More, page.Since
		encoded, err := json.Marshal(page.Items)
		size += len(encoded)
		isFull := len(found.Items) == limit || size >= foundBytesMax
		if err != nil || !page.More || isFull {
			found.Unreachable = slices.Compact(slices.Sorted(slices.Values(found.Unreachable)))
			return found, err
		}
		q.Before = page.Items[len(page.Items)-1].ID
	}
}

// searchPage asks this member and its peers once, and merges their replies. It deletes the members that fail from
// peers, so that a search waits for them only once.
func (t *Tracker) searchPage(ctx context.Context, peers map[mail.MemberID]string, q api.TrackingQuery) (found api.Tracked) {
	own, err := t.SearchHere(ctx, q)
	if err != nil {
		t.Logger.Warn("cannot search the own tracking records", "error", err)
		found.Unreachable = []string{t.Name}
	}
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	replies, failures := searchMethod.CallAll(ctx, t.Caller, peers, q)
	found.Since = own.Since
	v := t.State.View()
	names := view.NamesOf(v)
	v.Close()
	for id, err := range failures {
		t.Logger.Debug("cannot search the tracking records of a member", "member", names.Name(id), "error", err)
		found.Unreachable = append(found.Unreachable, names.Name(id))
		delete(peers, id)
	}
	// A member that has more results has sent only the newest ones. Older results of the other members are left for
	// the next page, because the list would have holes there. complete is the oldest ID up to which no result is missing.
	var complete mail.ID
	isBeforeComplete := func(m api.Message) bool { return slices.Compare(m.ID[:], complete[:]) < 0 }
	for _, reply := range slices.AppendSeq([]api.Tracked{own}, maps.Values(replies)) {
		if n := len(reply.Items); reply.More && n > 0 && !isBeforeComplete(reply.Items[n-1]) {
			complete, found.More = reply.Items[n-1].ID, true
		}
		found.Items = append(found.Items, reply.Items...)
	}
	found.Items = slices.DeleteFunc(mergeTracked(found.Items), isBeforeComplete)
	if len(found.Items) > q.Limit {
		found.Items, found.More = found.Items[:q.Limit], true
	}
	return found
}

// mergeTracked sorts messages, the newest first. If members have different records of a message, it
// keeps one that has finished.
func mergeTracked(all []api.Message) []api.Message {
	slices.SortStableFunc(all, func(a, b api.Message) int {
		if order := slices.Compare(b.ID[:], a.ID[:]); order != 0 {
			return order
		}
		return int(b.Finished - a.Finished)
	})
	return slices.CompactFunc(all, func(a, b api.Message) bool { return a.ID == b.ID })
}

// trackedBytesMax limits the size of a reply to another member.
const trackedBytesMax = 900 << 10

// HandleSearch answers a search of another member, with as many messages as fit into a reply. If one message alone
// is too large, the link refuses the reply, and the other member reports this one as unreachable.
func (t *Tracker) HandleSearch(ctx context.Context, _ pki.Identity, q api.TrackingQuery) (api.Tracked, error) {
	found, err := t.SearchHere(ctx, q)
	if err != nil {
		return found, err
	}
	for {
		b, err := json.Marshal(found)
		if err != nil || len(b) <= trackedBytesMax || len(found.Items) <= 1 {
			return found, err
		}
		found.Items, found.More = found.Items[:len(found.Items)/2], true
	}
}

// SearchHere searches the records of this member, and returns them as documents of the API.
func (t *Tracker) SearchHere(ctx context.Context, q api.TrackingQuery) (found api.Tracked, err error) {
	messages, err := t.Search(ctx, q)
	if err != nil {
		return found, fmt.Errorf("search the tracking records: %w", err)
	}
	if len(messages) > q.Limit {
		messages, found.More = messages[:q.Limit], true
	}
	v := t.State.View()
	defer v.Close()
	names, now := view.NamesOf(v), v.Tables.Applied().Time
	for _, x := range messages {
		doc := view.Message(x, names, now)
		doc.Detail = view.Detail(v, x, names)
		found.Items = append(found.Items, doc)
	}
	found.Since = t.Oldest()
	return found, nil
}
