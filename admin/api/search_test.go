package api

import (
	"net/url"
	"reflect"
	"testing"
	"time"
	_ "time/tzdata"

	"mailraft/internal/mail"
)

// sunday is 00:30 local time, when it's still Saturday in UTC.
var sunday = time.Date(2026, 3, 1, 0, 30, 0, 0, time.FixedZone("", 3600))

func TestSearchParsesFreeText(t *testing.T) {
	const friday, saturday = "2026-02-26T23:00:00.000Z", "2026-02-27T23:00:00.000Z"
	id := mail.NewID(mail.At(sunday), 7, 0).String()
	for text, want := range map[string]string{
		"":                           "",
		"anna":                       "search=anna",
		` anna@a.org,  "Invoice 3" `: "search=anna@a.org Invoice 3",
		"anna@a.org @b.net":          "search=anna@a.org @b.net",
		"From @b.net to anna@a.org":  "recipient=anna@a.org&sender=@b.net",
		"from lieferant to anna":     "recipient=*anna*&sender=*lieferant*",
		"anna since Friday":          "newer_than=" + friday + "&search=anna",
		"since last friday, anna":    "newer_than=" + friday + "&search=anna",
		"since friday before today":  "newer_than=" + friday + "&older_than=2026-02-28T23:00:00.000Z",
		"since 2026-02-27 13:50 bob": "newer_than=2026-02-27T12:50:00.000Z&search=bob",
		"anna since yesterday":       "newer_than=" + saturday + "&search=anna",
		"anna yesterday invoice":     "newer_than=" + saturday + "&search=anna invoice",
		"since friday 1:50 pm bob":   "newer_than=2026-02-27T12:50:00.000Z&search=bob",
		"before 27 Feb 2026":         "older_than=" + friday,
		"since 3 days anna":          "newer_than=3d&search=anna",
		"from 192.0.2.1":             "client=192.0.2.1",
		"since":                      "search=since",
		"since 2h":                   "newer_than=2h",
		"customer since 1990":        "search=customer since 1990",
		"today@a.org":                "search=today@a.org",
		"<1@a.org>":                  "search=<1@a.org>",
		"192.0.2.1":                  "client=192.0.2.1",
		"[2001:db8::1] anna":         "client=2001:db8::1&search=anna",
		id:                           "id=" + id,
	} {
		if got, _ := url.QueryUnescape(ParseSearch(text, sunday).Encode()); got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func TestTimesAreParsedInUserTimeZone(t *testing.T) {
	for text, want := range map[string]string{
		"today":                 "2026-03-01T00:00:00+01:00",
		"yesterday":             "2026-02-28T00:00:00+01:00",
		"Friday":                "2026-02-27T00:00:00+01:00",
		"friday 9:05":           "2026-02-27T09:05:00+01:00",
		"sunday":                "2026-02-22T00:00:00+01:00",
		"13:50":                 "2026-03-01T13:50:00+01:00",
		"13:50:07":              "2026-03-01T13:50:07+01:00",
		"2026-12-21":            "2026-12-21T00:00:00+01:00",
		"21.12.2026":            "2026-12-21T00:00:00+01:00",
		"2026-12-21 13:50":      "2026-12-21T13:50:00+01:00",
		"2026-12-21T13:50":      "2026-12-21T13:50:00+01:00",
		"2026-12-21T13:50:00Z":  "2026-12-21T14:50:00+01:00",
		"2h":                    "2026-02-28T22:30:00+01:00",
		"2 hours ago":           "2026-02-28T22:30:00+01:00",
		" Yesterday at 2PM":     "2026-02-28T14:00:00+01:00",
		"Dec 21, 2026 1:50 pm":  "2026-12-21T13:50:00+01:00",
		"2026-12-21 13:50:07.1": "2026-12-21T13:50:07+01:00",
	} {
		m, err := ParseLocalMoment(text, sunday, EdgeStart)
		if got := m.Resolve(mail.At(sunday)).Std().In(sunday.Location()).Format(time.RFC3339); err != nil || got != want {
			t.Errorf("%q: %s (%v), want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"25:00", "1/2/2026", "3M"} {
		if _, err := ParseLocalMoment(text, sunday, EdgeStart); err == nil {
			t.Errorf("%s was parsed as a time", text)
		}
	}
}

func TestSubjectSearchDoesNotHideOlderMatches(t *testing.T) {
	old, recent := mail.NewID(mail.At(sunday)-1000, 7, 0), mail.NewID(mail.At(sunday), 7, 0)
	found, err := Search("anna@a.org invoice march", nil, sunday, func(q url.Values) (Tracked, error) {
		if q.Has("subject") { // a full page of other users' mail
			return Tracked{Items: []Message{{ID: recent, Subject: "Invoice from a.org"}}, More: true, Next: recent}, nil
		}
		return Tracked{Items: []Message{{ID: old}}}, nil
	})
	if err != nil || len(found.Items) != 1 || found.Items[0].ID != old || found.More {
		t.Errorf("got %+v, %v", found, err)
	}
}

func TestFromOnlyMatchesASubjectThatSaysSo(t *testing.T) {
	found, err := Search("bob from Rome", nil, sunday, func(q url.Values) (Tracked, error) {
		if q.Has("sender") {
			return Tracked{}, nil
		}
		return Tracked{Items: []Message{{Subject: "Rome, seen from above"}, {Subject: "Greetings from Rome"}}}, nil
	})
	if err != nil || len(found.Items) != 1 || found.Items[0].Subject != "Greetings from Rome" {
		t.Errorf("got %+v, %v", found, err)
	}
}

func TestMergedPagesLeaveNoGap(t *testing.T) {
	page := func(more bool, times ...mail.Time) (p Tracked) {
		for _, at := range times {
			p.Next = mail.NewID(at, 7, 0)
			p.Items, p.More = append(p.Items, Message{ID: p.Next}), more
		}
		return p
	}
	for _, c := range []struct{ a, b, want Tracked }{
		{page(false, 9, 2), page(true, 9, 5), page(true, 9, 5)},
		{page(true, 9, 7), page(true, 8, 5), page(true, 9, 8, 7)},
		{page(false, 9, 2), page(false, 8, 5), page(true, 9, 8, 5)},
	} {
		if got := mergePages(c.a, c.b, 3); !reflect.DeepEqual(got, c.want) {
			t.Errorf("got %+v, want %+v", got, c.want)
		}
	}
}

func TestFoldKeepsWordBoundaries(t *testing.T) {
	for text, want := range map[string]string{
		"L’Été": "l'ete", "cafe\u0301": "cafe", "ΛΟΓΑΡΙΑΣΜΌΣ": "λογαριασμοσ",
		"Straße": "strasse", "Acme™": "acme™", "ＡＢ１": "ab1", "が": "が",
	} {
		if got := Fold(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestAmbiguousLocalTimeWidensInterval(t *testing.T) {
	for _, tt := range []struct{ zone, text, beginning, end string }{
		{"Europe/Berlin", "2026-10-25 02:30", "2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"},
		{"America/New_York", "2026-11-01 01:30", "2026-11-01T05:30:00Z", "2026-11-01T06:30:00Z"},
		{"Australia/Lord_Howe", "2026-04-05 01:45", "2026-04-04T14:45:00Z", "2026-04-04T15:15:00Z"},
		{"Europe/Berlin", "2026-10-25 03:00", "2026-10-25T02:00:00Z", "2026-10-25T02:00:00Z"},
		{"Europe/Berlin", "2026-03-29 03:30", "2026-03-29T01:30:00Z", "2026-03-29T01:30:00Z"},
	} {
		zone, err := time.LoadLocation(tt.zone)
		if err != nil {
			t.Fatal(err)
		}
		for edge, want := range map[Edge]string{EdgeStart: tt.beginning, EdgeEnd: tt.end} {
			m, err := ParseLocalMoment(tt.text, time.Now().In(zone), edge)
			if got := m.Resolve(0).Std().UTC().Format(time.RFC3339); err != nil || got != want {
				t.Errorf("%s in %s, edge %d: got %s, %v, want %s", tt.text, tt.zone, edge, got, err, want)
			}
		}
	}
}
