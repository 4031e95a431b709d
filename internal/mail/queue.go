package mail

import "strings"

// QueueKey names a queue, such as "db/DB1" or "relay/smtp://mx.example.org". Recipients wait in a separate
// queue for each destination: a mailbox database, or a next hop, which is a server of another mail system.
// The key is stored in the replicated state, and administrators use it in commands.
type QueueKey string

// The queues that lead to no server.
const (
	// FailQueue has the recipients that are being returned to the sender: addresses that did not
	// resolve, and recipients that an operator has bounced.
	FailQueue QueueKey = "fail"

	// UnroutedQueue has the recipients that have no destination in the directory any more. They wait
	// until the directory has a destination again, or until the message expires.
	UnroutedQueue QueueKey = "unrouted"

	// NoticeQueue has the messages whose senders must be sent a DSN about a success or a delay.
	NoticeQueue QueueKey = "notice"
)

// EveryQueue stands for all queues when an administrator suspends delivery.
const EveryQueue QueueKey = ""

// QueueKind is the part of a QueueKey before the slash.
type QueueKind string

// The kinds of queues that lead to a server.
const (
	QueueDatabase QueueKind = "db"       // new mail for a mailbox database
	QueueResubmit QueueKind = "resubmit" // mail that is sent again, because a mailbox database may have lost it
	QueueRelay    QueueKind = "relay"    // mail for a next hop
)

// Key returns the key of the queue of this kind for a database or a next hop.
func (k QueueKind) Key(name string) QueueKey { return QueueKey(string(k) + "/" + name) }

// DatabaseQueues returns both queues of a mailbox database.
func DatabaseQueues(database string) []QueueKey {
	return []QueueKey{QueueDatabase.Key(database), QueueResubmit.Key(database)}
}

// Kind returns the kind of the queue, or "" if the queue leads to no server.
func (k QueueKey) Kind() QueueKind {
	kind, _, ok := strings.Cut(string(k), "/")
	if !ok {
		return ""
	}
	return QueueKind(kind)
}

// Name returns the database or the next hop of the queue, or "" if the queue leads to no server.
func (k QueueKey) Name() string {
	_, name, _ := strings.Cut(string(k), "/")
	return name
}

// Database returns the database of the queue, or "" if the queue does not lead to a database.
func (k QueueKey) Database() string {
	if k.Kind() != QueueDatabase && k.Kind() != QueueResubmit {
		return ""
	}
	return k.Name()
}

// NextHop returns the next hop of the queue, or "" if the queue does not lead to a next hop.
func (k QueueKey) NextHop() string {
	if k.Kind() != QueueRelay {
		return ""
	}
	return k.Name()
}

// Covers reports whether a suspension of k stops the delivery from a queue. Suspending the new mail
// of a database also suspends its resubmitted mail.
func (k QueueKey) Covers(queue QueueKey) bool {
	if k.Kind() == QueueDatabase {
		return k.Name() == queue.Database()
	}
	return k == EveryQueue || k == queue
}

// RecipientsPerEntry limits the work of one log entry, because new mail waits while an entry is applied. An entry takes
// no further message if its messages have this many recipients, whether it changes these recipients or not.
const RecipientsPerEntry = 2000
