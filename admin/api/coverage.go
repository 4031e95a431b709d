package api

import "mailraft/internal/mail"

// CoverageList is the reply to a request for the coverage of all databases.
type CoverageList struct {
	AsOf
	// The member was started a moment ago, and is still counting the deliveries. Until it has finished,
	// there are no items.
	Counting bool       `json:"counting,omitempty"`
	Items    []Coverage `json:"items"`
}

// Coverage describes the deliveries to one database that the Safety Net holds, and the mail that
// each passive copy would get if it were activated now.
type Coverage struct {
	Database   string         `json:"database"`
	Deliveries int            `json:"deliveries"`
	Bytes      int64          `json:"bytes"`
	Hours      []CoverageHour `json:"hours"`   // all hours of the hold time, the oldest first
	Missing    []MissingMail  `json:"missing"` // one for each copy that is not active
}

// CoverageHour sums up the deliveries of one hour.
type CoverageHour struct {
	Hour       mail.Time `json:"hour"` // when it began
	Deliveries int       `json:"deliveries"`
	Bytes      int64     `json:"bytes"`
}

// MissingMail is the mail that an activation of a copy would send again.
type MissingMail struct {
	Copy       string        `json:"copy"`
	Start      mail.Time     `json:"start"`      // delivered at this time or later
	Deliveries int           `json:"deliveries"` // at most; those that the Safety Net has twice are sent only once
	Bytes      int64         `json:"bytes"`
	Duration   mail.Duration `json:"duration"` // that sending takes at the rate of the boundary
}
