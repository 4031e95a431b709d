package postfix

import (
	"context"
	"encoding/json"
	"strings"

	"mailraft/internal/program"
)

// A server can leave only with an empty queue. This file drains the queue, and finds the mail that does not leave it.

// Drain lets Postfix try all its mail, again and again. The zero value is ready for use.
type Drain struct {
	tries map[string]int // by queue id, counted since a message was first seen deferred or on hold
}

// stuckAfter is the number of calls of Flush that a deferred message gets for its delivery.
const stuckAfter = 3

// Flush returns the number of messages in the queue, and lets Postfix try them. stuck counts those that were deferred or on hold,
// and have outlasted several calls. It works also if Postfix is stopped.
func (d *Drain) Flush(ctx context.Context) (queued, stuck int, err error) {
	// The listing comes first, because a message does not look deferred during its next attempt, which can take minutes.
	listing, err := program.Run(ctx, "", "postqueue", "-j")
	_, _ = program.Run(ctx, "", "postqueue", "-f") // fails if Postfix is stopped

	tries := map[string]int{}
	for line := range strings.Lines(listing) {
		queued++

		var m queueEntry
		_ = json.Unmarshal([]byte(line), &m) // an unreadable entry still counts as queued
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
