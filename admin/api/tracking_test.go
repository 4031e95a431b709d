package api

import (
	"net/url"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// Without an error, a typo would look as though there was no matching mail.
func TestFilterThatCannotMatchIsRejected(t *testing.T) {
	for query, want := range map[string]string{
		"recipient=anna":                      "not a complete address",
		"sender=example.org":                  "not a complete address",
		"address=anna":                        "not a complete address",
		"recipient=postmaster":                "",
		"sender=<>":                           "",
		"recipient=@example.org":              "",
		"newer_than=1d&older_than=2026-03-01": "older-than: ",
		"newer_than=3d&older_than=1d":         "",
		"older_than=3d":                       "",
		"subject=€":                           "has no searchable words",
		"state=failed,expired":                "",
		"sender=a@x&sender=b@x":               "takes one value",
		"state=active&state=failed":           "",
		"state=bounced":                       "is not one of",
		"recipient=*@example.org":             "",
		"newer_than=2026-03-02T12:00:00Z":     "",
	} {
		q, err := url.ParseQuery(query)
		if err != nil {
			t.Fatal(err)
		}
		_, err = ParseFilter(q)
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", query, err, want)
		}
	}
}

func TestASearchForARecipientShowsItsResult(t *testing.T) {
	reply := mail.Reply{Code: 550, Text: "5.1.1 unknown"}
	m := Message{State: StateDeferred, LastError: "451 4.3.0 mailbox busy", Accepted: 1, FirstRecipient: "anna@example.org", Detail: &MessageDetail{Recipients: []Recipient{
		{Address: "anna@example.org", State: "delivered", Done: 2, Reply: &mail.Reply{Code: 250, Text: "2.0.0 saved"}},
		{Address: "bob@example.net", State: "failed", Done: 3, Reply: &reply},
		{Address: "cy@example.com", State: "pending"},
	}}}
	for wanted, want := range map[string][3]string{
		"Anna@example.org": {"anna@example.org", string(StateSafetyNet), ""},
		"@example.net":     {"bob@example.net", string(StateSafetyNet), "550 5.1.1 unknown"},
		"invoice BOB":      {"bob@example.net", string(StateSafetyNet), "550 5.1.1 unknown"},
		"cy@example.com":   {"cy@example.com", string(StateDeferred), "451 4.3.0 mailbox busy"},
		"na@example.org":   {"anna@example.org", string(StateDeferred), "451 4.3.0 mailbox busy"}, // not a recipient
		"":                 {"anna@example.org", string(StateDeferred), "451 4.3.0 mailbox busy"},
	} {
		if got := m.ForRecipient(url.Values{"search": {wanted}}); [3]string{got.FirstRecipient, string(got.State), got.LastError} != want {
			t.Errorf("%q: %s is %s (%s), want %q", wanted, got.FirstRecipient, got.State, got.LastError, want)
		}
	}
}

func TestInvalidLimitIsLabeledOnce(t *testing.T) {
	_, err := ParseLabeledFilter(url.Values{"limit": {"0"}}, func(param string) string { return "--" + param })
	if want := `--limit: "0" is not a positive number`; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}
