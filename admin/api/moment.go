package api

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// Moment is a point in time, written either as an RFC 3339 timestamp or as an
// age such as 2h or 1d12h, meaning that long ago. The member that handles the
// request resolves an age using the cluster's time, so the client's clock
// doesn't matter. The zero Moment means that no time was specified.
type Moment struct {
	at    mail.Time
	ago   time.Duration
	isAgo bool // distinguishes an age of 0 (now) from the zero Moment
}

// MomentAt returns the Moment for the absolute time t.
func MomentAt(t mail.Time) Moment { return Moment{at: t} }

// ParseMoment parses an RFC 3339 timestamp or an age. An empty string yields
// the zero Moment.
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
	hasTimeOfDay := bytes.ContainsRune(text, ':') // don't read 12:30 as an age of 12.5 hours
	if d, err := mail.ParseTypedDuration(strings.TrimSuffix(string(text), " ago")); err == nil && !hasTimeOfDay {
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

// CheckInterval returns a 400 [*Problem] if both moments are set and start
// isn't before end. A search with its times swapped would otherwise find
// nothing, wrongly suggesting that there's no such mail.
func CheckInterval(start, end Moment, now mail.Time) error {
	if !start.IsZero() && !end.IsZero() && start.Resolve(now) >= end.Resolve(now) {
		return BadRequestf("the start (%s) is not before the end (%s)", start.Resolve(now), end.Resolve(now))
	}
	return nil
}

// IsZero reports whether m is the zero Moment.
func (m Moment) IsZero() bool { return m == Moment{} }

// IsRelative reports whether m is an age rather than an absolute time.
func (m Moment) IsRelative() bool { return m.isAgo }

// Resolve returns m as an absolute time, given the current cluster time. It
// returns 0 for the zero Moment.
func (m Moment) Resolve(now mail.Time) mail.Time {
	if m.isAgo {
		return max(now.Add(-m.ago), 1) // 0 is reserved for the zero Moment
	}
	return m.at
}
