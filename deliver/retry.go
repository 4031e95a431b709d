package deliver

import (
	"hash/fnv"
	"time"

	"mailraft/internal/mail"
)

// This file computes retry delays for deferred recipients. Delays start short,
// so that mail arrives soon after a brief outage, and grow to avoid hammering a
// server that keeps failing.

// backoffSchedule lists the delays after the first failed attempt, the second,
// and so on. The last one repeats. It's the default for Job.RetrySchedule, and
// is also used for probing a destination that's down. The first delays are
// short because most mailbox server outages are just restarts.
var backoffSchedule = [...]time.Duration{5 * time.Second, 15 * time.Second, time.Minute, 5 * time.Minute, 15 * time.Minute}

// retryDelay returns how long to wait after the given number of attempts, based
// on delays, or on backoffSchedule if delays is empty.
//
// The delay is capped at the message's age or the first delay in the list,
// whichever is longer, so that a few quick failures don't hold up a new message
// for long. It's then jittered by up to 20%, so that messages that failed
// together aren't retried together. The jitter is derived from id, so all
// members compute the same delay.
func retryDelay(delays []time.Duration, attempts int, age time.Duration, id mail.ID) time.Duration {
	if len(delays) == 0 {
		delays = backoffSchedule[:]
	}
	delay := delays[min(max(attempts, 1), len(delays))-1]
	delay = min(delay, max(age, delays[0]))
	return jitter(delay, id[:], attempts)
}

// minMXRetryDelay is the shortest retry delay for a domain that's reached
// through MX records. A schedule's shorter delays are meant for the site's own
// servers. A provider that enforces rate limits would count such rapid retries
// against us.
const minMXRetryDelay = time.Minute

// mxRetryDelay is like retryDelay, but for domains reached through MX records.
// It skips delays shorter than minMXRetryDelay and doesn't depend on the
// message's age. With the default schedule, for example, the delays are 1, 5
// and then 15 minutes.
func mxRetryDelay(delays []time.Duration, attempts int, id mail.ID) time.Duration {
	if len(delays) == 0 {
		delays = backoffSchedule[:]
	}
	delay, left := minMXRetryDelay, attempts
	for _, w := range delays {
		if w >= minMXRetryDelay && left > 0 {
			delay = w
			left--
		}
	}
	return jitter(delay, id[:], attempts)
}

// quickUncertainAttempts is the number of attempts one of our mailbox servers gets
// before uncertainRetryDelay applies. Early on, an uncertain attempt probably just
// means that the server restarted, and its users are waiting for their mail.
const quickUncertainAttempts = 3

// uncertainRetryDelay returns the minimum retry delay for a message that the
// server may already have accepted. Every retry risks a duplicate, so the delay
// equals the message's age, which makes it double each time, from 5 minutes up
// to 4 hours.
func uncertainRetryDelay(age time.Duration) time.Duration {
	return min(max(age, 5*time.Minute), 4*time.Hour)
}

// jitter returns d adjusted by up to ±20%. The adjustment is a hash of seed and
// n rather than a random number, so that all members get the same result.
func jitter(d time.Duration, seed []byte, n int) time.Duration {
	h := fnv.New64a()
	h.Write(seed)
	h.Write([]byte{byte(n), byte(n >> 8), byte(n >> 16)})
	const steps = 4096
	const mixBits = 0x9e3779b97f4a7c15                   // Fibonacci hashing multiplier
	at := int64((h.Sum64()*mixBits)>>32) % (2*steps + 1) // in [0, 2*steps]
	return d + d/5*time.Duration(at-steps)/steps
}
