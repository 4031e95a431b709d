package admin

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestTrackingIncludesExpiredMessagesWithTheSameMessageID(t *testing.T) {
	b := admintest.New(t)
	s := newServer(b)
	s.Tracking = func(context.Context, api.Filter) (found api.Tracked, err error) {
		found.Items = []api.Message{{Detail: &api.MessageDetail{Events: []api.Event{{Event: "accepted"}}}}}
		return found, nil
	}
	b.AcceptSamples()
	c := clientOf(t, s)
	if events := get[api.List[api.Event]](t, c, "/v1/tracking/events", "message_id", "<1@client.test>").Items; len(events) != 1 || events[0].Event != "accepted" {
		t.Errorf("got %+v, want the expired message's event even though another message has its Message-ID", events)
	}
}

func TestTrackCombinesLiveAndExpiredIDs(t *testing.T) {
	b := admintest.New(t)
	live, _, _, _ := b.AcceptSamples()
	expired, expiredToo, unknown := live, live, live
	expired[len(live)-1] ^= 0x10
	expiredToo[len(live)-1] ^= 0x20
	unknown[len(live)-1] ^= 0x40

	s := newServer(b)
	s.Tracking = func(_ context.Context, f api.Filter) (found api.Tracked, err error) {
		if id := f.IDs[0]; id == expired || id == expiredToo {
			found.Items = []api.Message{{Detail: &api.MessageDetail{Events: []api.Event{{Message: id}}}}}
		}
		return found, nil
	}

	var list api.List[api.Event]
	q := url.Values{"id": {expired.String(), live.String(), unknown.String(), expiredToo.String()}}
	if err := clientOf(t, s).Get(t.Context(), "/v1/tracking/events", q, &list); err != nil {
		t.Fatal(err)
	}
	for _, id := range []mail.ID{live, expired, expiredToo} {
		if !slices.ContainsFunc(list.Items, func(e api.Event) bool { return e.Message == id }) {
			t.Errorf("no events for %s", id)
		}
	}
}

// Without an error, a typo would look as though there was no matching mail.
func TestSearchThatCannotMatchIsRejected(t *testing.T) {
	s := newServer(admintest.New(t))
	s.Tracking = func(context.Context, api.Filter) (api.Tracked, error) { return api.Tracked{}, nil }
	c := clientOf(t, s)
	for query, isValid := range map[string]bool{
		"client=192.0.2.300": false, "client=2001:db8::1": true, "newer_than=1d&older_than=3d": false, "newer_than=3d&older_than=1d": true,
		"database=DB9": false, "database=DB1&size=1MB..": true,
	} {
		q, _ := url.ParseQuery(query)
		if err := c.Get(t.Context(), "/v1/tracking", q, new(api.Tracked)); (err == nil) != isValid {
			t.Errorf("%s: %v", query, err)
		}
	}
}

func TestTrackReportsUnreachableMembers(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	s := newServer(b)
	s.Tracking = func(context.Context, api.Filter) (api.Tracked, error) {
		return api.Tracked{Unreachable: []string{"m2"}}, nil
	}
	c := clientOf(t, s)
	queued := get[api.List[api.Event]](t, c, "/v1/tracking/events", "message_id", "<1@client.test>")
	if len(queued.Items) == 0 {
		t.Error("a message in the queue has no events")
	}
	if !slices.Equal(queued.Unreachable, []string{"m2"}) {
		t.Errorf("got unreachable members %q, want m2", queued.Unreachable)
	}
	err := c.Get(t.Context(), "/v1/tracking/events", url.Values{"message_id": {"<expired@example.net>"}}, new(api.List[api.Event]))
	if err == nil || !strings.Contains(err.Error(), "m2 did not respond") {
		t.Errorf("an expired message: %v", err)
	}
}

func TestUntrackedSubjectsCannotBeSearched(t *testing.T) {
	b := admintest.New(t)
	s := newServer(b)
	s.Tracking = func(context.Context, api.Filter) (found api.Tracked, err error) { return found, nil }
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"tracking-subjects": "false"}})
	var found api.Tracked
	err := clientOf(t, s).Get(t.Context(), "/v1/tracking", url.Values{"subject": {"invoice"}}, &found)
	if err == nil || !strings.Contains(err.Error(), "tracking-subjects is false") {
		t.Errorf("got %v", err)
	}
}

// Tools such as jq can't iterate over null.
func TestTrackedMessagesHaveNoNullLists(t *testing.T) {
	b := admintest.New(t)
	s := newServer(b)
	s.Tracking = func(context.Context, api.Filter) (found api.Tracked, err error) { return found, nil }
	if found := get[api.Tracked](t, clientOf(t, s), "/v1/tracking"); found.Items == nil {
		t.Error("a search without results returns null")
	}
	v := b.View()
	defer v.Close()
	if d := view.Detail(v, &tables.Message{}, view.NamesOf(v)); d.Envelope == nil { // as for rejected mail
		t.Error("envelope recipients are null")
	}
}
