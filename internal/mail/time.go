package mail

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Time is a timestamp in milliseconds since the Unix epoch. The zero value
// means unset. Log entries and the replicated state use it instead of time.Time
// because an integer is compact and identical on every member.
type Time int64

// At converts t to a Time, truncating it to milliseconds.
func At(t time.Time) Time { return Time(t.UnixMilli()) }

// Std returns t as a time.Time in UTC.
func (t Time) Std() time.Time { return time.UnixMilli(int64(t)).UTC() }

// Add returns t+d, with d truncated to milliseconds.
func (t Time) Add(d time.Duration) Time { return t + Time(d.Milliseconds()) }

// Sub returns t-u.
func (t Time) Sub(u Time) time.Duration { return time.Duration(t-u) * time.Millisecond }

// Truncate rounds t down to a multiple of d, which must be at least a millisecond.
func (t Time) Truncate(d time.Duration) Time { return t - t%Time(d.Milliseconds()) }

// IsZero reports whether t is unset.
func (t Time) IsZero() bool { return t == 0 }

// String formats t as an RFC 3339 timestamp in UTC with milliseconds, or
// returns "" if t is zero.
func (t Time) String() string {
	if t == 0 {
		return ""
	}
	return t.Std().Format("2006-01-02T15:04:05.000Z07:00")
}

// HeaderDate formats t for use in a message header (RFC 5322 §3.3).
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

// timeInText matches a timestamp produced by Time.String. It must start a word,
// so that one embedded in an address or Message-ID doesn't match. To skip those
// in a quoted SMTP reply, it also matches the reply and the rest of its line,
// with empty groups.
var timeInText = regexp.MustCompile(`(^|[\s(=])(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z)|` +
	`(?:(?:^|: |\()[45]\d\d |\b[245]\d\d [245]\.\d).*`)

// LocalizeTimes converts the timestamps in text, as produced by Time.String, to
// the given time zone. For example, 2026-01-05T09:30:00.250Z might become
// 2026-01-05T10:30:00+01:00. It operates on text because servers embed
// timestamps in sentences without knowing the reader's zone. Only use it for
// those sentences, and not for a user's text, such as a subject.
//
// Readers may paste the result into a command-line flag, so each timestamp
// includes its UTC offset and means the same thing on any host. Dropping the
// milliseconds is safe too. The flags that set how far back to redeliver mail
// (--start and --data-through) will select slightly more mail, never less.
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

// DurationOf converts d to a Duration, truncating it to milliseconds.
func DurationOf(d time.Duration) Duration { return Duration(d.Milliseconds()) }

// Std returns d as a time.Duration.
func (d Duration) Std() time.Duration { return time.Duration(d) * time.Millisecond }

// MarshalText implements encoding.TextMarshaler. UnmarshalText would reject a
// negative duration, such as an age measured by a slower clock, along with the
// whole document. It's therefore encoded as zero.
func (d Duration) MarshalText() ([]byte, error) { return []byte(FormatDuration(max(d, 0).Std())), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := ParseTypedDuration(string(b))
	*d = DurationOf(v)
	return err
}

// timeSpan matches Exchange Server's duration syntax, [d.]hh:mm[:ss], as in
// "1:30" or "3.00:00:00". Its groups are the days, hours, minutes and seconds.
// Hours are limited to 23 because Exchange interprets 36:00:00 as 36 days.
var timeSpan = regexp.MustCompile(`^(?:(\d+)\.)?([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?$`)

// ParseDuration is like time.ParseDuration, but also accepts days, as in "2d"
// or "1d12h", and Exchange Server time spans such as "3.00:00:00". It rejects
// negative durations. The state machine uses it, so what it accepts must never change.
func ParseDuration(s string) (time.Duration, error) {
	var days time.Duration
	// Rewrite an Exchange time span with unit suffixes, turning "1:30" into
	// "0d1h30m0s". The leading zeros fill in for omitted days and seconds. Any
	// other syntax is left unchanged.
	rest := timeSpan.ReplaceAllString(s, "0${1}d${2}h${3}m0${4}s")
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

// FormatDuration formats d for ParseDuration, using days where possible and
// omitting trailing zero units, as in "1d12h".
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

// withoutZeros strips trailing zero units, turning 1h0m0s into 1h and 1m0s into 1m.
var withoutZeros = strings.NewReplacer("h0m0s", "h", "m0s", "m")
