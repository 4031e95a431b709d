package rates

import (
	"math"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	// settleTime is how long after its end a minute is shown. By then, all members have proposed their counts.
	settleTime = 10 * time.Second
	// valuesMax limits how many values there are for a long time.
	valuesMax = 360
)

// steps are the possible intervals between two values.
var steps = []time.Duration{time.Minute, 2 * time.Minute, 5 * time.Minute, 10 * time.Minute, 15 * time.Minute, 30 * time.Minute}

// Sum returns the mail of all members in the last minutes before now.
func Sum(t tables.Tables, now mail.Time, minutes int) api.Rates {
	span := time.Duration(minutes) * time.Minute
	var step time.Duration
	for _, step = range steps {
		if span <= valuesMax*step {
			break
		}
	}
	end := minuteOf(now.Add(-settleTime))
	begin := end.Add(-span).Truncate(step)
	rates := api.Rates{Start: begin, Step: mail.Duration(step.Milliseconds())}
	for at := begin; at < end; at = at.Add(step) {
		s := sumMinutes(t, at, min(at.Add(step), end))
		rates.Accepted = append(rates.Accepted, s.perSecond(s.Accepted))
		rates.Delivered = append(rates.Delivered, s.perSecond(s.Delivered))
		rates.Deferred = append(rates.Deferred, s.perSecond(s.Deferred))
		rates.Rejected = append(rates.Rejected, s.perSecond(s.Rejected))
		rates.Queue = append(rates.Queue, s.queue)
	}
	return rates
}

// sum is the mail of all members in some minutes.
type sum struct {
	Totals
	minutes int // for which a member has counts
	queue   int // at the end, or api.RatesUnknown
}

// perSecond returns the average of a total over the minutes that have counts.
func (s *sum) perSecond(total uint64) float64 {
	if s.minutes == 0 {
		return api.RatesUnknown
	}
	const precision = 10_000
	return math.Round(precision*float64(total)/(60*float64(s.minutes))) / precision
}

// sumMinutes adds up the minutes in [begin, end).
func sumMinutes(t tables.Tables, begin, end mail.Time) sum {
	s := sum{queue: api.RatesUnknown}
	var lastMinute, queueMinute mail.Time
	for count := range t.MailCounts(begin, end) {
		if count.Minute != lastMinute {
			lastMinute = count.Minute
			s.minutes++
		}
		s.Accepted += count.Accepted
		s.Rejected += count.Rejected
		s.Delivered += count.Delivered
		s.Deferred += count.Deferred
		// Each member counts the queue of the whole boundary, so the highest number of the last minute is used.
		if count.HasQueue && (count.Minute > queueMinute || count.Queue > s.queue) {
			queueMinute, s.queue = count.Minute, count.Queue
		}
	}
	return s
}
