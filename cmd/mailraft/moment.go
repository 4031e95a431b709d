package main

import (
	"time"

	"mailraft/admin/api"
)

// momentForms are the forms of a time that flags such as --start accept. The API knows only times with a zone and
// relative times, so the command line converts the other forms: only it knows the time zone of the user.
const momentForms = "2h for two hours ago, 13:50, today, yesterday or 2026-12-21 in your time zone, or 2026-12-21T13:50:00+01:00"

// parseMoment parses the value of a flag that is a time. See momentForms.
func (s *session) parseMoment(name string) (api.Moment, error) {
	text := s.String(name)
	if s.IsSet(name) && text == "" {
		return api.Moment{}, usageError("--%s must not be empty", name)
	}
	if t, ok := parseLocalTime(text, time.Now()); ok {
		text = t.Format(time.RFC3339)
	}
	m, err := api.ParseMoment(text)
	if err != nil {
		return m, usageError("--%s: time %q: want a form such as %s", name, text, momentForms)
	}
	return m, nil
}

// parseLocalTime parses a day or a time of day in the time zone of now. A day stands for its
// beginning, and a time without a day is one of today. It returns false if text has another form.
func parseLocalTime(text string, now time.Time) (time.Time, bool) {
	year, month, day := now.Date()
	switch text {
	case "today":
		return time.Date(year, month, day, 0, 0, 0, 0, now.Location()), true
	case "yesterday":
		return time.Date(year, month, day-1, 0, 0, 0, 0, now.Location()), true
	}
	for _, layout := range []string{"15:04", "15:04:05"} {
		if t, err := time.Parse(layout, text); err == nil {
			return time.Date(year, month, day, t.Hour(), t.Minute(), t.Second(), 0, now.Location()), true
		}
	}
	for _, layout := range []string{time.DateOnly, "2006-01-02 15:04", time.DateTime, "2006-01-02T15:04", "2006-01-02T15:04:05"} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}
