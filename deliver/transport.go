package deliver

import (
	"context"
	"fmt"
	"io"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Transport delivers messages to one kind of destination, such as LMTP servers
// or Maildirs. A transport only reports what happened. The Deliverer decides
// whether to retry or bounce.
//
// Deliver must return one result for each of a.Recipients, in the same order,
// and must return promptly once ctx is done. It's called concurrently.
type Transport interface {
	Deliver(ctx context.Context, a *Attempt) []RecipientResult
}

// Attempt is a job as passed to a Transport.
type Attempt struct {
	Job
	// Open returns a new reader for the content, with the job's header edits
	// (Job.Overlay) applied. Its length is Overlay.Size(Content.Size).
	Open func() (io.ReadSeekCloser, error)
	// BeginFinalStep checks that this member is still allowed to deliver the message.
	// The transport must call it immediately before the irreversible step:
	// sending the final dot, or linking the file into a Maildir's new/
	// directory. If it returns an error, the transport must skip that step and
	// return an empty RecipientResult ("not attempted") for each affected
	// recipient.
	BeginFinalStep func() error
	// IsLastAttempt is set if the message will expire should this attempt fail.
	// The transport must then contact the destination even if it's known to be
	// down.
	IsLastAttempt bool
	// IsTest is set for test messages, whose replies must be passed on
	// unchanged. For other mail, package callout may turn a rejection into a
	// deferral, in case the server's user database is down.
	IsTest bool
	// ToFallback is set if Destination.Addr is the fallback for the queue's smart
	// host. Its rejections aren't final, so they needn't be checked.
	ToFallback bool
}

// RecipientResult is the result of an attempt for one recipient. Reply
// determines whether the recipient is delivered, deferred or failed. The other
// fields carry information that a reply code can't. Remote is empty if we
// didn't reach a server. InternalError covers failures such as a panic or
// content that no member has intact, and counts as a fault. Unreadable alone
// doesn't, so it can't get the message suspended.
type RecipientResult struct {
	Reply            mail.Reply // zero if the recipient wasn't attempted
	Remote           string     // the server (with its address) or Maildir that replied
	TLS              string     // description of the connection's security; see mail.Outcome
	Encrypted        bool       // the connection used TLS
	Duplicate        bool       // delivered, but the mailbox already had the message
	ConfirmedMissing bool       // the transport searched the mailbox first, to avoid a duplicate, and the message wasn't there
	NotifiesSender   bool       // delivered, and the server will send the success DSN
	Uncertain        bool       // the whole message was sent without a clear reply; may be delivered
	InternalError    bool       // the failure was ours, not the server's or the network's
	Postponed        bool       // deferred by us without sending it, so the server isn't at fault
	Unreadable       bool       // we couldn't read the content; this attempt can't expire the message
	RejectionDoubt   mail.Doubt // why a rejection was turned into a deferral; see package callout

	// Rejection is the 5xx reply as the job's own next hop sent it, even if Reply
	// only defers the mail. It's zero for mailbox databases and MX domains.
	Rejection mail.Reply
	// RejectsMessage is set if the server refused the sender or the content,
	// rather than replying for this recipient alone.
	RejectsMessage bool
	AfterContent   bool // the server had seen some or all of the content
	held           bool // see holdRejected
	viaFallback    bool // see mail.Outcome.ViaFallback

	// Down is set if the failure affects the whole destination: the connection,
	// greeting or login failed, or a mailbox server can't take any mail.
	Down bool
	// LoginRejected is set along with Down if the server refused our credential
	// or we can't use it, which won't change by itself.
	LoginRejected bool
	// Throttled is set if a smart host replied 421 in a session's first
	// transaction, so that a retry would only cost another login.
	Throttled bool
	// Busy is set if a connection limit was hit. If Down is also set, the limit
	// was the server's, and it turned our connection away. Otherwise the limit
	// was our own, and the server wasn't contacted.
	Busy bool
}

// DuplicateText ends the 250 reply for a message that the mailbox already had.
const DuplicateText = "the mailbox already has this message"

// Prober is implemented by transports that can check whether a destination is
// ready to accept mail, without sending any. Probe must return promptly once
// ctx is done.
type Prober interface {
	Probe(ctx context.Context, addr directory.Addr) error
}

// Probe checks addr using the transport for its scheme, and returns nil if mail
// could be delivered there now. It returns an error if that transport isn't a
// Prober.
func Probe(ctx context.Context, transports map[string]Transport, addr directory.Addr) error {
	p, ok := transports[addr.Scheme()].(Prober)
	if !ok {
		return fmt.Errorf("probe %s: not supported for this address type", addr)
	}
	return p.Probe(ctx, addr)
}
