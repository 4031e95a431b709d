package leader

import (
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestNewFormatWaitsForAWeek(t *testing.T) {
	upgraded := mail.At(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))
	due := upgraded.Add(7 * 24 * time.Hour)
	scheduled := tables.Boundary{NextFormat: 2, NextFormatAt: due}
	var nothing command.UseFormat
	for _, c := range []struct {
		name     string
		boundary tables.Boundary
		known    uint64
		now      mail.Time
		want     command.UseFormat
	}{
		{name: "no upgrade", known: 1, now: upgraded, want: nothing},
		{name: "the last member is upgraded", known: 2, now: upgraded, want: command.UseFormat{Format: 2, At: due}},
		{name: "just before the week ends", boundary: scheduled, known: 2, now: due - 1, want: nothing},
		{name: "the week ends", boundary: scheduled, known: 2, now: due, want: command.UseFormat{Format: 2}},
		{name: "a member has gone back", boundary: scheduled, known: 1, now: due, want: command.UseFormat{Format: 1}},
		{name: "another upgrade", boundary: scheduled, known: 3, now: due, want: command.UseFormat{Format: 3, At: due.Add(formatDelay)}},
		{name: "the format is used", boundary: tables.Boundary{Format: 2}, known: 2, now: due, want: nothing},
	} {
		got, isNeeded := nextFormatStep(&c.boundary, c.known, c.now)
		if !isNeeded {
			got = nothing
		}
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}
