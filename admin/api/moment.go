package api

import (
	"bytes"
	"fmt"
	"time"

	"mailraft/internal/mail"
)

// Moment is a point in time as people write it: in RFC 3339, or as the time that has passed
// since then, such as 2h or 1d12h. The member that replies subtracts such a duration from the time of the
// boundary, so that the client's clock does not matter. The zero Moment means that no time was given.
type Moment struct {
	at    mail.Time
	ago   time.Duration
	isAgo bool // distinguishes "0", which is now, from no time
}

// MomentAt returns the moment of an absolute time.
func MomentAt(t mail.Time) Moment { return Moment{at: t} }

// ParseMoment parses a moment. The empty string is the zero Moment.
func ParseMoment(text string) (m Moment, err error) {
	err = m.UnmarshalText([]byte(text))
	return m, err
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *Moment) UnmarshalText(text []byte) error {
	*m = Moment{}
	if len(text) == 0 {
		return nil
	}
	hasTimeOfDay := bytes.ContainsRune(text, ':') // 12:30 does not mean twelve and a half hours ago
	if d, err := mail.ParseDuration(string(text)); err == nil && !hasTimeOfDay {
		m.ago, m.isAgo = d, true
		return nil
	}
	if err := m.at.UnmarshalText(text); err != nil {
		return fmt.Errorf("time %q: want RFC 3339, such as 2026-03-01T12:00:00Z, or an age, such as 2h or 1d12h", text)
	}
	return nil
}

// MarshalText implements encoding.TextMarshaler.
func (m Moment) MarshalText() ([]byte, error) {
	if m.isAgo {
		return []byte(mail.FormatDuration(m.ago)), nil
	}
	return m.at.MarshalText()
}

// CheckInterval returns an error if both moments are given, and start is not before end. Otherwise a
// search with swapped times would find nothing, which looks as if there was no mail.
func CheckInterval(start, end Moment, now mail.Time) error {
	if !start.IsZero() && !end.IsZero() && start.Of(now) >= end.Of(now) {
		return BadRequestf("the start (%s) is not before the end (%s)", start.Of(now), end.Of(now))
	}
	return nil
}

// IsZero reports whether no time was given.
func (m Moment) IsZero() bool { return m == Moment{} }

// Relative reports whether the moment depends on the current time.
func (m Moment) Relative() bool { return m.isAgo }

// Of returns the point in time, or 0 for the zero Moment. now is the time of the boundary.
func (m Moment) Of(now mail.Time) mail.Time {
	if m.isAgo {
		return max(now.Add(-m.ago), 1) // 0 means that no time was given
	}
	return m.at
}
