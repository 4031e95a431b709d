package view

import (
	"net/url"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// An operation on one database's messages must detect their recipients in other
// databases.
func TestSelectionFindsOtherPendingRecipients(t *testing.T) {
	message := func(rs ...tables.Recipient) *tables.Message { return &tables.Message{Recipients: rs} }
	one, other := tables.Recipient{Address: "a@x.test", Database: "DB1", State: tables.Pending}, tables.Recipient{Address: "b@x.test", Database: "DB3", State: tables.Pending}
	done := other
	done.State = tables.Delivered
	for _, c := range []struct {
		q    url.Values
		m    *tables.Message
		want bool
	}{
		{url.Values{"database": {"DB1"}}, message(one, other), true},
		{url.Values{"recipient": {"a@x.test"}}, message(one, other), true},
		{url.Values{"database": {"DB1"}}, message(one, done), false},
		{url.Values{"recipient": {"@x.test"}}, message(one, other), false},
		{url.Values{"sender": {"s@y.test"}}, message(one, other), false},
	} {
		filter, err := api.ParseFilter(c.q)
		f := Selection{Filter: filter}
		f.patterns, _ = compilePatterns(filter)
		if err != nil || f.HasOtherRecipients(c.m) != c.want {
			t.Errorf("%v: %t, want %t (%v)", c.q, !c.want, c.want, err)
		}
	}
}

func TestSelectionIgnoresAddressQuoting(t *testing.T) {
	for _, c := range []struct {
		filter, address string
		want            bool
	}{
		{"a..b@x.test", `"a..b"@x.test`, true},
		{`"a..b"@x.test`, `"a..b"@x.test`, true},
		{`"plain"@x.test`, "plain@x.test", true},
		{"a..*@x.test", `"a..b"@x.test`, true},
		{"@x.test", `"a..b"@x.test`, true},
		{"a.b@x.test", `"a..b"@x.test`, false},
	} {
		filter, err := api.ParseFilter(url.Values{"recipient": {c.filter}})
		if err != nil {
			t.Fatal(err)
		}
		p, _ := compilePatterns(filter)
		if got := (&Selection{Filter: filter, patterns: p}).MatchRecipient(&tables.Recipient{Address: c.address}); got != c.want {
			t.Errorf("%s selects %s: %t, want %t", c.filter, c.address, got, c.want)
		}
	}
}

func TestFilterLimitsWildcards(t *testing.T) {
	for _, q := range []url.Values{{"search": {strings.Repeat("*a@x.test ", 9)}}, {"sender": {strings.Repeat("*a", 9)}}} {
		if _, err := api.ParseFilter(q); err == nil {
			t.Errorf("%v was accepted, want an error", q)
		}
	}
}
