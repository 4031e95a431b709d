// Package admin implements the HTTP API for inspecting and managing a mailraft
// cluster (called a boundary in the code). The command-line tool and the web
// console are both clients of this API, and any member can serve it.
//
// The main type is [Server]. It doesn't use Raft or the data directory
// directly. Instead, the member supplies a [Config] with implementations of
// [State], [Proposer] and the other interfaces in this file, which lets tests
// substitute package admintest. Start with routes.go, which lists every
// endpoint.
//
// # Handling a request
//
// Each request is a call (call.go), which embeds the Server. c.view is a
// snapshot of this member's replicated state, and c.now is the time of the last
// log entry in it. The kind of route (route.go) determines what a handler
// starts with:
//
//   - showRoute and listRoute open a view, which may lag behind the leader. The
//     response includes the log index that it reflects.
//   - changeRoute catches up with the leader, opens a view, and passes the
//     handler a plan to fill in. It then commits the plan.
//   - actionRoute and jsonRoute leave it to the handler to open a view.
//     actionRoute and changeRoute also set c.req, which says who is asking,
//     why, and whether it's a dry run.
//
// Opening a view closes the previous one, as do proposing a command and
// returning from the handler. Handlers only close it themselves before they
// block.
//
// # Planning a change
//
// A plan (change.go) embeds the call and a [planning.Plan], and p.op is the
// {op} segment of the request path. An item whose action is ops.Skip or
// ops.None changes nothing: AddItemAndStep omits its step, and a plan with only
// such items commits nothing. Planning doesn't affect the view, and a dry run
// only simulates the steps.
//
// Risky changes are rejected unless the administrator overrides the check:
//
//   - req.Confirm (--confirm) accepts a loss of mail by naming the affected
//     object. A dry run counts as confirmed.
//   - req.Force (--force) allows a harmful directory change, or an activation
//     whose final sync fails.
//   - req.Now (--now) skips waiting for members to drain or get ready, along
//     with some of the safety checks. It's a flag, not a time.
//
// Package admin/directory plans changes to the directory, databases and
// parameters. See docs/reference/glossary.md for the terms.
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

// State provides access to this member's copy of the replicated state, which
// may lag behind the leader's.
type State interface {
	// View returns a snapshot of the state. The caller must close it.
	View() *tables.View
	// Changed returns a channel that is closed when the next log entry is applied.
	Changed() <-chan struct{}
	// Coverage returns running totals of the number and size of deliveries in
	// the Safety Net, by database and hour.
	Coverage() *coverage.Sums
}

// ErrNoQuorum is wrapped by the error that a Proposer returns when a command
// isn't committed in time. The command may still be committed later.
var ErrNoQuorum = errors.New("no quorum")

// Proposer appends commands to the Raft log. It works on any member, not just
// the leader.
type Proposer interface {
	// Propose commits a command and returns its result once it has been
	// applied. A rejection by the state machine is reported in Result.Rejected
	// rather than as an error. Without a quorum, Propose fails with ErrNoQuorum
	// once the time set by the commit-timeout parameter has passed.
	Propose(ctx context.Context, kind command.Kind, body any) (command.Result, error)
	// Try returns the results that the encoded commands would have if they were
	// applied now. It doesn't change the state.
	Try(entries [][]byte) []command.Result
}

// Contents provides access to message content.
type Contents interface {
	// Open opens a message's content, fetching it from another member if it
	// isn't stored locally.
	Open(ctx context.Context, id mail.ContentID) (io.ReadSeekCloser, error)
	// MissingContent returns the messages that would be lost if the given member were
	// removed, because no other member has their content.
	MissingContent(ctx context.Context, removed mail.MemberID) ([]api.MissingContent, error)
}

// Repair restores missing content that was salvaged from an old data directory.
type Repair interface {
	// ListMissing returns the content that this member is missing, keyed by queue ID.
	ListMissing() map[mail.ID]mail.ContentID
	// Supply stores the content of message id on this member. It fails if the
	// content doesn't match the message that was accepted.
	Supply(id mail.ID, content io.Reader) error
}

// Boundary provides cluster operations that involve more than proposing a
// command. Without a quorum, they fail within commit-timeout.
type Boundary interface {
	// NewToken creates a join token. Only its hash is stored, so the token
	// can't be retrieved later. The caller must have filled in the defaults for
	// req's Role, MaxUses and TTL.
	NewToken(ctx context.Context, req api.TokenRequest) (string, error)
	// TransferLeader transfers leadership to the given member and returns the
	// new leader. If to is 0, it picks a member.
	TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error)
	// StateHash returns a hash of each member's state, taken at the same log index.
	StateHash(ctx context.Context) ([]api.MemberHash, error)
}

// CA is the cluster's certificate authority.
type CA interface {
	// NewCA generates a new CA and returns the command that starts rotating to it.
	NewCA() (command.CAChange, error)
	// CAExpiry returns the pin (public key hash) and expiry time of a
	// DER-encoded CA certificate.
	CAExpiry(der []byte) (pin string, expires mail.Time)
}

// Backup creates backups of the cluster.
type Backup interface {
	// Save writes a backup of this member's state and the cluster's mail to w.
	// If the cluster has multiple shards, the backup excludes the Safety Net.
	Save(ctx context.Context, w io.Writer) error
}
