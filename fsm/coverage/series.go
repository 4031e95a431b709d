package coverage

import (
	"slices"
	"sort"

	"mailraft/internal/mail"
)

// series sums up the deliveries to one database over time. A record for each delivery would take too much
// memory, and a sum for each hour would leave Sums.Since too many rows to read. So a series has spans of
// about spanMax deliveries.
type series struct {
	spans []span    // in the order of their times
	last  mail.Time // the latest delivery was at this time
	total Sum
}

// span sums up deliveries of the same hour. A delivery belongs to the last span that does not begin
// after it.
type span struct {
	begin mail.Time
	Sum
}

// spanMax is the number of deliveries after which a new span begins. Since reads at most so many
// messages, unless more were delivered in the same millisecond.
const spanMax = 50

// find returns the position of the span to which a delivery belongs, or -1 if there is none.
func (s *series) find(at mail.Time) int {
	return sort.Search(len(s.spans), func(i int) bool { return s.spans[i].begin > at }) - 1
}

// change adds deliveries, or removes them if n is negative.
func (s *series) change(at mail.Time, n int, bytes int64) {
	i := s.find(at)
	// A full span ends only at a delivery that is later than all of its own. Otherwise find would look for
	// some of them in the new span.
	isLatest := i == len(s.spans)-1 && at > s.last
	hasSpan := i >= 0 && hourOf(s.spans[i].begin) == hourOf(at)
	if !hasSpan || isLatest && s.spans[i].Deliveries >= spanMax {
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

// remove removes a span without deliveries. That is usually the oldest span, whose deliveries have
// expired, so this case copies nothing.
func (s *series) remove(i int) {
	if i == 0 {
		s.spans = s.spans[1:]
		return
	}
	s.spans = slices.Delete(s.spans, i, i+1)
}
