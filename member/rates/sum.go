package rates

import (
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// settleTime is how long after its end a minute is shown. By then, all members have proposed their counts.
const settleTime = 10 * time.Second

// The possible intervals between two values, for much and for little mail, and how many values there are at most.
var (
	busySteps  = []time.Duration{time.Minute, 2 * time.Minute, 5 * time.Minute, 10 * time.Minute, 15 * time.Minute, 30 * time.Minute}
	quietSteps = []time.Duration{time.Minute, time.Hour, 24 * time.Hour}
)

const busyValuesMax, quietValuesMax = 360, 120

// Sum returns the mail of all members in the last minutes before now. A quiet boundary gets longer steps, because most
// short ones would be empty.
func Sum(t tables.Tables, now mail.Time, minutes int) api.Rates {
	span := time.Duration(minutes) * time.Minute
	rates := sumSteps(t, now, span, busySteps, busyValuesMax)
	if rates.IsQuiet() {
		return sumSteps(t, now, span, quietSteps, quietValuesMax)
	}
	return rates
}

// sumSteps returns the rates for the shortest of the steps that gives at most valuesMax values.
func sumSteps(t tables.Tables, now mail.Time, span time.Duration, steps []time.Duration, valuesMax int) api.Rates {
	var step time.Duration
	for _, step = range steps {
		if int(span/step) <= valuesMax {
			break
		}
	}

	end := minuteOf(now.Add(-settleTime))
	begin := end.Add(-span).Truncate(step)
	rates := api.Rates{Start: begin, Step: mail.DurationOf(step)}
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

// sum is the mail of all members in some minutes.
type sum struct {
	Totals
	step    time.Duration
	isKnown bool // a member has counts for one of the minutes
	queue   int  // at the end, or api.RatesUnknown
}

// perSecond returns the average of a total over the whole step, so that clients can compute the total again.
func (s *sum) perSecond(total uint64) float64 {
	if !s.isKnown {
		return api.RatesUnknown
	}
	return float64(total) / s.step.Seconds()
}

// sumMinutes adds up the minutes in [begin, end).
func sumMinutes(t tables.Tables, begin, end mail.Time) sum {
	s := sum{queue: api.RatesUnknown}
	var queueMinute mail.Time
	for count := range t.MailCounts(begin, end) {
		s.isKnown = true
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
