package main

import (
	"time"

	"mailraft/admin/api"
)

// momentForms are the forms of a time that flags such as --start accept. The API knows only times with a zone and
// relative times, so the command line converts the other forms: only it knows the time zone of the user.
const momentForms = "2h (two hours ago), 13:50, today, yesterday, friday, 2026-12-21 (all in local time) or 2026-12-21T13:50:00+01:00"

// parseMoment parses the value of a flag that is a time. See momentForms.
func (s *session) parseMoment(name string) (api.Moment, error) {
	text := s.String(name)
	edge := api.Beginning // also for data-through, after which mail is sent again
	if name == "end" || name == flagName("older") {
		edge = api.End
	}
	m, err := api.ParseLocalMoment(text, time.Now(), edge)
	if err != nil {
		return m, usageError("--%s: invalid time %q: expected a value such as %s", name, text, momentForms)
	}
	return m, nil
}
