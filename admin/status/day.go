package status

import (
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A small site gets no message in most seconds, so the status tells it how much mail there was in the last day.

// dayCount is the mail of the boundary in the last 24 hours.
type dayCount struct {
	accepted, delivered uint64
}

// dayCounter remembers the count for a minute, because a day has thousands of rows, and the console requests the
// status every second.
type dayCounter struct {
	mu    sync.Mutex
	end   mail.Time // guarded by mu; the counted day ends at this time
	count dayCount  // guarded by mu
}

// countDay returns the mail of the 24 hours before the last minute that all members have reported.
func (d *dayCounter) countDay(v *tables.View) dayCount {
	const reportTime = 10 * time.Second

	d.mu.Lock()
	defer d.mu.Unlock()
	if end := v.Tables.Applied().Time.Add(-reportTime).Truncate(time.Minute); end != d.end && end > 0 {
		d.end, d.count = end, dayCount{}
		for minute := range v.MailCounts(max(end.Add(-24*time.Hour), 0), end) {
			d.count.accepted += minute.Accepted
			d.count.delivered += minute.Delivered
		}
	}
	return d.count
}
