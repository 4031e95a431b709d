// Package admin serves the HTTP API, with which people and programs see and change a boundary. The command line and the
// console are its clients.
//
// Any member can answer. It answers a request for information from the state that it has applied, and
// names the log index of that state. For a change, it makes a plan from the current state, and sends the
// commands to the leader. The package itself touches neither Raft nor disks, so that it can be tested without
// them. The member passes it the interfaces below. routes.go lists all requests.
package admin

import (
	"context"
	"errors"
	"io"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// State is the replicated state as this member has applied it.
type State interface {
	View() *tables.View
	// Changed returns a channel that is closed when the next log entry is applied.
	Changed() <-chan struct{}
	// Coverage returns running totals of the delivered mail that the Safety Net keeps: the number and size by database and hour.
	Coverage() *coverage.Sums
}

// ErrNoQuorum is wrapped by errors of a Proposer if a command was not committed in time. It may be
// committed later.
var ErrNoQuorum = errors.New("no quorum")

// Proposer adds commands to the log. It works on all members.
type Proposer interface {
	// Propose returns the result of a command when it is applied. Without a quorum it fails with
	// ErrNoQuorum after commit-timeout.
	Propose(ctx context.Context, kind command.Kind, body any) (command.Answer, error)
	// Try returns the results that commands would have now, without changing anything.
	Try(entries [][]byte) []command.Answer
}

// Contents gives access to the content of messages.
type Contents interface {
	// Open opens content. If this member lacks the content, Open reads it from another member.
	Open(ctx context.Context, id mail.ContentID) (io.ReadSeekCloser, error)
	// Unstored returns the messages whose content would be lost with a member, because no other
	// member has it.
	Unstored(ctx context.Context, removed mail.MemberID) ([]api.Unstored, error)
}

// Repair takes content from a data directory that is out of use.
type Repair interface {
	// ListAbsent returns, by queue ID, each content that this member lacks.
	ListAbsent() map[mail.ID]mail.ContentID
	// Supply stores the content of a message on this member.
	Supply(id mail.ID, content io.Reader) error
}

// Boundary has operations that need more than one command. Without a quorum they fail after
// commit-timeout at the latest.
type Boundary interface {
	// NewToken returns a token, which is not stored. All fields of the order are set except Replace.
	NewToken(ctx context.Context, order api.TokenOrder) (string, error)
	// TransferLeader makes a member the leader. If to is 0, it chooses one.
	TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error)
	// StateHash returns the hash of each member's state at the same log index.
	StateHash(ctx context.Context) ([]api.MemberHash, error)
}

// CA issues the certificates of the boundary.
type CA interface {
	// NewCA creates another CA, and returns the command that starts the rotation to it.
	NewCA() (command.CAChange, error)
	// CAEnd returns the pin (the fingerprint) of a CA certificate, and when the certificate expires.
	CAEnd(der []byte) (pin string, end mail.Time)
}

// Backup writes a backup of the boundary.
type Backup interface {
	Save(ctx context.Context, w io.Writer) error
}
