package api

import "mailraft/internal/mail"

// Delivery is one delivery in the Safety Net that can be repeated.
type Delivery struct {
	Delivered mail.Time `json:"delivered"`
	Expires   mail.Time `json:"expires"` // it is kept at least until then
	Database  string    `json:"database"`
	ID        mail.ID   `json:"id"`
	Recipient string    `json:"recipient"`
	Sender    string    `json:"sender"`
	Size      int64     `json:"size"`
	MessageID string    `json:"message_id,omitempty"`
	State     State     `json:"state"`             // delivered, or undelivered if a resubmission failed for good
	Request   string    `json:"request,omitempty"` // the resubmit request, if this delivery was a resubmission
	Copy      string    `json:"copy,omitempty"`
	Primary   string    `json:"primary"`
	Shadow    string    `json:"shadow,omitempty"`
}

// SafetyNetSum sums up the deliveries in the Safety Net for one database, or for one
// database and hour.
type SafetyNetSum struct {
	Database     string    `json:"database"`
	Hour         mail.Time `json:"hour,omitzero"` // start of the hour in UTC, if grouped by hour
	Deliveries   int       `json:"deliveries"`
	Undelivered  int       `json:"undelivered,omitempty"`             // number of these that are resubmissions which failed for good
	Bytes        int64     `json:"bytes"`                             // size of all messages, as a resubmission would send them
	ContentBytes int64     `json:"content_bytes"`                     // disk space that they use on each member
	Oldest       mail.Time `json:"oldest,omitzero"`                   // time of the first delivery
	Newest       mail.Time `json:"newest,omitzero"`                   // time of the last delivery
	Expires      mail.Time `json:"expires,omitzero"`                  // the first delivery is kept at least until then
	HoldTime     string    `json:"hold_time"`                         // the parameter safety-net-hold-time
	HourBytes    int64     `json:"content_bytes_per_hour,omitempty"`  // growth of content_bytes in an hour, measured over the last hour
	Projected    int64     `json:"projected_content_bytes,omitempty"` // content_bytes after the hold time, if mail continues at this rate
	// times for which a member lost its Primary Safety Net; other members have these
	// deliveries
	Gaps []Gap `json:"gaps,omitempty"`
}

// SafetyNetGroupings returns the properties by which a summary of the Safety Net can group
// deliveries.
func SafetyNetGroupings() []string { return []string{"database", "hour"} }
