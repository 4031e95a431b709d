package mail

import "strings"

// QueueKey names a delivery queue, such as "db/DB1" or
// "relay/smtp://mx.example.org". Recipients are queued separately for each
// destination, which is either a mailbox database or a next hop (a server in
// another mail system). Keys are stored in the replicated state and used in
// admin commands.
type QueueKey string

// Special queues that aren't associated with a server.
const (
	// FailQueue holds recipients that are waiting to be bounced, because their
	// address didn't resolve or an administrator bounced them.
	FailQueue QueueKey = "fail"

	// UnroutedQueue holds recipients that no longer have a destination in the
	// directory. They remain there until they have one again or the message
	// expires.
	UnroutedQueue QueueKey = "unrouted"

	// DSNQueue holds messages whose sender is owed a DSN that reports a success
	// or a delay.
	DSNQueue QueueKey = "notice"
)

// EveryQueue is a wildcard that an administrator uses to suspend all queues.
const EveryQueue QueueKey = ""

// QueueKind is the part of a QueueKey before the slash.
type QueueKind string

// Kinds of queue that deliver to a server.
const (
	QueueDatabase QueueKind = "db"       // new mail for a mailbox database
	QueueResubmit QueueKind = "resubmit" // mail being delivered again because a failover may have lost it
	QueueRelay    QueueKind = "relay"    // mail for a next hop
)

// QueueApplication isn't a destination. Suspending its key holds an application's
// mail in every queue.
const QueueApplication QueueKind = "application"

// Key returns the key for a queue of kind k, where name is a database or next hop.
func (k QueueKind) Key(name string) QueueKey { return QueueKey(string(k) + "/" + name) }

// DatabaseQueues returns a mailbox database's queues for new and resubmitted mail.
func DatabaseQueues(database string) []QueueKey {
	return []QueueKey{QueueDatabase.Key(database), QueueResubmit.Key(database)}
}

// Kind returns the queue's kind, or "" for a special queue such as FailQueue.
func (k QueueKey) Kind() QueueKind {
	kind, _, ok := strings.Cut(string(k), "/")
	if !ok {
		return ""
	}
	return QueueKind(kind)
}

// Name returns the queue's database or next hop, or "" for a special queue such
// as FailQueue.
func (k QueueKey) Name() string {
	_, name, _ := strings.Cut(string(k), "/")
	return name
}

// Database returns the database that the queue delivers to, or "" if it isn't a
// database or resubmit queue.
func (k QueueKey) Database() string {
	if k.Kind() != QueueDatabase && k.Kind() != QueueResubmit {
		return ""
	}
	return k.Name()
}

// Covers reports whether suspending k also suspends queue. Suspending a
// database's queue for new mail suspends its resubmit queue too.
func (k QueueKey) Covers(queue QueueKey) bool {
	if k.Kind() == QueueDatabase {
		return k.Name() == queue.Database()
	}
	return k == EveryQueue || k == queue
}

// RecipientsPerEntry bounds the work done by a single Raft log entry that
// updates a batch of messages, since new mail has to wait while an entry is
// applied. No more messages are added to the batch once they have this many
// recipients in total. Unchanged recipients count too, because updating a
// message rewrites its whole recipient list.
const RecipientsPerEntry = 2000
