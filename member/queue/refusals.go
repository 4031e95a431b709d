package queue

import (
	"errors"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// results counts the messages that Commit has accepted and refused in the last minute. A member can pass all
// readiness checks and still refuse most mail, for example because other members store content too slowly.
// These counts let the status report that.
type results struct {
	mu      sync.Mutex
	slots   [6]resultSlot // guarded by mu
	refusal string        // the last one; guarded by mu
}

// resultSlot has the results of one period of slotTime.
type resultSlot struct{ period, accepted, refused int64 }

const slotTime = 10 * time.Second

// add counts the result of a message. Permanent replies do not count, because their reason is in the
// message and not in this member.
func (r *results) add(now time.Time, err error) {
	var reply *mail.Reply
	if errors.As(err, &reply) && reply.Permanent() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	period := now.UnixNano() / int64(slotTime)
	s := &r.slots[period%int64(len(r.slots))]
	if s.period != period {
		*s = resultSlot{period: period}
	}
	if err == nil {
		s.accepted++
		return
	}
	s.refused++
	r.refusal = "internal error, see the log" // the error may contain addresses, and /readyz is public
	if reply != nil {
		r.refusal = reply.String()
	}
}

// findRefusal returns the last reason if more messages were refused than accepted, or "".
func (r *results) findRefusal(now time.Time) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	oldest := now.UnixNano()/int64(slotTime) - int64(len(r.slots))
	var balance int64
	for _, s := range r.slots {
		if s.period > oldest {
			balance += s.accepted - s.refused
		}
	}
	if balance >= 0 {
		return ""
	}
	return r.refusal
}

// Refusal returns why this member has refused more messages than it has accepted in the last minute. It
// is empty if it has not. Messages that were refused for a reason of their own do not count.
func (q *Queue) Refusal() string { return q.results.findRefusal(time.Now()) }
