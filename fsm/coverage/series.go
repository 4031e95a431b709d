package coverage

import (
	"slices"
	"sort"

	"mailraft/internal/mail"
)

// series totals one database's deliveries over time, in spans of about
// maxSpanDeliveries each. This is a compromise: tracking every delivery would
// use too much memory, while hourly totals would leave Sums.Since with too many
// rows to read.
type series struct {
	spans []span    // in time order
	last  mail.Time // latest delivery time ever seen, even if since removed
	total Sum
}

// span totals consecutive deliveries. It never crosses an hour boundary, so
// that Sums.Hours can add up whole spans. A delivery belongs to the last span
// that begins at or before it.
type span struct {
	begin mail.Time
	Sum
}

// maxSpanDeliveries is the size at which a new span is started. It also bounds
// the number of messages that Sums.Since reads, unless more than this were
// delivered in the same millisecond.
const maxSpanDeliveries = 50

// find returns the index of the span for a delivery at the given time, or -1 if
// there isn't one.
func (s *series) find(at mail.Time) int {
	return sort.Search(len(s.spans), func(i int) bool { return s.spans[i].begin > at }) - 1
}

// change adds n deliveries totaling bytes at the given time. Negative values
// remove them.
func (s *series) change(at mail.Time, n int, bytes int64) {
	i := s.find(at)
	// Start a new span if there's none for this hour, or if the current one is
	// full. A full span is only closed by a delivery that's later than all the
	// others. Otherwise, find would look in the new span for deliveries that
	// were counted in the old one.
	isLatest := i == len(s.spans)-1 && at > s.last
	hasSpan := i >= 0 && hourOf(s.spans[i].begin) == hourOf(at)
	if !hasSpan || isLatest && s.spans[i].Deliveries >= maxSpanDeliveries {
		i++
		s.spans = slices.Insert(s.spans, i, span{begin: at})
	}
	p := &s.spans[i]
	p.add(n, bytes)
	s.last = max(s.last, at)
	s.total.add(n, bytes)
	if p.Deliveries == 0 {
		s.remove(i)
	}
}

// remove deletes the empty span at index i. This is usually the oldest span,
// whose deliveries have expired, so that case avoids copying.
func (s *series) remove(i int) {
	if i == 0 {
		s.spans = s.spans[1:]
		return
	}
	s.spans = slices.Delete(s.spans, i, i+1)
}
