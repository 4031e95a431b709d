package tables

import (
	"time"

	"mailraft/internal/mail"
)

// GracePeriod is how long overdue mail is retried after an outage or suspension
// before it bounces.
const GracePeriod = time.Hour

// QueueGrace records when a suspended queue was resumed.
type QueueGrace struct {
	Queue mail.QueueKey `cbor:"1,keyasint"`
	At    mail.Time     `cbor:"2,keyasint"`
}

// BounceTime returns the time from which a temporary failure in the given queue
// will bounce m. An outage can postpone this further; see Boundary.GraceFor.
func (s *Settings) BounceTime(m *Message, queue mail.QueueKey) mail.Time {
	at := max(m.Accepted.Add(s.Params.MessageExpirationTimeout), m.GraceUntil)
	for _, resumed := range s.Boundary.Resumed {
		if resumed.Queue.Covers(queue) && m.Accepted <= resumed.At {
			at = max(at, resumed.At.Add(GracePeriod))
		}
	}
	return at
}

// ClockStep records a jump in log time to match member clocks that were more
// than a day ahead at startup. Log time only follows such clocks after a
// waiting period.
type ClockStep struct {
	Noticed     mail.Time `cbor:"1,keyasint"` // start of the waiting period, in the old log time
	From        mail.Time `cbor:"2,keyasint"`
	To          mail.Time `cbor:"3,keyasint"`
	PausedUntil mail.Time `cbor:"4,keyasint"` // no mail, requests, events or tracking records expire before this
}

// Pauses reports whether expiry is still paused because of the step.
func (s ClockStep) Pauses(now mail.Time) bool { return now < s.PausedUntil }

// Rewind converts a wall clock time to the log time at that moment. Mail
// delivered during the waiting period is stamped with the old time, so a
// resubmission that starts between From and To would otherwise skip it.
func (s ClockStep) Rewind(at mail.Time) mail.Time {
	if at <= s.From || at >= s.To {
		return at
	}
	return max(at-(s.To-s.From), s.Noticed)
}
