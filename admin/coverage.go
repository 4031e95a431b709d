package admin

import (
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/coverage"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// describeCoverage reports how well the Safety Net would cover a failover. For
// each database, it returns the amount of mail retained and how much of it
// would be resubmitted to each passive copy if that copy were activated now. If
// the URL has the query parameter disk=true, it also measures disk usage.
func describeCoverage(c *call) (api.CoverageList, error) {
	sums := c.State.Coverage()
	list := api.CoverageList{
		AsOf:     c.asOf,
		HoldTime: mail.FormatDuration(c.view.Params().SafetyNetHoldTime),
		Gaps:     view.LostDiskGaps(c.view),
		Counting: !sums.Complete(),
		Items:    []api.Coverage{},
	}
	if list.Counting { // the member has just started and is still computing the totals
		return list, nil
	}

	for d := range c.view.Databases() {
		total := sums.Total(d.Name)
		item := api.Coverage{
			Database:   d.Name,
			Deliveries: total.Deliveries,
			Bytes:      total.Bytes,
			Hours:      hourlyCoverage(c.view, sums.Hours(d.Name), c.now),
			Missing:    []api.MissingMail{},
		}
		for i := range d.Copies {
			if name := d.Copies[i].Name; name != d.Active {
				item.Missing = append(item.Missing, estimateMissingMail(c.view, sums, d, name, c.now))
			}
		}
		list.Items = append(list.Items, item)
	}

	if c.isTrue("disk") {
		return list, c.measureDisk(list.Items)
	}
	return list, nil
}

// hourlyCoverage returns an entry for every hour of the hold time up to now.
// hoursWithMail has the totals for the hours that have deliveries, oldest
// first, and the other hours get empty entries. The result starts earlier if
// some mail is being retained for longer than the hold time.
func hourlyCoverage(v *tables.View, hoursWithMail []coverage.Hour, now mail.Time) (hours []api.CoverageHour) {
	hour := mail.Time(time.Hour.Milliseconds())
	b, _ := v.Boundary()
	at := max(now.Add(-v.Params().SafetyNetHoldTime), b.Created)
	at -= at % hour
	for _, h := range hoursWithMail {
		for ; at < h.Begin; at += hour {
			hours = append(hours, api.CoverageHour{Hour: at})
		}
		hours = append(hours, api.CoverageHour{Hour: h.Begin, Deliveries: h.Deliveries, Bytes: h.Bytes})
		at = max(at, h.Begin+hour)
	}
	for ; at <= now; at += hour {
		hours = append(hours, api.CoverageHour{Hour: at})
	}
	return hours
}

// estimateMissingMail returns how much mail would be resubmitted if the named
// copy were activated, and how long that would take. It computes the start time
// the same way as an activation dry run, so that the two agree. If a few
// mailboxes are further behind than the rest of the copy, their older mail
// isn't counted.
func estimateMissingMail(v *tables.View, sums *coverage.Sums, d tables.Database, name string, now mail.Time) api.MissingMail {
	// Without a data-through time from the administrator, replication reports
	// and health checks determine how current the copy is.
	start := failover.ResubmitStartFor(v.Tables, d, name, 0 /* through */, now).At

	// Build, but don't store, the resubmit request that the activation would
	// create. It starts earlier if a previous activation's request still has
	// mail to send.
	start = safetynet.NewActivationRequest(v.Tables, d, start, nil /* exemption */, now).Start

	sum := sums.Since(v.Tables, d.Name, start)
	seconds := float64(sum.Deliveries) / float64(max(v.Params().ResubmitRate, 1))
	duration := mail.Duration(seconds * 1000) // mail.Duration is in milliseconds
	return api.MissingMail{Copy: name, Start: start, Deliveries: sum.Deliveries, Bytes: sum.Bytes, Duration: duration}
}
