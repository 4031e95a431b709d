package remote

import "time"

// Protocol timeouts. These follow RFC 5321 §4.5.3.2 closely, because giving up
// on a server that's merely slow could deliver the message twice.
const (
	connectTimeout  = 30 * time.Second
	greetingTimeout = 5 * time.Minute // also for EHLO, STARTTLS, AUTH and RSET
	mailTimeout     = 5 * time.Minute
	rcptTimeout     = 5 * time.Minute
	dataTimeout     = 2 * time.Minute  // for the 354 reply
	writeTimeout    = 3 * time.Minute  // for each write of message content
	finalTimeout    = 10 * time.Minute // for the reply to the final dot

	deliveryTimeout   = time.Hour        // for the whole attempt
	idleTimeout       = 30 * time.Second // how long an unused connection stays in the pool
	probeSessionTTL   = time.Minute      // how long health check probes reuse a connection
	slowGreeting      = time.Second      // if opening a session takes longer, the next probe uses a new connection
	quitTimeout       = 5 * time.Second
	earlyReplyTimeout = 10 * time.Second // for the rest of a reply that started before the final dot
	lastReplyTimeout  = time.Second      // for a reply that may still be in flight after a write fails
)
