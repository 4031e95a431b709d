package postfix

import (
	"context"
	"encoding/json"
	"strings"

	"mailraft/internal/program"
)

// A Drain empties the Postfix queue by flushing it repeatedly, and keeps track
// of messages that won't go away. A server's queue must be empty before it can
// leave the cluster. The zero value is ready to use.
type Drain struct {
	tries map[string]int // flushes since first seen deferred or on hold, by queue ID
}

// stuckAfter is how many flushes a message gets before it's considered stuck.
const stuckAfter = 3

// Flush tells Postfix to retry all queued mail. It returns the number of queued
// messages, and how many of those are stuck: still queued stuckAfter calls
// after first being seen deferred or on hold. The counts are valid even if
// Postfix is stopped.
func (d *Drain) Flush(ctx context.Context) (queued, stuck int, err error) {
	// List before flushing. A message doesn't appear as deferred while it's
	// being retried, which can take minutes.
	listing, err := program.Run(ctx, "", "postqueue", "-j")
	_, _ = program.Run(ctx, "", "postqueue", "-f") // fails if Postfix is stopped

	tries := map[string]int{}
	for line := range strings.Lines(listing) {
		queued++

		var m queueEntry
		_ = json.Unmarshal([]byte(line), &m) // an unreadable entry still counts as queued
		// Keep counting a message once it has been deferred, even if it's now
		// in the active queue for a retry.
		if d.tries[m.ID] > 0 || m.Queue == "deferred" || m.Queue == "hold" {
			tries[m.ID] = d.tries[m.ID] + 1
		}
		if tries[m.ID] > stuckAfter {
			stuck++
		}
	}

	d.tries = tries
	return queued, stuck, err
}
