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
	mu           sync.Mutex     // guards all fields
	buckets      [6]statsBucket // ring buffer covering the last minute
	lastReason   string         // reason for the latest deferral
	lastDeferral time.Time      // zero if a message has been accepted since
	consecutive  int            // deferrals since the last accepted message
	waiting      int            // SMTP clients waiting for their messages to be committed
	tryingSince  time.Time      // start of the current stretch in which clients have waited or been deferred without a success
}

// statsBucket holds the counts for one period of length bucketDuration. Periods
// are numbered from the Unix epoch.
type statsBucket struct{ period, accepted, deferred int64 }

const (
	bucketDuration          = 10 * time.Second
	maxConsecutiveDeferrals = 3 // this many deferrals in a row indicate a problem, however close together
)

// beginCommitWait records that a client has sent its message and is waiting for it to
// be committed. The caller must call done when the wait is over.
func (r *acceptStats) beginCommitWait(now time.Time) (done func()) {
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
// bucketDuration. r.mu must be held.
func (r *acceptStats) isTrying(now time.Time) bool {
	return r.waiting > 0 || now.Sub(r.lastDeferral) < bucketDuration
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
	period := now.UnixNano() / int64(bucketDuration)
	s := &r.buckets[period%int64(len(r.buckets))]
	if s.period != period {
		*s = statsBucket{period: period}
	}

	// Restart the clock after a success, or if this is the first attempt after
	// a quiet spell. An idle member must not look stuck.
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

	oldest := now.UnixNano()/int64(bucketDuration) - int64(len(r.buckets))
	var acceptedMinusDeferred int64
	for _, s := range r.buckets {
		if s.period > oldest {
			acceptedMinusDeferred += s.accepted - s.deferred
		}
	}

	isStuck := r.isTrying(now) && now.Sub(r.tryingSince) >= bucketDuration
	switch {
	case isStuck && r.lastDeferral.IsZero():
		return "its clients are stuck waiting for their messages to be stored", true
	case isStuck, r.consecutive >= maxConsecutiveDeferrals && acceptedMinusDeferred < 0:
		return "its most recent messages were deferred: " + r.lastReason, true
	case acceptedMinusDeferred < 0:
		return "most messages in the last minute were deferred: " + r.lastReason, false
	}
	return "", false
}

// DeferralReason explains why this member has recently been failing to accept
// mail, or returns "" if it hasn't.
//
// defersAll is true if no mail is getting through, meaning that either:
//
//   - clients have been trying for bucketDuration without a success, or
//   - the last maxConsecutiveDeferrals messages were all deferred, and so were
//     most messages in the last minute.
//
// It's false if the only symptom is that most messages in the last minute were
// deferred.
func (q *Queue) DeferralReason() (reason string, defersAll bool) { return q.stats.diagnose(time.Now()) }

// recordOutcome adds a submission's outcome to the statistics. It ignores
// failures while this member has no lease, because the status already reports
// that.
func (q *Queue) recordOutcome(err error) {
	if err == nil || q.Lease.Valid() {
		q.stats.add(time.Now(), err)
	}
}
