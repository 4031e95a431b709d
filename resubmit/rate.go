package resubmit

import "time"

// rateLimiter is a token bucket that limits how fast messages are resubmitted,
// to avoid flooding the mailbox server. It holds enough tokens for one
// idleInterval, the longest that the Driver normally sleeps between batches.
//
// The Driver resubmits in batches, and only learns how many messages a batch
// created after running it, so the balance can go negative.
type rateLimiter struct {
	tokens     float64 // one per message
	rate       int     // messages per second; positive once refill has been called
	lastRefill time.Time
}

// refill sets the rate and adds the tokens earned since the last call. The
// bucket starts out full.
func (l *rateLimiter) refill(now time.Time, rate int) {
	capacity := max(1, float64(rate)*idleInterval.Seconds())
	if l.lastRefill.IsZero() {
		l.tokens = capacity
	}
	l.tokens = min(capacity, l.tokens+now.Sub(l.lastRefill).Seconds()*float64(rate))
	l.rate = rate
	l.lastRefill = now
}

// delay returns how long to wait before the next batch. Each batch costs a Raft
// log entry, so we avoid tiny ones by waiting for 1/20 of a second's worth of
// tokens, or enough for a full batch (maxBatchRows) if that's fewer.
func (l *rateLimiter) delay() time.Duration {
	need := float64(min(max(l.rate/20, 1), maxBatchRows))
	if l.tokens >= need || l.rate <= 0 {
		return 0
	}
	seconds := (need - l.tokens) / float64(l.rate)
	return max(time.Duration(seconds*float64(time.Second)), time.Millisecond)
}

// available returns how many messages may be sent now. It's always at least 1.
func (l *rateLimiter) available() int { return max(1, int(l.tokens)) }

func (l *rateLimiter) spend(messages int) { l.tokens -= float64(messages) }
