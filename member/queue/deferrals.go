package queue

import (
	"errors"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// acceptStats tracks how many messages this member accepted and deferred in the
// last minute. A member can pass every readiness check and still defer mail or
// leave clients waiting, for example if its peers are slow to store content, so
// its status also takes these outcomes into account.
type acceptStats struct {
	mu           sync.Mutex   // guards all fields
	slots        [6]statsSlot // ring buffer covering the last minute
	lastReason   string       // reason for the latest deferral
	lastDeferral time.Time    // zero if a message has been accepted since
	consecutive  int          // deferrals since the last accepted message
	waiting      int          // clients waiting in Commit
	tryingSince  time.Time    // since when clients have been waiting or deferred without a success
}

// statsSlot holds the counts for one period of length slotDuration.
type statsSlot struct{ period, accepted, deferred int64 }

const (
	slotDuration            = 10 * time.Second
	maxConsecutiveDeferrals = 3 // this many deferrals in a row indicate a problem, however close together
)

// beginWait records that a client is waiting in Commit. The caller must call
// done when the wait is over.
func (r *acceptStats) beginWait(now time.Time) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isTrying(now) {
		r.tryingSince = now
	}
	r.waiting++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.waiting--
	}
}

// isTrying reports whether a client is waiting or was deferred within the last
// slotDuration. r.mu must be held.
func (r *acceptStats) isTrying(now time.Time) bool {
	return r.waiting > 0 || now.Sub(r.lastDeferral) < slotDuration
}

// add records a submission's outcome, where a nil err means it was accepted.
// Permanent rejections are ignored, since they indicate a problem with the
// message rather than with this member.
func (r *acceptStats) add(now time.Time, err error) {
	if mail.IsPermanent(err) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	period := now.UnixNano() / int64(slotDuration)
	s := &r.slots[period%int64(len(r.slots))]
	if s.period != period {
		*s = statsSlot{period: period}
	}

	if err == nil || !r.isTrying(now) {
		r.tryingSince = now
	}
	if err == nil {
		s.accepted++
		r.lastDeferral, r.consecutive = time.Time{}, 0
		return
	}

	s.deferred++
	r.consecutive++
	r.lastDeferral = now
	r.lastReason = "internal error, see the log" // err may contain addresses, and /readyz is public
	if reply, ok := errors.AsType[*mail.Reply](err); ok {
		r.lastReason = reply.String()
	}
}

// diagnose implements [Queue.DeferralReason] for the given time.
func (r *acceptStats) diagnose(now time.Time) (reason string, defersAll bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	oldest := now.UnixNano()/int64(slotDuration) - int64(len(r.slots))
	var balance int64
	for _, s := range r.slots {
		if s.period > oldest {
			balance += s.accepted - s.deferred
		}
	}

	isStuck := r.isTrying(now) && now.Sub(r.tryingSince) >= slotDuration
	switch {
	case isStuck && r.lastDeferral.IsZero():
		return "its clients are stuck waiting for their messages to be stored", true
	case isStuck, r.consecutive >= maxConsecutiveDeferrals && balance < 0:
		return "its most recent messages were deferred: " + r.lastReason, true
	case balance < 0:
		return "most messages in the last minute were deferred: " + r.lastReason, false
	}
	return "", false
}

// DeferralReason explains why this member has recently been failing to accept
// mail, or returns "" if it hasn't.
//
// defersAll is true if no mail is getting through: clients have been trying for
// slotDuration without success, or at least maxConsecutiveDeferrals messages in
// a row were deferred, as were most in the last minute. It's false if the only
// symptom is that most messages in the last minute were deferred.
func (q *Queue) DeferralReason() (reason string, defersAll bool) { return q.stats.diagnose(time.Now()) }

// recordOutcome adds a submission's outcome to the statistics. It ignores
// failures while there is no lease, because the status already reports the lost
// quorum.
func (q *Queue) recordOutcome(err error) {
	if err == nil || q.Lease.Valid() {
		q.stats.add(time.Now(), err)
	}
}
