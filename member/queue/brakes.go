package queue

import (
	"math"
	"time"

	"golang.org/x/time/rate"

	"mailraft/fsm/tables"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
)

const (
	// maxBrakeTime is the longest that we wait before checking a stopped lane again,
	// since its application may be resumed or get a higher rate.
	maxBrakeTime = time.Second
	// burstPeriod is how much of its rate an application can save up. It's only
	// meant to make up for late timers, so that deliveries are spaced evenly.
	burstPeriod = 100 * time.Millisecond
	// releaseBatch is how many of an application's lanes compete for its next
	// delivery. It's more than one because some destinations may be down.
	releaseBatch = 32
)

// brakes stop the lanes of applications that are suspended or have reached their
// rate. A destination whose lanes are all stopped sleeps until one is released,
// because one newsletter may have thousands of them.
//
// As with a smart host's rate, each member takes an equal share, and uses its own
// clock because cluster time is too coarse.
type brakes struct {
	limiters  map[string]*rate.Limiter      // by application
	reserved  map[string]int                // by application, the current query's jobs, which haven't been charged yet
	stopped   map[tables.Lane][]tables.Lane // oldest first; a key's Queue is only a kind
	isStopped map[tables.Lane]bool          // the same lanes
	now       time.Time                     // start of the current query
	releaseAt time.Time                     // when a stopped lane may be able to go; zero if there are none
}

// beginQuery returns the stopped lanes that can go again.
func (b *brakes) beginQuery(v *tables.View, self mail.MemberID, now time.Time) (released []tables.Lane) {
	if b.limiters == nil {
		b.limiters, b.reserved = map[string]*rate.Limiter{}, map[string]int{}
		b.stopped, b.isStopped = map[tables.Lane][]tables.Lane{}, map[tables.Lane]bool{}
	}
	b.now = now
	clear(b.reserved)
	if now.Before(b.releaseAt) {
		return nil
	}

	b.releaseAt = time.Time{}
	for key, lanes := range b.stopped {
		switch n := b.allowance(v, self, lanes[0]); {
		case n == 0:
		case len(lanes) <= max(n, releaseBatch):
			released = append(released, lanes...)
			delete(b.stopped, key)
		default:
			released, b.stopped[key] = append(released, lanes[:releaseBatch]...), lanes[releaseBatch:]
			b.releaseIn(0) // in case this batch can't use the allowance
		}
	}
	for _, lane := range released {
		delete(b.isStopped, lane)
	}
	return released
}

// nextRelease returns b.releaseAt in cluster time, which is currently now.
func (b *brakes) nextRelease(now mail.Time) mail.Time {
	if b.releaseAt.IsZero() {
		return never
	}
	return now.Add(b.releaseAt.Sub(b.now) + time.Millisecond) // rounded up
}

// allowance returns how many more jobs the current query may take from lane. If
// there are none, it stops the lane.
func (b *brakes) allowance(v *tables.View, self mail.MemberID, lane tables.Lane) int {
	if v.Settings().HoldsApplication(lane.Application) {
		b.stop(lane, maxBrakeTime)
		return 0
	}
	if lane.Queue.Kind() != mail.QueueRelay {
		return math.MaxInt
	}
	limiter := b.updateLimiter(v, self, lane.Application)
	if limiter == nil {
		return math.MaxInt
	}

	tokens := limiter.TokensAt(b.now) - float64(b.reserved[lane.Application])
	if tokens < 1 {
		seconds := min((1-tokens)/float64(limiter.Limit()), maxBrakeTime.Seconds())
		b.stop(lane, time.Duration(seconds*float64(time.Second)))
	}
	return max(0, int(tokens))
}

// updateLimiter returns the limiter for this member's share of an application's
// current rate, or nil if it has none.
func (b *brakes) updateLimiter(v *tables.View, self mail.MemberID, application string) *rate.Limiter {
	policy, _ := v.Application(application)
	if policy.Rate == "" {
		delete(b.limiters, application)
		return nil
	}
	total, err := limit.ParseRate(policy.Rate)
	if err != nil || total.IsZero() { // the admin API refuses these
		return nil
	}

	perSecond := float64(total.Count) / total.Per.Seconds() / float64(countDelivering(v.Settings(), self))
	if l := b.limiters[application]; l == nil || l.Limit() != rate.Limit(perSecond) {
		b.limiters[application] = rate.NewLimiter(rate.Limit(perSecond), 1+int(perSecond*burstPeriod.Seconds()))
	}
	return b.limiters[application]
}

// stop lists lane with those that have the same allowance, and schedules a release.
// Resent mail has its own list, so that new mail isn't released after it.
func (b *brakes) stop(lane tables.Lane, wait time.Duration) {
	if key := lane; !b.isStopped[lane] {
		key.Queue = mail.QueueKey(lane.Queue.Kind())
		b.stopped[key], b.isStopped[lane] = append(b.stopped[key], lane), true
	}
	b.releaseIn(wait)
}

func (b *brakes) releaseIn(wait time.Duration) {
	if at := b.now.Add(wait); b.releaseAt.IsZero() || at.Before(b.releaseAt) {
		b.releaseAt = at
	}
}

// hasRate reports whether lane's application had a rate at its last allowance.
func (b *brakes) hasRate(lane tables.Lane) bool {
	return lane.Queue.Kind() == mail.QueueRelay && b.limiters[lane.Application] != nil
}

// reserve counts n of the current query's jobs against lane's allowance.
func (b *brakes) reserve(v *tables.View, self mail.MemberID, lane tables.Lane, n int) {
	if b.hasRate(lane) {
		b.reserved[lane.Application] += n
		b.allowance(v, self, lane) // schedules the next query, which mustn't wait for these jobs to end
	}
}
