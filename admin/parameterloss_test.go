package admin

import (
	"context"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestParametersThatRemoveMailImmediatelyNeedConfirmation(t *testing.T) {
	for _, c := range []struct{ name, loss string }{
		{"safety-net-hold-time", "deletes 1 message from the Safety Net"},
		{"message-expiration-timeout", "bounces 3 messages from the queue"},
		{"tracking-hold-time", "deletes the tracking records of 2 messages"},
	} {
		b := admintest.New(t)
		b.AcceptSamples()
		accepted := b.Now
		s := newServer(b)
		s.Tracking = func(_ context.Context, q api.Filter) (found api.Tracked, err error) {
			if q.OlderThan.Resolve(0) > accepted {
				found.Items = make([]api.Message, 2)
			}
			return found, nil
		}
		client := clientOf(t, s)
		set := func(value, consent string, dryRun bool) (change api.Change, err error) {
			order := api.ParameterRequest{DryRun: dryRun, Set: map[string]string{c.name: value}, Confirm: consent}
			err = client.Post(t.Context(), "/v1/parameters", nil, order, &change)
			return change, err
		}
		if _, err := set("1d", "", false); err != nil {
			t.Errorf("%s: a change that removes nothing: %v", c.name, err)
		}
		for _, consent := range []string{"", "another"} {
			if _, err := set("3s", consent, false); err == nil || !strings.Contains(err.Error(), c.loss) {
				t.Errorf("%s with confirmation %q: %v", c.name, consent, err)
			}
		}
		file := api.ImportRequest{Document: api.Document{Parameters: map[string]string{c.name: "3s"}}, Force: true}
		if err := client.Post(t.Context(), "/v1/import", nil, file, new(api.Change)); err == nil || !strings.Contains(err.Error(), c.loss) {
			t.Errorf("%s in an import without confirmation: %v", c.name, err)
		}
		b.Pass(time.Hour)
		if change, err := set("3s", "", true); err != nil || !strings.Contains(strings.Join(change.Warnings, " "), c.loss) {
			t.Errorf("%s in a dry run: %q, %v", c.name, change.Warnings, err)
		}
		if change, err := set("3s", "test", false); err != nil || change.Count != 1 {
			t.Errorf("%s with confirmation: %+v, %v", c.name, change, err)
		}
	}
}

func TestShorterTrackingNeedsConfirmationAfterIncompleteSearch(t *testing.T) {
	for _, found := range []api.Tracked{{More: true}, {Unreachable: []string{"mbx2"}}} {
		s := newServer(admintest.New(t))
		s.Tracking = func(context.Context, api.Filter) (api.Tracked, error) { return found, nil }
		client := clientOf(t, s)

		req := api.ParameterRequest{Set: map[string]string{"tracking-hold-time": "3s"}}
		err := client.Post(t.Context(), "/v1/parameters", nil, req, new(api.Change))
		if err == nil || !strings.Contains(err.Error(), "may delete tracking records") {
			t.Errorf("search result %+v: got %v, want a request for confirmation", found, err)
		}

		req.Confirm = "test"
		post[api.Change](t, client, "/v1/parameters", nil, req)
	}
}
