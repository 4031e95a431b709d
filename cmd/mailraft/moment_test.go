package main

import (
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestTimesInTheTimeZoneOfTheUser(t *testing.T) {
	now := time.Date(2026, 3, 1, 0, 30, 0, 0, time.FixedZone("", 3600))
	for _, c := range []struct{ text, want string }{
		{"today", "2026-03-01T00:00:00+01:00"},
		{"yesterday", "2026-02-28T00:00:00+01:00"},
		{"13:50", "2026-03-01T13:50:00+01:00"},
		{"13:50:07", "2026-03-01T13:50:07+01:00"},
		{"2026-12-21", "2026-12-21T00:00:00+01:00"},
		{"2026-12-21 13:50", "2026-12-21T13:50:00+01:00"},
		{"2026-12-21T13:50", "2026-12-21T13:50:00+01:00"},
		{"2h", ""},
		{"2026-12-21T13:50:00Z", ""},
		{"25:00", ""},
		{"", ""},
	} {
		got, ok := parseLocalTime(c.text, now)
		if ok != (c.want != "") || ok && got.Format(time.RFC3339) != c.want {
			t.Errorf("%q: %v %t, want %q", c.text, got, ok, c.want)
		}
	}
}

func TestTimesAreShownInTheTimeZoneOfTheUser(t *testing.T) {
	zone := time.FixedZone("", 3600)
	for _, c := range []struct{ text, want string }{
		{"2026-03-01T23:50:07.999Z", "2026-03-02T00:50:07+01:00"},
		{"from 2026-03-01T09:00:00.000Z\t2026-03-01T10:00:00.000Z.", "from 2026-03-01T10:00:00+01:00\t2026-03-01T11:00:00+01:00."},
		{"start=2026-03-01T09:00:00.000Z", "start=2026-03-01T10:00:00+01:00"},
		{"<2026-03-01T09:00:00.000Z@example.test>", "<2026-03-01T09:00:00.000Z@example.test>"},
		{"2026-13-01T09:00:00.000Z", "2026-13-01T09:00:00.000Z"},
	} {
		if got := mail.LocalizeTimes(c.text, zone); got != c.want {
			t.Errorf("%q: %q, want %q", c.text, got, c.want)
		}
	}
}

// An operator copies a time from a table into a flag, perhaps on a host in another time zone.
func TestShownTimeMeansTheSameInAFlag(t *testing.T) {
	at := mail.At(time.Date(2026, 10, 25, 0, 30, 7, 0, time.UTC))
	shown := mail.LocalizeTimes(at.String(), time.FixedZone("", -9000))
	if _, isLocal := parseLocalTime(shown, time.Now()); isLocal {
		t.Errorf("%s depends on the time zone of the host", shown)
	}
	if m, err := api.ParseMoment(shown); err != nil || m.Of(0) != at {
		t.Errorf("%s means %s, want %s: %v", shown, m.Of(0), at, err)
	}
}

// A subject or a reply is evidence, and an operator searches for it in other logs.
func TestTimesInForeignTextAreNotRewritten(t *testing.T) {
	const foreign = "backup of 2026-03-01T09:00:00.123Z"
	m := api.Message{Subject: foreign, Detail: &api.MessageDetail{Events: []api.Event{{Text: foreign}}}}
	var b strings.Builder
	printMessage(terminalFilter{&b}, &m)
	if strings.Count(b.String(), foreign) != 2 {
		t.Errorf("the subject or the reply was changed:\n%s", b.String())
	}
}
