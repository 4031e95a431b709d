package deliver

import (
	"context"
	"errors"
	"io"

	"mailraft/internal/mail"
)

// These interfaces are all that delivery needs from the rest of a member. They keep Raft and
// the stores out of this package, and state the promises on which it relies.

// Queue is the due work of this member.
type Queue interface {
	// Due returns jobs that are due at now, oldest first, within the limits. It leaves out suspended queues. next is
	// when Due must be called again even if nothing changes; 0 or far away: never. Only one goroutine calls Due.
	Due(now mail.Time, limits Limits) (jobs []Job, next mail.Time, err error)
	// Changed returns a channel that is closed at the next change of the queue.
	Changed() <-chan struct{}
	// Current reports whether a destination is still the one of its queue.
	Current(Destination) bool
}

// Limits say which jobs the Deliverer can start now. The functions are fast.
type Limits struct {
	Jobs  int                             // this many jobs may start in all
	Room  func(Destination) int           // it returns how many jobs a destination can take, or Resting
	Taken func(mail.ID, Destination) bool // reports whether a job must be left out

	// Recheck means that destinations that were Resting may have room again.
	Recheck bool
	// Mailboxes counts the running deliveries to each of our mailboxes. Due adds its jobs, and leaves out the
	// recipients that have MailboxWidth of them.
	Mailboxes map[string]int
}

// Resting is the room of a destination that takes no job, and need not be asked again before Limits.Recheck. There may be
// thousands of dead domains, and a question about each of them in each query would slow down all other mail.
const Resting = -1

// MailboxWidth limits the deliveries to one mailbox at once, so that a slow mailbox leaves connections for the others.
const MailboxWidth = 4

// Source reads stored content. It never returns damaged bytes without an error.
type Source interface {
	Open(id mail.ContentID) (io.ReadSeekCloser, error)
}

// ErrDamaged means that stored content is damaged, and that no other member has an intact
// copy.
var ErrDamaged = errors.New("stored content is corrupt")

// Reporter makes outcomes part of the replicated state. It returns nil only after Due on this
// member takes them into account. Reporting an outcome twice does no harm. A call may contain
// several reports about different recipients of one message.
type Reporter interface {
	Report(ctx context.Context, reports []mail.AttemptResult) error
}

// Uploader stores the content of a notice on enough members, and returns these
// members.
type Uploader interface {
	Upload(ctx context.Context, r io.Reader) (mail.Content, []mail.MemberID, error)
}

// Lease is the permission of this member to deliver mail. It is valid for a limited time, so
// that a member that is cut off stops delivering before other members take over its messages.
type Lease interface {
	Valid() bool
	// Run returns a number that changes whenever the lease was interrupted. It is noLease
	// while the lease is not valid.
	Run() uint64
}

const noLease = 0
