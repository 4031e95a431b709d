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
	"mailraft/fsm/tables"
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
		t.Errorf("got changes %q, want %q", got, want)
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
		t.Errorf("%d %s; got changes %q, want %q", code, text, got, want)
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
	page := c.base + "/requests/new?"
	_, text := c.get(page)
	values := url.Values{"database": {"DB1"}, "start": {"2d"}}
	for _, input := range hiddenPattern.FindAllStringSubmatch(text, -1) {
		values.Set(input[1], input[2])
	}
	if values.Has("token") {
		t.Error("the URL contains the CSRF token")
	}
	if _, text = c.get(page + values.Encode()); !strings.Contains(text, "--start 2d --database DB1") {
		t.Errorf("the page does not show the new values:\n%s", text)
	}
}

func TestTimesInMemberTextOmitMilliseconds(t *testing.T) {
	const sentence = "suspended since 2026-12-18T10:00:07.123Z"
	want := "suspended since " + time.Date(2026, 12, 18, 10, 0, 7, 0, time.UTC).Local().Format(time.RFC3339)
	c := startConsole(t)
	c.member.set("GET /v1/events", api.List[api.BoundaryEvent]{Items: []api.BoundaryEvent{{Object: "copy", Name: "DB1/a", Detail: sentence}}})
	if _, page := c.get(c.base + "/databases"); !strings.Contains(page, want) {
		t.Errorf("page is missing %q:\n%s", want, page)
	}
	c.member.set("POST /v1/queues/retry", api.Change{Items: []api.ChangeItem{{Reason: sentence}}})
	if _, text := c.post("/queues/retry", url.Values{"token": {c.token()}, "key": {"db/DB1"}}, nil); !strings.Contains(text, want) {
		t.Errorf("got result %q, want it to contain %q", text, want)
	}
}

func TestEveryActionShowsTheMembersWarnings(t *testing.T) {
	c := startWithHoldTime(t, "3d", false)
	message := "/messages/" + testID.String()
	examples := map[string]struct{ page, endpoint string }{
		"/queues/{op}":               {"/queues/suspend?key=db/DB1", "queues/suspend"},
		"/messages/{id}/redirect":    {message + "/redirect?to=cy@example.test", "messages/redirect"},
		"/messages/{id}/{op}":        {message + "/bounce", "messages/bounce"},
		"/messages/{id}/resend":      {message + "/resend", "requests"},
		"/databases/{name}/activate": {"/databases/DB1/activate?copy=b", "databases/DB1/activate"},
		"/members/{name}/{op}":       {"/members/m2/drain", "members/m2/drain"},
		"/requests/new":              {"/requests/new?recipient=bob@example.test", "requests"},
		"/requests/relayed":          {"/requests/relayed?application=shop", "requests"},
		"/requests/{id}/{op}":        {"/requests/8/cancel", "requests/cancel"},
		"/settings/{name}":           {"/settings/" + holdTimeParameter + "?value=3d", "parameters"},
	}

	const warning = "copy b may be empty"
	reply := map[string]any{"count": 1, "items": []api.ChangeItem{{}}, "start": now - 1000, "plan": api.Plan{}, "warnings": []string{warning}}
	for pattern := range actions {
		example, ok := examples[pattern]
		if !ok {
			t.Fatalf("add an example for %s", pattern)
		}
		c.member.set("POST /v1/"+example.endpoint, reply)

		if _, page := c.get(c.base + example.page); strings.Count(page, warning) != 1 {
			t.Errorf("%s: the dialog doesn't show the warning once", pattern)
		}
		if changes := c.member.takeChanges(); changes != nil {
			t.Errorf("%s: the preview made changes: %q", pattern, changes)
		}
		_, text := c.post(example.page, url.Values{"token": {c.token()}, "reason": {"test"}, "confirm": {"example"}}, nil)
		if len(c.member.takeChanges()) != 1 || strings.Count(text, warning) != 1 {
			t.Errorf("%s: want one change and one warning, got: %s", pattern, text)
		}
	}
}

func TestPreviewShowsWhatCannotBeResubmitted(t *testing.T) {
	c := startConsole(t)
	plan := api.Plan{Partial: true, Waiting: []api.RequestWait{{Member: "m3", Count: 2}},
		Gaps:    []api.RequestGap{{Start: now - 1000, End: now}},
		Skipped: []api.SkipCount{{Reason: api.SkipRemoved, Count: 3}}}
	c.member.set("POST /v1/databases/DB1/activate", api.Activation{Start: now - 1000, Plan: &plan})

	_, page := c.get(c.base + "/databases/DB1/activate?copy=b")
	wanted := []string{"no longer in the Safety Net", "must wait for m3", "3 deliveries skipped: the mailbox no longer", "timed out"}
	for _, want := range wanted {
		if !strings.Contains(page, want) {
			t.Errorf("dialog is missing %q", want)
		}
	}
}

func TestPreviewOfACanceledFailback(t *testing.T) {
	c := startConsole(t)
	c.member.set("POST /v1/databases/DB1/activate", api.Activation{CancelsFailback: true})
	if _, page := c.get(c.base + "/databases/DB1/activate?copy=a"); !strings.Contains(page, "is already active") {
		t.Errorf("the dialog doesn't explain that the failback is canceled:\n%s", page)
	}
}

func TestResubmitADatabaseForAPeriod(t *testing.T) {
	c := startConsole(t)
	c.post("/requests/new?recipient=&database=DB1&start=2h&end=1h", url.Values{"token": {c.token()}, "reason": {"restore"}}, nil)
	want := regexp.MustCompile(`"database":"DB1","start":"[^"]*2h[^"]*","end":"[^"]*1h`)
	if got := c.member.takeChanges(); len(got) != 1 || !want.MatchString(got[0]) {
		t.Errorf("changes: %q, want %s", got, want)
	}
}

// Deleted mail stays in the Expunged folder, where the duplicate check finds it,
// so either default would surprise the helpdesk.
func TestHelpdeskChoosesWhetherToDeliverDuplicates(t *testing.T) {
	member := newFakeMember()
	member.role = string(tables.RoleHelpdesk)
	c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}})

	_, overview := c.get(c.base + "/")
	shortcut, err := url.Parse(regexp.MustCompile(`/requests/new[^"]*`).FindString(overview))
	if err != nil {
		t.Fatal(err)
	}
	dialog := "/requests/new?recipient=anna@example.test&" + shortcut.RawQuery
	_, page := c.get(c.base + dialog)
	if !strings.Contains(page, "Deleted mail will not come back") || !strings.Contains(page, "will appear twice") {
		t.Errorf("the dialog should give the drawbacks of both choices:\n%s", page)
	}

	form := url.Values{"token": {c.token()}, "reason": {"deleted by mistake"}}
	member.takeChanges()
	if code, text := c.post(dialog, form, nil); code != http.StatusBadRequest || len(member.takeChanges()) > 0 {
		t.Errorf("mail was resubmitted without a choice: %d %s", code, text)
	}

	for _, choice := range []string{"true", "false"} {
		form.Set("allow_duplicates", choice)
		c.post(dialog, form, nil)
		got := member.takeChanges()
		if len(got) != 1 || strings.Contains(got[0], `"allow_duplicates":true`) != (choice == "true") {
			t.Errorf("allow_duplicates=%s: got changes %q", choice, got)
		}
	}
}
