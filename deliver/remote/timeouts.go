package remote

import "time"

// How long a server may take for each step. The limits are those of RFC 5321 §4.5.3.2 or
// close to them: if we gave up on a server that is only slow, it would get the message
// twice.
const (
	connectTimeout  = 30 * time.Second
	greetingTimeout = 5 * time.Minute // also for EHLO, STARTTLS, AUTH and RSET
	mailTimeout     = 5 * time.Minute
	rcptTimeout     = 5 * time.Minute
	dataTimeout     = 2 * time.Minute  // until the 354
	writeTimeout    = 3 * time.Minute  // for each write while the message is sent
	finalTimeout    = 10 * time.Minute // for the reply to the final dot

	deliveryTimeout   = time.Hour        // for all steps together
	idleTimeout       = 30 * time.Second // until an unused connection is closed
	probeLife         = time.Minute      // until a probe opens a new connection
	slowGreeting      = time.Second      // a delivery that waits longer for its session causes a probe on a new connection
	quitTimeout       = 5 * time.Second
	earlyReplyTimeout = 10 * time.Second // for the rest of a reply that arrived before the final dot
	lastReplyTimeout  = time.Second      // for a reply that may be on its way after a write has failed
)
