package api

import "mailraft/internal/mail"

// CoverageList is the response to GET /v1/safetynet. The Safety Net retains
// delivered mail for a period called the hold time, so that it can be
// resubmitted after a mailbox database fails over. For each database, the list
// shows how much mail is retained and how much a failover would resubmit. A
// delivery is one message delivered to one mailbox.
type CoverageList struct {
	AsOf
	HoldTime string `json:"hold_time"` // value of the safety-net-hold-time parameter
	// Periods for which a member lost its copies of delivered mail along with
	// its disk. That mail can still be resubmitted from other members.
	Gaps []Gap `json:"gaps,omitempty"`
	// Whether the responding member has just started and is still counting
	// deliveries. The list is empty until it finishes.
	Counting bool       `json:"counting,omitempty"`
	Items    []Coverage `json:"items"`
}

// Coverage describes the deliveries that the Safety Net holds for one database.
// For each passive (standby) copy of the database, it also shows the mail that
// would be resubmitted if that copy became active now.
type Coverage struct {
	Database   string         `json:"database"`
	Deliveries int            `json:"deliveries"`
	Bytes      int64          `json:"bytes"`
	Hours      []CoverageHour `json:"hours"`          // one entry per hour of the hold time, oldest first
	Missing    []MissingMail  `json:"missing"`        // one entry per passive copy
	Disk       *DiskUsage     `json:"disk,omitempty"` // only included with the "disk" query parameter
}

// DiskUsage describes the space that one database's deliveries take up on each
// member. Content shared by several databases is only counted for one of them.
type DiskUsage struct {
	Bytes     int64 `json:"bytes"`
	HourBytes int64 `json:"bytes_per_hour"`  // growth over the last hour
	Projected int64 `json:"projected_bytes"` // space needed for a full hold time at the current rate
	// Number of resubmissions that failed permanently. They're retained so that
	// they can be tried again.
	ResubmitFailed int       `json:"resubmit_failed"`
	Oldest         mail.Time `json:"oldest,omitzero"` // time of the earliest delivery
	Newest         mail.Time `json:"newest,omitzero"` // time of the latest delivery
}

// CoverageHour totals the deliveries made in one hour.
type CoverageHour struct {
	Hour       mail.Time `json:"hour"` // start of the hour
	Deliveries int       `json:"deliveries"`
	Bytes      int64     `json:"bytes"`
}

// MissingMail describes the mail that would be resubmitted if a copy were activated.
type MissingMail struct {
	Copy  string    `json:"copy"`
	Start mail.Time `json:"start"` // mail delivered at or after this time would be resubmitted
	// This is an upper bound, since a message that was delivered to a mailbox
	// twice is only resubmitted once.
	Deliveries int           `json:"deliveries"`
	Bytes      int64         `json:"bytes"`
	Duration   mail.Duration `json:"duration"` // time needed to resubmit it at the cluster's rate
}

// PurgeRequest is the body of POST /v1/safetynet/purge, which deletes messages
// from the Safety Net early. Messages are selected by the filter in the query
// string.
type PurgeRequest struct {
	ChangeRequest
	Confirm string `json:"confirm,omitempty"` // cluster name, to confirm that the mail can no longer be resubmitted
	// A database name. Mail is retained past its hold time while its database
	// is down or suspended. If this is set, the purge is limited to messages
	// that would have expired but for this database's outage.
	Retained string `json:"retained,omitempty"`
}

// PurgeFilterNames lists the filters that a purge accepts. A purge must specify
// "client", "sender" or [PurgeRequest.Retained].
var PurgeFilterNames = []string{"client", "sender", "newer_than", "older_than", "size"}
