package console

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/params"
)

// startWithHoldTime starts a console whose member responds with a plan to
// change the hold time from 2d to value.
func startWithHoldTime(t *testing.T, value string, needsConfirmation bool) *testConsole {
	c := startConsole(t)
	p := api.Parameter{Name: holdTimeParameter, Value: "2d", Default: "2d", Doc: "how long delivered mail is kept"}
	c.member.set("GET /v1/parameters", api.List[api.Parameter]{Items: []api.Parameter{p}})
	c.member.set("POST /v1/parameters", api.Change{Count: 1, Items: []api.ChangeItem{{From: "2d", To: value}}, NeedsConfirmation: needsConfirmation})
	return c
}

func TestSettingsShowTheLastChange(t *testing.T) {
	c := startWithHoldTime(t, "", false)
	c.member.set("GET /v1/events", api.List[api.BoundaryEvent]{Items: []api.BoundaryEvent{
		{Time: now - 1000, Name: "failover-after", From: "1m", By: "carl"},
		{Time: now - 2000, Name: holdTimeParameter, From: "5d", By: "bob", Reason: "small disks"},
		{Time: now - 3000, Name: holdTimeParameter, From: "2d", By: "anna"},
	}})
	if _, page := c.get(c.base + "/settings"); !strings.Contains(page, "by bob</span><small>was 5d; small disks") {
		t.Errorf("page is missing the last change:\n%s", page)
	}
}

func TestParameterWithoutATopicIsShown(t *testing.T) {
	c := startConsole(t)
	c.member.set("GET /v1/parameters", api.List[api.Parameter]{Items: []api.Parameter{{Name: "unheard-of"}}})
	if _, page := c.get(c.base + "/settings"); !strings.Contains(page, "unheard-of") {
		t.Errorf("page is missing the parameter:\n%s", page)
	}
}

func TestTopicsNameOnlyParametersThatExist(t *testing.T) {
	for _, topic := range topics {
		for _, name := range topic.names {
			if _, ok := params.Lookup(name); !ok {
				t.Errorf("%s: there is no parameter %s", topic.Title, name)
			}
		}
	}
}

func TestPreviewEstimatesTheSizeOfTheSafetyNet(t *testing.T) {
	c := startWithHoldTime(t, "3d", false) // the member has delivered 3 MiB in the last day
	if _, page := c.get(c.base + "/settings/" + holdTimeParameter + "?value=3d"); !strings.Contains(page, "will hold about 9.0 MiB") {
		t.Errorf("dialog is missing the estimate:\n%s", page)
	}
}

func TestDataLossIsConfirmedWithBoundaryName(t *testing.T) {
	c := startWithHoldTime(t, "3s", true)
	path := "/settings/" + holdTimeParameter + "?confirm=example" // a link must not be able to confirm the change
	form := url.Values{"token": {c.token()}, "value": {"3s"}, "reason": {"full"}}
	if code, text := c.post(path, form, nil); code != http.StatusConflict {
		t.Errorf("without confirmation: %d %s", code, text)
	}
	form.Set("confirm", "example")
	c.post(path, form, nil)
	want := []string{`/v1/parameters {"reason":"full","by":"anna","set":{"safety-net-hold-time":"3s"},"confirm":"example"}`}
	if got := c.member.takeChanges(); !slices.Equal(got, want) {
		t.Errorf("got changes %q, want %q", got, want)
	}
}
