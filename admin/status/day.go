package status

import (
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A small site gets no message in most seconds, so a rate per second would nearly always be 0. The status then shows the mail
// of the last day instead. The replicated state has one row of counts for each minute, and this file adds the rows up.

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
	const reportTime = 10 * time.Second // the members need this long to report the counts of a minute

	d.mu.Lock()
	defer d.mu.Unlock()
	end := v.Tables.Applied().Time.Add(-reportTime).Truncate(time.Minute)
	isCounted := end == d.end
	hasNoTimeYet := end <= 0 // no log entry was applied so far
	if isCounted || hasNoTimeYet {
		return d.count
	}

	d.end, d.count = end, dayCount{}
	start := max(end.Add(-24*time.Hour), 0)
	for minute := range v.MailCounts(start, end) {
		d.count.accepted += minute.Accepted
		d.count.delivered += minute.Delivered
	}
	return d.count
}

// includeRecent raises the count to the totals of the members that have started within the day. The rows are up to
// 70 seconds behind, so the first mail of a new boundary would otherwise seem to be missing.
func (c dayCount) includeRecent(reports api.Reports) dayCount {
	var recent dayCount
	for _, r := range reports.ByMember {
		if r.Uptime.Std() < 24*time.Hour {
			recent.accepted += r.Accepted
			recent.delivered += r.Delivered
		}
	}
	return dayCount{accepted: max(c.accepted, recent.accepted), delivered: max(c.delivered, recent.delivered)}
}
