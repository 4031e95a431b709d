package queue

import (
	"errors"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// results counts the accepted and refused messages of the last minute. A member can pass all readiness checks and
// still refuse mail or let its clients wait, for example because other members store content too slowly.
// So the status judges a member by these results.
type results struct {
	mu      sync.Mutex    // guards all fields
	slots   [6]resultSlot // the last minute
	refusal string        // reason of the last refusal
	failed  time.Time     // of the last refusal; zero if a message was accepted since
	inARow  int           // refusals since the last accepted message
	waiting int           // clients that wait for Commit
	trying  time.Time     // since when clients have waited or were refused, while no message was accepted
}

// resultSlot has the results of one period of slotTime.
type resultSlot struct{ period, accepted, refused int64 }

const (
	slotTime  = 10 * time.Second
	inARowMax = 3 // so many refusals in a row show a fault, however short their time
)

// wait records that a client waits for Commit, until done is called. It does not block.
func (r *results) wait(now time.Time) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isTrying(now) {
		r.trying = now
	}
	r.waiting++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.waiting--
	}
}

// isTrying reports whether a client waits, or has just been refused. The caller holds mu.
func (r *results) isTrying(now time.Time) bool { return r.waiting > 0 || now.Sub(r.failed) < slotTime }

// add counts the result of a message. Permanent replies do not count, because their reason is in the
// message and not in this member.
func (r *results) add(now time.Time, err error) {
	if mail.IsPermanent(err) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	period := now.UnixNano() / int64(slotTime)
	s := &r.slots[period%int64(len(r.slots))]
	if s.period != period {
		*s = resultSlot{period: period}
	}

	if err == nil || !r.isTrying(now) {
		r.trying = now
	}
	if err == nil {
		s.accepted++
		r.failed, r.inARow = time.Time{}, 0
		return
	}

	s.refused++
	r.inARow++
	r.failed = now
	r.refusal = "internal error, see the log" // the error may contain addresses, and /readyz is public
	if reply, ok := errors.AsType[*mail.Reply](err); ok {
		r.refusal = reply.String()
	}
}

// findRefusal returns the result of Queue.Refusal at the time now.
func (r *results) findRefusal(now time.Time) (reason string, refusesAll bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	oldest := now.UnixNano()/int64(slotTime) - int64(len(r.slots))
	var balance int64
	for _, s := range r.slots {
		if s.period > oldest {
			balance += s.accepted - s.refused
		}
	}

	isStuck := r.isTrying(now) && now.Sub(r.trying) >= slotTime
	switch {
	case isStuck && r.failed.IsZero():
		return "its clients are stuck waiting for their messages to be stored", true
	case isStuck, r.inARow >= inARowMax && balance < 0:
		return "its most recent messages were deferred: " + r.refusal, true
	case balance < 0:
		return "most messages in the last minute were deferred: " + r.refusal, false
	}
	return "", false
}

// Refusal returns what is wrong with the last results of this member, or "". refusesAll is true if clients have
// tried for slotTime or inARowMax times, and no message was accepted. It is false if only most messages of the last
// minute were refused.
func (q *Queue) Refusal() (reason string, refusesAll bool) { return q.results.findRefusal(time.Now()) }

// countResult counts the result of a message. It skips a failure without a quorum, because the status reports
// the missing quorum itself.
func (q *Queue) countResult(err error) {
	if err == nil || q.Lease.Valid() {
		q.results.add(time.Now(), err)
	}
}
