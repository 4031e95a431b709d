package tables

import (
	"time"

	"mailraft/internal/mail"
)

// GracePeriod is how long overdue mail is retried after an outage or suspension
// before it bounces. Without it, mail that reached message-expiration-timeout
// while delivery was impossible would bounce on its first temporary failure.
const GracePeriod = time.Hour

// QueueGrace records when a suspended queue was resumed.
type QueueGrace struct {
	Queue mail.QueueKey `cbor:"1,keyasint"`
	At    mail.Time     `cbor:"2,keyasint"`
}

// BounceTime returns the time from which a temporary failure in the given queue
// will bounce m. This is normally message-expiration-timeout after m was
// accepted, but is at least GracePeriod after an administrator resumed or
// redirected the message (m.GraceUntil) or lifted a suspension that covered the
// queue or m's application. An outage can postpone it further; see Boundary.GraceFor.
func (s *Settings) BounceTime(m *Message, queue mail.QueueKey) mail.Time {
	at := max(m.Accepted.Add(s.Params.MessageExpirationTimeout), m.GraceUntil)
	for _, resumed := range s.Boundary.ResumedQueues {
		isApplication := m.Trace.Application != "" && resumed.Queue == mail.QueueApplication.Key(m.Trace.Application)
		if (isApplication || resumed.Queue.Covers(queue)) && m.Accepted <= resumed.At {
			at = max(at, resumed.At.Add(GracePeriod))
		}
	}
	return at
}

// ClockStep records a jump in log time to match member clocks that were far
// ahead. The clocks may be wrong, so log time keeps running from its old value
// for a waiting period, and then jumps from From to To.
type ClockStep struct {
	Noticed     mail.Time `cbor:"1,keyasint"` // start of the waiting period, in the old log time
	From        mail.Time `cbor:"2,keyasint"`
	To          mail.Time `cbor:"3,keyasint"`
	PausedUntil mail.Time `cbor:"4,keyasint"` // no mail, requests, events or tracking records expire before this
}

// PausesExpiry reports whether expiry is still paused because of the step.
func (s ClockStep) PausesExpiry(now mail.Time) bool { return now < s.PausedUntil }

// Rewind converts a wall clock time to the log time at that moment. Mail
// delivered during the waiting period is stamped with the old time, so a
// resubmission that starts between From and To would otherwise skip it.
//
// For example, if log time jumped ten days at 13:00 on January 1 after waiting
// since 12:00, then 12:30 on January 11 becomes 12:30 on January 1. An earlier
// time within the jump, such as January 5, becomes Noticed. Times outside the
// jump are unchanged.
func (s ClockStep) Rewind(at mail.Time) mail.Time {
	if at <= s.From || at >= s.To {
		return at
	}
	return max(at-(s.To-s.From), s.Noticed)
}
