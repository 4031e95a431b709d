package api

import (
	"cmp"
	"regexp"
	"strings"
	"time"
)

// This file parses times as people write them, in their own time zone.

// Edge indicates whether a time is the start or end of an interval. When
// daylight saving time ends, some local times occur twice. We pick the
// occurrence that makes the interval longer, so a resubmission won't miss any
// mail.
type Edge int

// Interval edges. The values are the direction in which chooseOccurrence looks
// for another occurrence: backward or forward in time.
const (
	EdgeStart Edge = -1
	EdgeEnd   Edge = 1
)

// chooseOccurrence returns the first (EdgeStart) or last (EdgeEnd) instant that
// has the same local time as t. For example, if clocks go back from 03:00 to
// 02:00, there are two instants called 02:30, an hour apart.
func (e Edge) chooseOccurrence(t time.Time) time.Time {
	// Find the UTC offset on the other side of any nearby clock change, and
	// shift t by the difference. If that gives the same local time, it's the
	// other occurrence.
	_, offset := t.Zone()
	_, otherOffset := t.Add(time.Duration(e) * 3 * time.Hour).Zone() // clocks never go back by more than 3 hours
	other := t.Add(time.Duration(offset-otherOffset) * time.Second)
	if other.Format(time.DateTime) == t.Format(time.DateTime) {
		return other
	}
	return t
}

// timeOfDay matches a time such as "13:50", "1:50 pm" or "2pm" at the end of a text in
// lowercase, and what separates it from the date.
var timeOfDay = regexp.MustCompile(`(?:^|,? at |,? |(\d)t)(\d\d?(?:(?::\d\d){1,2}(?:\.\d+)?(?: ?[ap]m)?| ?[ap]m))$`)

// The layouts leave out 1/2/2006, whose order depends on the country.
var (
	dateLayouts = []string{"2006-1-2", "2006/1/2", "2.1.2006", "2 Jan 2006", "2 January 2006", "Jan 2 2006", "January 2 2006"}
	timeLayouts = []string{"15:04", "15:04:05", "3pm", "3:04pm", "3:04:05pm"}
)

// ParseLocalMoment is like [ParseMoment], but also accepts dates, day names and
// times of day in now's time zone. A day without a time means the start of that
// day, and a time without a day means today. A weekday means its most recent
// occurrence before today. If the local time is ambiguous, edge determines
// which occurrence is used.
func ParseLocalMoment(text string, now time.Time, edge Edge) (Moment, error) {
	text = strings.Join(strings.Fields(text), " ")
	date, clock := strings.ToLower(text), "0:00"
	if parts := timeOfDay.FindStringSubmatch(date); parts != nil {
		date, clock = strings.TrimSuffix(date, parts[0])+parts[1], strings.ReplaceAll(parts[2], " ", "")
		date = cmp.Or(date, "today")
	}

	days := map[string]time.Time{"today": now, "yesterday": now.AddDate(0, 0, -1)}
	for ago := 1; ago <= 7; ago++ {
		day := now.AddDate(0, 0, -ago)
		days[strings.ToLower(day.Weekday().String())] = day
	}
	if day, ok := days[strings.TrimPrefix(date, "last ")]; ok {
		date = day.Format(time.DateOnly)
	}

	for _, dateLayout := range dateLayouts {
		for _, timeLayout := range timeLayouts {
			t, err := time.ParseInLocation(dateLayout+" "+timeLayout, strings.ReplaceAll(date, ",", "")+" "+clock, now.Location())
			if err == nil {
				return ParseMoment(edge.chooseOccurrence(t).Format(time.RFC3339))
			}
		}
	}
	return ParseMoment(text)
}
