package deliver

import (
	"context"
	"errors"
	"io"

	"mailraft/internal/mail"
)

// These interfaces are everything that this package needs from the rest of the
// member. They keep Raft and the stores out of the delivery code, and spell out
// the guarantees it relies on.

// Queue provides the jobs that this member is responsible for delivering. They
// come from many delivery queues, each for a mailbox database or another mail
// system (see Destination.Key).
type Queue interface {
	// Due returns the jobs that are due at now, in a fair order, subject to
	// limits. It skips suspended queues. next is when to call Due again if
	// nothing changes; zero or a time far in the future means there's no need
	// to. Due is only called from one goroutine.
	Due(now mail.Time, limits Limits) (jobs []Job, next mail.Time, err error)
	// Started records that a job from the last call to Due has started, and so has
	// used its application's turn. It's called from the same goroutine as Due.
	Started(j *Job)
	// Changed returns a channel that's closed the next time the queue changes.
	Changed() <-chan struct{}
	// IsCurrent reports whether the destination is still where its queue's mail
	// should go. A failover changes that, and the Deliverer then cancels its
	// deliveries to the old destination.
	IsCurrent(Destination) bool
	// IsStillDue reports whether j, which came from Due, may still be delivered
	// to all of j.Recipients. It may not if an operator has since removed,
	// bounced or redirected one of them, or if the message or its destination
	// has been suspended or paused. It's called concurrently, before every
	// transaction and final step.
	IsStillDue(j *Job, now mail.Time) bool
}

// Limits tells Queue.Due which jobs the Deliverer can start now. The callbacks
// are cheap to call.
type Limits struct {
	Jobs     int                             // maximum number of jobs in total
	Capacity func(Destination) int           // returns how many jobs a destination can take, or Parked
	Skip     func(mail.ID, Destination) bool // reports whether to leave a job out

	// Recheck is set if Parked destinations may have capacity again.
	Recheck bool
	// Mailboxes holds the number of running deliveries per Recipient.Mailbox
	// in our databases. Due adds the jobs it returns to these counts, and
	// omits recipients whose mailbox has reached MaxMailboxConcurrency.
	Mailboxes map[string]int
}

// Parked is returned by Limits.Capacity for a destination that can't take any
// jobs. Unlike a capacity of 0, it tells Due to stop asking about the
// destination until Limits.Recheck is set. There may be thousands of dead
// domains, and checking each of them in every query would slow down all other
// mail.
const Parked = -1

// MaxMailboxConcurrency is the maximum number of concurrent deliveries to one
// mailbox. It keeps a slow mailbox from using up all of a server's connections.
const MaxMailboxConcurrency = 4

// Source provides access to stored message content. Corrupt content must always
// result in an error from Open or Read.
type Source interface {
	Open(id mail.ContentID) (io.ReadSeekCloser, error)
}

// ErrCorrupt is returned by a Source if the stored content is corrupt and no
// other member has an intact copy.
var ErrCorrupt = errors.New("stored content is corrupt")

// Reporter commits delivery outcomes to the replicated state.
//
// Report must not return nil until Queue.Due on this member reflects the
// outcomes. It must be idempotent. One call may include several reports for
// different recipients of the same message.
type Reporter interface {
	Report(ctx context.Context, reports []mail.AttemptResult) error
}

// Uploader stores a DSN's content on enough members to be durable. Upload
// returns the content's descriptor and the members that hold it.
type Uploader interface {
	Upload(ctx context.Context, r io.Reader) (mail.Content, []mail.MemberID, error)
}

// Lease is this member's permission to deliver mail. It's only valid for a
// limited time, so a partitioned member stops delivering before the others take
// over its messages.
type Lease interface {
	Valid() bool
	// RunID returns a number that identifies the current unbroken period of
	// validity, and so changes after every lapse. It returns 0 (noLease) while
	// the lease is invalid.
	RunID() uint64
}

const noLease = 0
