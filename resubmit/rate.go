package resubmit

import "time"

// rateLimiter limits how many messages per second are sent again after a failover, so that the
// mailbox server is not flooded. The Driver sends them in pieces, each of which is one entry in the
// Raft log.
//
// It is a token bucket that holds at most the messages of one idleInterval. A piece may overdraw
// it, because the number of messages of a piece is known only afterwards.
type rateLimiter struct {
	tokens float64 // one for each message that may be sent
	rate   int     // messages per second
	filled time.Time
}

// fill adds the tokens for the time since the last call. The bucket begins full.
func (l *rateLimiter) fill(now time.Time, rate int) {
	most := max(1, float64(rate)*idleInterval.Seconds())
	if l.filled.IsZero() {
		l.tokens = most
	}
	l.tokens = min(most, l.tokens+now.Sub(l.filled).Seconds()*float64(rate))
	l.rate = rate
	l.filled = now
}

// delay returns the time until a piece is worth its log entry: until there are tokens
// for a twentieth of a second, or for a whole piece if that is less.
func (l *rateLimiter) delay() time.Duration {
	need := float64(min(max(l.rate/20, 1), pieceRows))
	if l.tokens >= need || l.rate <= 0 {
		return 0
	}
	seconds := (need - l.tokens) / float64(l.rate)
	return max(time.Duration(seconds*float64(time.Second)), time.Millisecond)
}

// available returns the number of messages that may be sent now, at least 1.
func (l *rateLimiter) available() int { return max(1, int(l.tokens)) }

func (l *rateLimiter) spend(messages int) { l.tokens -= float64(messages) }
