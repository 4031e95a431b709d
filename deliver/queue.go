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
	// Due returns jobs that are due at now, oldest first: at most limit in all, at most
	// room(d) for each destination, and none for which taken returns true. It leaves out
	// suspended queues. next is the time of the earliest later attempt, or 0 if there is
	// none.
	//
	// room and taken are fast, so Due may call them for every destination and every due
	// message. Only one goroutine calls Due.
	Due(
		now mail.Time, room func(Destination) int, taken func(mail.ID, Destination) bool, limit int,
	) (jobs []Job, next mail.Time, err error)
	// Changed returns a channel that is closed at the next change of the queue.
	Changed() <-chan struct{}
	// Current reports whether a destination is still the one of its queue.
	Current(Destination) bool
}

// Source reads stored content. It never returns damaged bytes without an error.
type Source interface {
	Open(id mail.ContentID) (io.ReadSeekCloser, error)
}

// ErrDamaged means that stored content is damaged, and that no other member has an intact
// copy.
var ErrDamaged = errors.New("stored content is damaged")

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
