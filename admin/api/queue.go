package api

import (
	"time"

	"mailraft/internal/mail"
)

// Queue sums up the mail that waits for one destination, such as a mailbox database or a next hop, and tells
// whether an administrator has suspended its delivery.
type Queue struct {
	QueueGroup
	Suspended   bool      `json:"suspended,omitempty"`
	SuspendedBy string    `json:"suspended_by,omitempty"`
	SuspendedAt mail.Time `json:"suspended_at,omitzero"`
	Reason      string    `json:"reason,omitempty"`

	// the mail waits for a planned activation of its database, until this time at the latest
	Switchover mail.Time `json:"switchover,omitzero"`
}

// QueueGroup counts the unfinished messages with a common property, such as the destination or the sender.
type QueueGroup struct {
	Name        string    `json:"name"`
	Messages    int       `json:"messages"`
	Recipients  int       `json:"recipients"` // pending recipients
	Bytes       int64     `json:"bytes"`
	Deferred    int       `json:"deferred"` // pending recipients that were tried at least once
	Oldest      mail.Time `json:"oldest,omitzero"`
	NextAttempt mail.Time `json:"next_attempt,omitzero"`
	LastError   string    `json:"last_error,omitempty"`
	// pending recipients by the age of their message: up to 5m, 15m, 1h, 4h, 12h, 1d, 2d, and older
	Ages []int `json:"ages"`
}

// QueueAges are the upper limits of the classes in QueueGroup.Ages. The last class has no limit.
var QueueAges = []time.Duration{
	5 * time.Minute, 15 * time.Minute, time.Hour, 4 * time.Hour, 12 * time.Hour, 24 * time.Hour, 48 * time.Hour,
}

// QueueOrder is the body of POST /v1/queues/{op}. A key is "db/NAME", "resubmit/NAME" or
// "relay/NEXTHOP". The name of a database stands for "db/NAME", and a next hop for
// "relay/NEXTHOP". Suspending "db/NAME" also stops resubmissions to that database.
type QueueOrder struct {
	Order
	Keys []mail.QueueKey `json:"keys,omitempty"`
	All  bool            `json:"all,omitempty"`
}

// AllQueues is the name under which a suspension of all queues is listed.
const AllQueues = "(all)"

// Grouping is a property by which a summary of the queue groups messages.
type Grouping string

// The groupings.
const (
	ByDatabase    Grouping = "database"
	ByDestination Grouping = "destination"
	ByDomain      Grouping = "domain"
	ByError       Grouping = "error"
	ByMember      Grouping = "member"
	BySender      Grouping = "sender"
	ByState       Grouping = "state"
	ByUser        Grouping = "user"
)

// Groupings returns all groupings.
func Groupings() []Grouping {
	return []Grouping{ByDatabase, ByDestination, ByDomain, ByError, ByMember, BySender, ByState, ByUser}
}
