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

// describeCoverage tells an administrator how well a failover is covered. For each mailbox database it sums up
// the Safety Net, which keeps delivered mail for the hold time, and the part of that mail that each passive
// copy would get again if it were activated now. With disk=true, it also measures the disk usage.
func describeCoverage(c *call) (api.CoverageList, error) {
	sums := c.State.Coverage()
	list := api.CoverageList{
		AsOf:     c.asOf,
		HoldTime: mail.FormatDuration(c.v.Params().SafetyNetHoldTime),
		Gaps:     view.Gaps(c.v),
		Counting: !sums.Complete(),
		Items:    []api.Coverage{},
	}
	if list.Counting { // after its start, the member first has to add up the Safety Net
		return list, nil
	}

	for d := range c.v.Databases() {
		total := sums.Total(d.Name)
		item := api.Coverage{
			Database:   d.Name,
			Deliveries: total.Deliveries,
			Bytes:      total.Bytes,
			Hours:      listHours(c.v, sums.Hours(d.Name), c.now),
			Missing:    []api.MissingMail{},
		}
		for i := range d.Copies {
			if name := d.Copies[i].Name; name != d.Active {
				item.Missing = append(item.Missing, findMissingMail(c.v, sums, d, name, c.now))
			}
		}
		list.Items = append(list.Items, item)
	}

	if c.isTrue("disk") {
		return list, c.measureDisk(list.Items)
	}
	return list, nil
}

// listHours returns all hours from the beginning of the hold time until now, also those without
// deliveries. Mail that is kept for longer adds earlier hours.
func listHours(v *tables.View, known []coverage.Hour, now mail.Time) (hours []api.CoverageHour) {
	hour := mail.Time(time.Hour.Milliseconds())
	b, _ := v.Boundary()
	at := max(now.Add(-v.Params().SafetyNetHoldTime), b.Created)
	at -= at % hour
	for _, h := range known {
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

// findMissingMail returns the mail that an activation of a copy would send again. It computes the start in the same
// way as a dry run of the activation, so that both agree. It leaves out the older mail for exceptions.
func findMissingMail(v *tables.View, sums *coverage.Sums, d tables.Database, name string, now mail.Time) api.MissingMail {
	start := failover.MissingSince(v.Tables, d, name, 0, now).At // 0: no administrator says how complete the copy is

	// Build the resubmit request that the activation would create, without storing it. It starts earlier if the request of an
	// earlier activation has not sent all its mail yet.
	start = safetynet.RequestOfActivation(v.Tables, d, start, nil, now).Start

	sum := sums.Since(v.Tables, d.Name, start)
	seconds := float64(sum.Deliveries) / float64(max(v.Params().ResubmitRate, 1))
	duration := mail.Duration(seconds * 1000) // in milliseconds
	return api.MissingMail{Copy: name, Start: start, Deliveries: sum.Deliveries, Bytes: sum.Bytes, Duration: duration}
}
