package main

import (
	"time"

	"mailraft/admin/api"
)

// timeFormatsHelp lists the formats accepted by time flags such as --start, for use
// in help and errors.
const timeFormatsHelp = "2h (two hours ago), 13:50, today, yesterday, friday, 2026-12-21 (all in local time) or 2026-12-21T13:50:00+01:00"

// parseMoment parses the named flag as a time in one of the [timeFormatsHelp]. An
// [api.Moment] is either an absolute time or an age such as 2h, and is zero if
// the flag isn't set. The member doesn't know the user's time zone, so local
// times are made absolute here.
func (s *session) parseMoment(name string) (api.Moment, error) {
	text := s.String(name)
	// A local time can occur twice when daylight saving time ends. Choose the
	// occurrence that selects more mail: the later one (EdgeEnd) for --end and
	// --older-than, and the earlier one (EdgeStart) for all other flags.
	// Earlier is also safer for --data-through, since everything after it is
	// resubmitted.
	edge := api.EdgeStart
	if name == "end" || name == "older-than" {
		edge = api.EdgeEnd
	}
	m, err := api.ParseLocalMoment(text, time.Now(), edge)
	if err != nil {
		return m, usageError("--%s: invalid time %q: expected a value such as %s", name, text, timeFormatsHelp)
	}
	return m, nil
}
