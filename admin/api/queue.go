package api

import (
	"time"

	"mailraft/internal/mail"
)

// Queue summarizes the mail queued for one destination, such as a mailbox
// database or next hop, and shows whether an administrator has suspended
// delivery to it.
type Queue struct {
	QueueGroup
	Suspended   bool      `json:"suspended,omitempty"`
	SuspendedBy string    `json:"suspended_by,omitempty"`
	SuspendedAt mail.Time `json:"suspended_at,omitzero"`
	Reason      string    `json:"reason,omitempty"`

	// If the mail is waiting for a switchover (a planned switch to another copy
	// of its database), the deadline for that switchover.
	Switchover mail.Time `json:"switchover,omitzero"`
}

// QueueGroup summarizes the queued messages that share a property, such as
// their destination or sender.
type QueueGroup struct {
	Name       string `json:"name"`
	Messages   int    `json:"messages"`
	Recipients int    `json:"recipients"` // pending recipients
	Bytes      int64  `json:"bytes"`
	Deferred   int    `json:"deferred"` // pending recipients that have been attempted at least once
	// when the oldest message was accepted
	Oldest mail.Time `json:"oldest,omitzero"`
	// earliest time at which a pending recipient is due
	NextAttempt mail.Time `json:"next_attempt,omitzero"` // omitted if all its mail is suspended
	// last reply for one of the pending recipients, which may not be the most
	// recent in the group
	LastError string `json:"last_error,omitempty"`
	// histogram of pending recipients by message age: up to 5m, 15m, 1h, 4h,
	// 12h, 1d, 2d, and older
	Ages []int `json:"ages"`
}

// QueueAges holds the upper bounds of the buckets in [QueueGroup.Ages]. There
// is one more bucket for anything older.
var QueueAges = []time.Duration{
	5 * time.Minute, 15 * time.Minute, time.Hour, 4 * time.Hour, 12 * time.Hour, 24 * time.Hour, 48 * time.Hour,
}

// QueueRequest is the body of POST /v1/queues/{op}, which suspends, resumes or
// retries queues. Each queue is identified by a key: "db/NAME" for new mail to
// a database, "resubmit/NAME" for mail being resubmitted to it, or
// "relay/NEXTHOP" for mail relayed to another server. A bare database name is
// short for "db/NAME", and a bare next hop for "relay/NEXTHOP". Suspending
// "db/NAME" also stops resubmissions to that database.
type QueueRequest struct {
	ChangeRequest
	Keys []mail.QueueKey `json:"keys,omitempty"`
	// Apply to every queue. Cannot be combined with keys.
	All bool `json:"all,omitempty"`
}

// AllQueues is the queue name listed when all queues are suspended.
const AllQueues = "(all)"

// NoGroup names the group of messages that lack the property, such as an application.
const NoGroup = "(none)"

// Grouping is a property that a queue summary can group messages by.
type Grouping string

// Groupings for a queue summary. ByDatabase and ByDomain use the recipient's
// database and domain, and ByDestination its queue, which may also be a next
// hop. ByMember uses the member that delivers the message, BySender the
// envelope sender, and ByUser and ByApplication the client that submitted it.
const (
	ByApplication Grouping = "application"
	ByDatabase    Grouping = "database"
	ByDestination Grouping = "destination"
	ByDomain      Grouping = "domain"
	ByError       Grouping = "error"
	ByMember      Grouping = "member"
	BySender      Grouping = "sender"
	ByState       Grouping = "state"
	ByUser        Grouping = "user"
)

// Groupings returns all valid groupings.
func Groupings() []Grouping {
	return []Grouping{ByApplication, ByDatabase, ByDestination, ByDomain, ByError, ByMember, BySender, ByState, ByUser}
}
