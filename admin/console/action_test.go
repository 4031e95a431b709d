package console

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
)

func TestActionsAreSentWithNameAndReason(t *testing.T) {
	c := startConsole(t)
	form := url.Values{"token": {c.token()}, "key": {"db/DB1"}, "reason": {"new disk"}}
	code, text := c.post("/queues/suspend", form, nil)
	if code != http.StatusOK || text != "Delivery to DB1 is suspended." {
		t.Errorf("suspending a queue: %d %s", code, text)
	}
	want := []string{`/v1/queues/suspend {"reason":"new disk","by":"anna","keys":["db/DB1"]}`}
	if got := c.member.takeChanges(); !slices.Equal(got, want) {
		t.Errorf("orders: %q, want %q", got, want)
	}
}

func TestRedirectChangesAllPendingRecipients(t *testing.T) {
	c := startConsole(t)
	m := newMessage()
	m.RecipientsTotal = 2
	c.member.set("GET /v1/messages/"+testID.String(), api.OneMessage{Message: m})
	c.member.set("POST /v1/messages/redirect", api.Change{Count: 1})
	code, text := c.post("/messages/"+testID.String()+"/redirect", url.Values{"token": {c.token()}, "to": {"carl@example.test"}, "reason": {"left"}}, nil)
	want := []string{`/v1/messages/redirect {"reason":"left","by":"anna","all":true,"ids":["` + testID.String() + `"],"to":"carl@example.test"}`}
	if got := c.member.takeChanges(); code != http.StatusOK || !slices.Equal(got, want) {
		t.Errorf("%d %s; orders: %q, want %q", code, text, got, want)
	}
}

func TestRejectedChangeIsReportedAsFailure(t *testing.T) {
	c := startConsole(t)
	c.member.set("POST /v1/queues/retry", api.Change{Items: []api.ChangeItem{{Reason: "no deferred messages"}}})
	code, text := c.post("/queues/retry", url.Values{"token": {c.token()}, "key": {"db/DB1"}}, nil)
	if code != http.StatusConflict || !strings.Contains(text, "no deferred messages") {
		t.Errorf("%d %s", code, text)
	}
}

func TestDrainIsNotOfferedIfMemberRejectsIt(t *testing.T) {
	c := startConsole(t)
	if code, text := c.get(c.base + "/members/m3/drain"); code == http.StatusOK { // the fake member refuses to drain m3
		t.Errorf("the dialog offers to drain m3:\n%s", text)
	}
}

func TestDangerousActionsNeedAReason(t *testing.T) {
	c := startConsole(t)
	code, text := c.post("/queues/suspend", url.Values{"token": {c.token()}, "key": {"db/DB1"}, "reason": {" "}}, nil)
	if code != http.StatusBadRequest || !strings.Contains(text, "reason") {
		t.Errorf("suspending a queue without a reason: %d %s", code, text)
	}
	if got := c.member.takeChanges(); got != nil {
		t.Errorf("the queue was suspended: %q", got)
	}
}

var hiddenPattern = regexp.MustCompile(`<input type="hidden" name="(\w+)" value="([^"]*)"`)

// Without JavaScript, a button reloads the page with the form's values in the URL.
func TestPreviewWithoutScripts(t *testing.T) {
	c := startConsole(t)
	page := c.base + "/databases/DB1/activate?"
	_, text := c.get(page + "copy=b")
	values := url.Values{"through": {"2d"}}
	for _, input := range hiddenPattern.FindAllStringSubmatch(text, -1) {
		values.Set(input[1], input[2])
	}
	if values.Has("token") {
		t.Error("the address contains the secret token")
	}
	if _, text = c.get(page + values.Encode()); !strings.Contains(text, "--copy b --data-through 2d") {
		t.Errorf("the page does not show the new values:\n%s", text)
	}
}

func TestTimesInMemberTextOmitMilliseconds(t *testing.T) {
	const sentence = "suspended since 2026-12-18T10:00:07.123Z"
	want := "suspended since " + time.Date(2026, 12, 18, 10, 0, 7, 0, time.UTC).Local().Format(time.RFC3339)
	c := startConsole(t)
	c.member.set("GET /v1/events", api.List[api.BoundaryEvent]{Items: []api.BoundaryEvent{{Object: "copy", Name: "DB1/a", Detail: sentence}}})
	if _, page := c.get(c.base + "/databases"); !strings.Contains(page, want) {
		t.Errorf("the page lacks %q:\n%s", want, page)
	}
	c.member.set("POST /v1/queues/retry", api.Change{Items: []api.ChangeItem{{Reason: sentence}}})
	if _, text := c.post("/queues/retry", url.Values{"token": {c.token()}, "key": {"db/DB1"}}, nil); !strings.Contains(text, want) {
		t.Errorf("the result is %q, want %q in it", text, want)
	}
}

func TestDrainWarningDoesNotAssumeThatAMemberIsDown(t *testing.T) {
	member, status := newFakeMember(), newStatus()
	status.Boundary.Tolerance = 0
	member.set("GET /v1/status", status)
	c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}, By: "anna"})

	_, text := c.get(c.base + "/members/m2/drain")
	if want := "The cluster cannot currently tolerate a failure."; !strings.Contains(text, want) {
		t.Errorf("the page does not contain %q:\n%s", want, text)
	}
}
