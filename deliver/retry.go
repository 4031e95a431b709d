package deliver

import (
	"hash/fnv"
	"time"

	"mailraft/internal/mail"
)

// This file computes how long a deferred recipient waits for the next attempt. Short waits
// bring mail soon after an outage, and longer ones spare a server that keeps failing.

// schedule has the waits after the first failed attempt, the second, and so on. The last one
// is repeated. It is the default for jobs, and applies to probes of a destination that is
// down. It begins with short waits, because mailbox servers usually fail only for a restart.
var schedule = [...]time.Duration{5 * time.Second, 15 * time.Second, time.Minute, 5 * time.Minute, 15 * time.Minute}

// retryWait returns how long to wait after the given number of attempts. waits is like
// schedule, which is used if it is empty.
//
// A message waits no longer than it is old, so that a few quick failures do not delay a new
// one for long. The id changes the wait by up to a fifth, so that messages that failed
// together are not all tried again at the same time. All members compute the same wait.
func retryWait(waits []time.Duration, attempts int, age time.Duration, id mail.ID) time.Duration {
	if len(waits) == 0 {
		waits = schedule[:]
	}
	wait := waits[min(max(attempts, 1), len(waits))-1]
	wait = min(wait, max(age, waits[0]))
	return spreadWait(wait, id[:], attempts)
}

// domainWaitMin is the shortest wait for a domain that is found by MX records. The shorter waits of a schedule are meant for
// the site's own servers. A provider that limits the rate would count such attempts against the site.
const domainWaitMin = time.Minute

// domainWait is like retryWait for a domain that is found by MX records. It skips the waits below domainWaitMin.
func domainWait(waits []time.Duration, attempts int, id mail.ID) time.Duration {
	if len(waits) == 0 {
		waits = schedule[:]
	}
	wait, left := domainWaitMin, attempts
	for _, w := range waits {
		if w >= domainWaitMin && left > 0 {
			wait = w
			left--
		}
	}
	return spreadWait(wait, id[:], attempts)
}

// quickUncertainAttempts is how many attempts a mailbox server gets before uncertainWait applies.
// A reply that is lost earlier probably means a restart of the server, and its users want their mail.
const quickUncertainAttempts = 3

// uncertainWait returns how long to wait at least if the server may have accepted a message of
// this age. Each further attempt may give the recipient a duplicate. So the waits begin with 5
// minutes, and double up to 4 hours.
func uncertainWait(age time.Duration) time.Duration {
	return min(max(age, 5*time.Minute), 4*time.Hour)
}

// spreadWait makes d up to a fifth longer or shorter. It uses a hash of seed and n instead of
// a random number, so that the result is the same on all members.
func spreadWait(d time.Duration, seed []byte, n int) time.Duration {
	h := fnv.New64a()
	h.Write(seed)
	h.Write([]byte{byte(n), byte(n >> 8), byte(n >> 16)})
	const steps = 4096
	const mixBits = 0x9e3779b97f4a7c15                   // the multiplier of Fibonacci hashing
	at := int64((h.Sum64()*mixBits)>>32) % (2*steps + 1) // 0 … 2*steps
	return d + d/5*time.Duration(at-steps)/steps
}
