package mail

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Time is a time in milliseconds since the Unix epoch. Zero means no time. Log entries and the replicated
// state use it instead of time.Time, because a plain number is small and the same on every member.
type Time int64

// At converts a time.Time.
func At(t time.Time) Time { return Time(t.UnixMilli()) }

// Std returns t as a time.Time in UTC.
func (t Time) Std() time.Time { return time.UnixMilli(int64(t)).UTC() }

// Add returns t+d, cut to milliseconds.
func (t Time) Add(d time.Duration) Time { return t + Time(d.Milliseconds()) }

// Sub returns t-u.
func (t Time) Sub(u Time) time.Duration { return time.Duration(t-u) * time.Millisecond }

// Truncate rounds t down to a multiple of d.
func (t Time) Truncate(d time.Duration) Time { return t - t%Time(d.Milliseconds()) }

// IsZero reports whether no time is set.
func (t Time) IsZero() bool { return t == 0 }

// String returns t in the format of RFC 3339 with milliseconds and in UTC, or "" for no time.
func (t Time) String() string {
	if t == 0 {
		return ""
	}
	return t.Std().Format("2006-01-02T15:04:05.000Z07:00")
}

// HeaderDate returns t in the form of dates in header fields (RFC 5322 §3.3).
func (t Time) HeaderDate() string { return t.Std().Format(time.RFC1123Z) }

// MarshalText implements encoding.TextMarshaler.
func (t Time) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *Time) UnmarshalText(b []byte) error {
	if len(b) == 0 {
		*t = 0
		return nil
	}
	v, err := time.Parse(time.RFC3339, string(b))
	if err != nil {
		return err
	}
	*t = At(v)
	return nil
}

// timeInText matches a word that is a time as Time.String writes it: in UTC and with milliseconds. It does not
// match inside of an address or a Message-ID.
var timeInText = regexp.MustCompile(`(^|[\s(=])(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z)`)

// LocalizeTimes rewrites the times in a text for a reader in a time zone. It works on text, because members
// also put times into sentences, and do not know the zone of the reader.
//
// A reader may copy a time into a flag of a command. So a time shows its offset from UTC, and means the same
// on any host. It is rounded down to the second, because the flags that say from when on mail is sent again
// (--start, --data-through) then select more mail, and never less.
func LocalizeTimes(text string, zone *time.Location) string {
	return timeInText.ReplaceAllStringFunc(text, func(match string) string {
		parts := timeInText.FindStringSubmatch(match)
		t, err := time.Parse(time.RFC3339, parts[2])
		if err != nil {
			return match
		}
		return parts[1] + t.In(zone).Format(time.RFC3339)
	})
}

// Duration is a duration in milliseconds.
type Duration int64

// DurationOf converts d, and drops fractions of a millisecond.
func DurationOf(d time.Duration) Duration { return Duration(d.Milliseconds()) }

// Std returns d as a time.Duration.
func (d Duration) Std() time.Duration { return time.Duration(d) * time.Millisecond }

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(FormatDuration(d.Std())), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := ParseDuration(string(b))
	*d = DurationOf(v)
	return err
}

// timeSpan is a duration as Exchange Server writes it: [d.]hh:mm[:ss]. It has at most 23 hours, because Exchange
// reads 36:00:00 as 36 days.
var timeSpan = regexp.MustCompile(`^(?:(\d+)\.)?([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?$`)

// ParseDuration is like time.ParseDuration, but also accepts days, such as "2d" or "1d12h", and the time spans of
// Exchange Server, such as "3.00:00:00". It rejects negative durations.
func ParseDuration(s string) (time.Duration, error) {
	var days time.Duration
	rest := timeSpan.ReplaceAllString(s, "0${1}d${2}h${3}m0${4}s") // the zeros stand for omitted parts
	if before, after, ok := strings.Cut(rest, "d"); ok {
		n, err := strconv.ParseUint(before, 10, 16)
		if err != nil {
			return 0, fmt.Errorf("invalid duration %q: expected a value such as 2d, 12h or 1m30s", s)
		}
		days, rest = time.Duration(n)*24*time.Hour, after
	}
	if rest == "" && days > 0 || s == "0" || s == "0d" {
		return days, nil
	}
	d, err := time.ParseDuration(rest)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("invalid duration %q: expected a value such as 2d, 12h or 1m30s", s)
	}
	return days + d, nil
}

// FormatDuration returns the shortest text that ParseDuration accepts.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	days := ""
	if d >= day {
		days = fmt.Sprintf("%dd", d/day)
		d %= day
		if d == 0 {
			return days
		}
	}
	return days + withoutZeros.Replace(d.String())
}

// withoutZeros drops the parts at the end of a duration that are zero, as in 1h0m0s and 1m0s.
var withoutZeros = strings.NewReplacer("h0m0s", "h", "m0s", "m")
