package rates

import (
	"math"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// steps are the possible intervals between two values, in minutes.
var steps = []uint32{1, 2, 5, 10, 15, 30}

// valuesMax limits how many values there are for a long time.
const valuesMax = 360

// Sum returns the mail of all members in the last minutes, at most those of seven days.
func (h *History) Sum(minutes int) api.Rates {
	h.mu.Lock()
	defer h.mu.Unlock()
	end := minuteOf(h.Now().Add(-settleTime))
	count := uint32(min(max(minutes, 1), minutesKept))
	step := steps[0]
	for _, step = range steps {
		if count <= valuesMax*step {
			break
		}
	}
	begin := (end - count) / step * step
	sums := api.Rates{Start: mail.Time(begin) * mail.Time(time.Minute.Milliseconds()), Step: mail.Duration(time.Duration(step) * time.Minute / time.Millisecond)}
	for at := begin; at < end; at += step {
		s := h.sumMinutes(at, min(at+step, end))
		sums.Accepted = append(sums.Accepted, s.perSecond(s.accepted))
		sums.Delivered = append(sums.Delivered, s.perSecond(s.delivered))
		sums.Deferred = append(sums.Deferred, s.perSecond(s.deferred))
		sums.Rejected = append(sums.Rejected, s.perSecond(s.rejected))
		sums.Queue = append(sums.Queue, s.queue)
	}
	return sums
}

// sum is the mail of all members in some minutes.
type sum struct {
	known                                   int // minutes
	accepted, rejected, delivered, deferred uint64
	queue                                   int // at the end; -1: unknown
}

// perSecond returns an average, or -1 if no minute is known.
func (s *sum) perSecond(count uint64) float64 {
	if s.known == 0 {
		return -1
	}
	const precision = 10_000
	return math.Round(precision*float64(count)/(60*float64(s.known))) / precision
}

// sumMinutes adds up the minutes in [begin, end). A member without a record was down, or is not known
// to have handled mail. The caller holds mu.
func (h *History) sumMinutes(begin, end uint32) sum {
	s := sum{queue: -1}
	for minute := begin; minute < end; minute++ {
		known, queue := 0, -1
		for _, ring := range h.rings {
			if r, ok := ring.find(minute); ok {
				known = 1
				s.accepted += uint64(r.Accepted)
				s.rejected += uint64(r.Rejected)
				s.delivered += uint64(r.Delivered)
				s.deferred += uint64(r.Deferred)
				queue = max(queue, int(r.Queue)) // each member counts the queue of the whole boundary
			}
		}
		s.known += known
		if queue >= 0 {
			s.queue = queue
		}
	}
	return s
}
