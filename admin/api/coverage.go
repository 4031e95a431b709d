package api

import "mailraft/internal/mail"

// CoverageList is the reply of GET /v1/safetynet. The Safety Net keeps delivered mail for the hold time, so that
// the mail can be sent again after a failover of a mailbox database. The list shows for each database how much
// mail is kept, and how much a failover would send.
type CoverageList struct {
	AsOf
	HoldTime string `json:"hold_time"` // the parameter safety-net-hold-time
	// times for which a member lost its Primary Safety Net; other members have these deliveries
	Gaps []Gap `json:"gaps,omitempty"`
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
	Hours      []CoverageHour `json:"hours"`          // all hours of the hold time, the oldest first
	Missing    []MissingMail  `json:"missing"`        // one for each copy that is not active
	Disk       *DiskUsage     `json:"disk,omitempty"` // only with the parameter "disk"
}

// DiskUsage describes the space that the deliveries to one database occupy on each member. Content that
// belongs to several databases is counted for one of them.
type DiskUsage struct {
	Bytes       int64     `json:"bytes"`
	HourBytes   int64     `json:"bytes_per_hour"`  // growth in the last hour
	Projected   int64     `json:"projected_bytes"` // space for a full hold time, if mail continues at this rate
	Undelivered int       `json:"undelivered"`     // number of resubmissions that failed permanently
	Oldest      mail.Time `json:"oldest,omitzero"` // time of the first delivery
	Newest      mail.Time `json:"newest,omitzero"` // time of the last delivery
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
	Duration   mail.Duration `json:"duration"` // time that sending takes at the rate of the boundary
}

// PurgeOrder is the body of POST /v1/safetynet/purge. The filter in the query selects the messages.
type PurgeOrder struct {
	Order
	Consent string `json:"consent,omitempty"` // name of the boundary, to accept that the mail cannot be sent again
	// name of a database: only messages that are past their hold time, and kept solely because of its outage
	Retained string `json:"retained,omitempty"`
}

// PurgeFilterNames are the filters that select the messages to purge. One of the first two, or PurgeOrder.Retained, is required.
var PurgeFilterNames = []string{"client", "sender", "newer", "older", "size"}
