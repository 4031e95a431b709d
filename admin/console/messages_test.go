package console

import (
	"bufio"
	"regexp"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestOnlyCompleteSearchReportsNoMatches(t *testing.T) {
	c := startConsole(t)
	for want, found := range map[string]api.Tracked{
		"No messages match":          {},
		"Continue searching":         {More: true, TimedOut: true, Next: testID},
		"m2 did not respond":         {Unreachable: []string{"m2"}},
		"Subjects were not searched": {NoSubjects: true},
	} {
		c.member.set("GET /v1/tracking", found)
		_, page := c.get(c.base + "/messages?q=anna")
		if !strings.Contains(page, want) {
			t.Errorf("the page does not say %q", want)
		}
		if want != "No messages match" && strings.Contains(page, "No message") {
			t.Errorf("the page with %q also says that there is no message", want)
		}
		if found.More && !strings.Contains(page, "before="+testID.String()) {
			t.Error("the page has no link to the rest of the search")
		}
	}
}

func TestADeliveredMessageShowsTheResultOfItsResubmission(t *testing.T) {
	for again, want := range map[api.State]string{
		"":                      "Delivered",
		api.StatePending:        "Resubmitting",
		api.StateDelivered:      "Delivered, resubmitted",
		api.StateResubmitFailed: "Not redelivered",
	} {
		recipients := []api.Recipient{{State: api.StateDelivered, ResubmitState: again}}
		m := api.Message{State: api.StateSafetyNet, Detail: &api.MessageDetail{Recipients: recipients}}
		if got := describeMessage(snapshot{clock: newClock(now)}, &m).Word; got != want {
			t.Errorf("resubmission state %q: got %q, want %q", again, got, want)
		}
	}
}

func TestTimelineNamesTheMessageAPieceWasSplitFrom(t *testing.T) {
	msg := api.Message{Parent: testID, Detail: &api.MessageDetail{Helo: "client.test"}}
	event := api.Event{Event: api.TrackReceive, Text: "split from " + testID.String()}

	step, _ := rowForEvent(&msg, &event, nil)
	if want := "Split from message " + testID.String() + ", which has many recipients."; step.Text != want {
		t.Errorf("got %q, want %q", step.Text, want)
	}
}

func TestSearchResultShowsTheWorstMatchingRecipient(t *testing.T) {
	c := startConsole(t)
	m := newMessage()
	m.Detail.Recipients = []api.Recipient{
		{Address: "johanna@example.test", State: api.StateDelivered},
		{Address: "bob@example.test", State: api.StateRedirected},
		{Address: "anna@example.test", State: api.StatePending},
		{Address: "cy@example.test", State: api.StateFailed},
	}
	c.member.set("GET /v1/tracking", api.Tracked{Items: []api.Message{m}})

	for query, want := range map[string]string{
		"johanna":          "Delivered",
		"anna":             "Deferred",
		"@example.test":    "Not delivered",
		"johanna+cy":       "Not delivered",
		"bob@example.test": "Redirected",
	} {
		if _, page := c.get(c.base + "/messages?q=" + query); !strings.Contains(page, "</svg> "+want+"</span>") {
			t.Errorf("%s: the row doesn't say %q", query, want)
		}
	}
}

func TestPageOfAnUnknownMessageStopsSearching(t *testing.T) {
	t.Parallel()
	c := startConsole(t)
	unknown := mail.NewID(now, 8, 0)
	_, page := c.get(c.base + "/messages/" + unknown.String())
	r, err := c.browser.Get(c.host + regexp.MustCompile(`data-live-url="([^"]+)"`).FindStringSubmatch(page)[1])
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()

	updates := 0
	for lines := bufio.NewScanner(r.Body); updates < 2 && lines.Scan(); {
		if lines.Text() == "event: lost" {
			updates++
		}
	}
	if n := c.member.countRequests("/v1/tracking"); n != 2 {
		t.Errorf("got %d searches, want one for the page and one for its event stream", n)
	}
}

func TestTimesInUsersTextAreNotLocalized(t *testing.T) {
	const text = "Backup failed at 2026-01-05T09:30:00.250Z"
	c := startConsole(t)
	events := []api.Event{{Event: api.TrackDefer, Text: text}}
	m := api.Message{ID: testID, Subject: text, State: api.StateSafetyNet, Detail: &api.MessageDetail{Events: events}}
	c.member.set("GET /v1/messages/"+testID.String(), api.OneMessage{Message: m})
	c.member.set("GET /v1/tracking", api.Tracked{Items: []api.Message{m}})

	for _, path := range []string{"/messages?q=backup", "/messages/" + testID.String()} {
		_, page := c.get(c.base + path)
		if n := strings.Count(page, text); n == 0 || n != strings.Count(page, "Backup failed") {
			t.Errorf("%s shows the text unchanged %d of %d times", path, n, strings.Count(page, "Backup failed"))
		}
	}
}
