package rates

import (
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// settleTime is how long to wait after a minute ends before charting it, so
// that every member has time to propose its counts.
const settleTime = 10 * time.Second

// Candidate steps (the period that one data point covers) for busy and quiet
// clusters, in ascending order.
var (
	busySteps  = []time.Duration{time.Minute, 2 * time.Minute, 5 * time.Minute, 10 * time.Minute, 15 * time.Minute, 30 * time.Minute}
	quietSteps = []time.Duration{time.Minute, time.Hour, 24 * time.Hour}
)

// The maximum number of data points for busy and quiet clusters.
const maxBusyValues, maxQuietValues = 360, 120

// Sum returns the cluster-wide mail rates for the given number of minutes
// leading up to now. It uses longer steps for a quiet cluster, whose accept and
// delivery rates stay below [api.BusyRate], because most short ones would be
// empty.
func Sum(t tables.Tables, now mail.Time, minutes int) api.Rates {
	span := time.Duration(minutes) * time.Minute
	rates := sumSteps(t, now, span, busySteps, maxBusyValues)
	if rates.IsQuiet() {
		return sumSteps(t, now, span, quietSteps, maxQuietValues)
	}
	return rates
}

// sumSteps returns the rates over span, using the shortest of steps that
// divides it into at most maxValues data points.
func sumSteps(t tables.Tables, now mail.Time, span time.Duration, steps []time.Duration, maxValues int) api.Rates {
	var step time.Duration
	for _, step = range steps {
		if int(span/step) <= maxValues {
			break
		}
	}

	end := minuteOf(now.Add(-settleTime))
	begin := end.Add(-span).Truncate(step)
	rates := api.Rates{Start: begin, Step: mail.DurationOf(step), Incomplete: hasDropout(t, begin, end)}
	for at := begin; at < end; at = at.Add(step) {
		s := sumMinutes(t, at, min(at.Add(step), end))
		s.step = step
		rates.Accepted = append(rates.Accepted, s.perSecond(s.Accepted))
		rates.Delivered = append(rates.Delivered, s.perSecond(s.Delivered))
		rates.Deferred = append(rates.Deferred, s.perSecond(s.Deferred))
		rates.Rejected = append(rates.Rejected, s.perSecond(s.Rejected))
		rates.Queue = append(rates.Queue, s.queue)
	}
	return rates
}

// hasDropout reports whether fewer members recorded some minute in [begin, end) than
// the one before it.
func hasDropout(t tables.Tables, begin, end mail.Time) bool {
	rows := map[mail.Time]int{}
	for count := range t.MailCounts(begin.Add(-time.Minute), end) {
		rows[count.Minute]++
	}
	for minute, n := range rows {
		if next := minute.Add(time.Minute); next < end && rows[next] < n {
			return true
		}
	}
	return false
}

// bucket holds the cluster-wide counts for one data point.
type bucket struct {
	Totals
	step    time.Duration
	hasData bool // at least one member recorded counts in this period
	queue   int  // queue length at the end of the period, or api.RatesUnknown
}

// perSecond converts total to a rate, or returns api.RatesUnknown if nothing
// was recorded. The last bucket may cover less than a full step, but we divide
// by the full step anyway, so that clients can always multiply to recover the
// total.
func (s *bucket) perSecond(total uint64) float64 {
	if !s.hasData {
		return api.RatesUnknown
	}
	return float64(total) / s.step.Seconds()
}

// sumMinutes adds up all members' counts for the minutes in [begin, end).
func sumMinutes(t tables.Tables, begin, end mail.Time) bucket {
	s := bucket{queue: api.RatesUnknown}
	var queueMinute mail.Time
	for count := range t.MailCounts(begin, end) {
		s.hasData = true
		s.Accepted += count.Accepted
		s.Rejected += count.Rejected
		s.Delivered += count.Delivered
		s.Deferred += count.Deferred
		// Every member reports the length of the whole cluster's queue, so
		// don't add them up. Use the highest value from the latest minute.
		// MailCounts yields the oldest minute first.
		if count.HasQueue && (count.Minute > queueMinute || count.Queue > s.queue) {
			queueMinute, s.queue = count.Minute, count.Queue
		}
	}
	return s
}
