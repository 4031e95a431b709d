package main

import (
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestTimesAreShownInTheTimeZoneOfTheUser(t *testing.T) {
	zone := time.FixedZone("", 3600)
	for _, c := range []struct{ text, want string }{
		{"2026-03-01T23:50:07.999Z", "2026-03-02T00:50:07+01:00"},
		{"from 2026-03-01T09:00:00.000Z\t2026-03-01T10:00:00.000Z.", "from 2026-03-01T10:00:00+01:00\t2026-03-01T11:00:00+01:00."},
		{"start=2026-03-01T09:00:00.000Z", "start=2026-03-01T10:00:00+01:00"},
		{"<2026-03-01T09:00:00.000Z@example.test>", "<2026-03-01T09:00:00.000Z@example.test>"},
		{"since 2026-03-01T09:00:00.000Z: 554 blocked at 2026-03-01T09:00:00.000Z\nfrom 2026-03-01T09:00:00.000Z",
			"since 2026-03-01T10:00:00+01:00: 554 blocked at 2026-03-01T09:00:00.000Z\nfrom 2026-03-01T10:00:00+01:00"},
		{"it said 451 4.7.0 wait until 2026-03-01T09:00:00.000Z", "it said 451 4.7.0 wait until 2026-03-01T09:00:00.000Z"},
		{"2026-13-01T09:00:00.000Z", "2026-13-01T09:00:00.000Z"},
	} {
		if got := mail.LocalizeTimes(c.text, zone); got != c.want {
			t.Errorf("%q: %q, want %q", c.text, got, c.want)
		}
	}
}

// An admin may paste a time from a table into a flag, possibly on a host in
// another time zone.
func TestDisplayedTimeRoundTripsThroughAFlag(t *testing.T) {
	at := mail.At(time.Date(2026, 10, 25, 0, 30, 7, 0, time.UTC))
	shown := mail.LocalizeTimes(at.String(), time.FixedZone("", -9000))
	if m, err := api.ParseLocalMoment(shown, time.Now(), api.EdgeStart); err != nil || m.Resolve(0) != at {
		t.Errorf("%s parsed as %s, want %s: %v", shown, m.Resolve(0), at, err)
	}
}

// Subjects and SMTP replies must appear verbatim, because admins search for
// them in other logs.
func TestTimesInSubjectsAndRepliesAreNotRewritten(t *testing.T) {
	const foreign = "backup of 2026-03-01T09:00:00.123Z"
	m := api.Message{Subject: foreign, Detail: &api.MessageDetail{Events: []api.Event{{Text: foreign}}}}
	var b strings.Builder
	printMessage(screen{&b}, &m)
	if strings.Count(b.String(), foreign) != 2 {
		t.Errorf("the subject or the reply was changed:\n%s", b.String())
	}
}
