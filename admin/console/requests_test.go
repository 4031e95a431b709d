package console

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestRequestPageCountsDeliveriesSkippedByShadowRequests(t *testing.T) {
	request := api.OneRequest{ID: "8", State: "running", Shadows: make([]api.Request, 1),
		Skipped: []api.SkipCount{{Reason: api.SkipRemoved, Count: 1}}}
	request.Shadows[0].Skipped = []api.SkipCount{{Reason: api.SkipMoved, Count: 2}, {Reason: api.SkipAlreadySent, Count: 4}}
	c := startConsole(t)
	c.member.set("GET /v1/requests/8", request)

	if _, text := c.get(c.base + "/requests/8"); !strings.Contains(text, "<dt>skipped</dt><dd>3</dd>") {
		t.Errorf("the page does not show 3 skipped:\n%s", text)
	}
}

func TestProgressIncludesFinishedShadowRequests(t *testing.T) {
	parent := api.Request{ID: "8", State: api.RequestRunning, Children: []string{"9"},
		Sent: 2}
	shadow := api.Request{ID: "9", State: api.RequestCompleted, Parent: "8", Ended: now,
		Sent: 40}
	st := newStatus()
	st.Requests.Items = []api.Request{parent}

	c := startConsole(t)
	c.member.set("GET /v1/status", st)
	c.member.set("GET /v1/requests", api.List[api.Request]{Items: []api.Request{parent, shadow}})
	c.member.set("GET /v1/requests/8", api.OneRequest{Request: parent, Total: api.RequestTotal{Sent: 42}, Shadows: []api.Request{shadow}})

	for _, path := range []string{"/", "/requests", "/requests/8"} {
		if _, text := c.get(c.base + path); !strings.Contains(text, "<dt>sent</dt><dd>42</dd>") {
			t.Errorf("%s does not show 42 sent", path)
		}
	}
}

func TestRequestThatMatchedNothingIsNotShownAsSuccess(t *testing.T) {
	st := newStatus()
	for noMatch, want := range map[bool]string{false: markOK, true: markWarn} {
		request := api.Request{ID: "8", State: api.RequestCompleted, Ended: now, NoMatch: noMatch}
		if got := describeRequest(snapshot{clock: newClock(now), Status: &st}, request, nil).Mark; got != want {
			t.Errorf("NoMatch %t: got mark %q, want %q", noMatch, got, want)
		}
	}
}
