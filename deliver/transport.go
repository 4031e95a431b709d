package deliver

import (
	"context"
	"fmt"
	"io"
	"strings"

	"mailraft/internal/mail"
)

// Transport hands messages over to a kind of destination, such as LMTP servers or Maildirs. It
// keeps protocols out of this package: a transport only tells what has happened, and the
// Deliverer decides about retries and notices. Deliver returns one answer for each recipient,
// in their order, and returns soon after ctx has ended.
type Transport interface {
	Deliver(ctx context.Context, a *Attempt) []RecipientResult
}

// Attempt is a job that is being delivered by a Transport.
type Attempt struct {
	Job
	// Open returns the content from its beginning, with the corrections of its header.
	// Overlay.Size returns its length.
	Open func() (io.ReadSeekCloser, error)
	// Final checks that this member may still deliver the message. It must be called
	// immediately before the step that cannot be undone: the final dot, or the link into new/
	// of a Maildir. If it returns an error, the step must not be taken, and the recipients get
	// no answer.
	Final func() error
	// Last means that the message expires if this attempt fails. So the destination must be
	// contacted, even if it is known to be down.
	Last bool
	// IsTest means that this is a test message, whose answer must be passed on as the server gave it.
	IsTest bool
}

// RecipientResult is the result of an attempt for one recipient, also called an answer. Reply decides whether
// the recipient is delivered, deferred or failed. The other fields add what a reply code cannot tell.
type RecipientResult struct {
	Reply          mail.Reply // zero: the recipient was not tried
	Remote         string     // that has replied: a server with its address, or a Maildir
	TLS            string     // protection of the connection, see mail.Outcome
	Encrypted      bool       // the connection used TLS
	Duplicate      bool       // delivered, but the mailbox already had the message
	Missing        bool       // delivered, and the mailbox was searched for the message before, without finding it
	NotifiesSender bool       // delivered, and the server notifies the sender of the success
	Uncertain      bool       // the whole message was sent, but no clear reply came, so it may have been delivered
	Fault          bool       // neither the server nor the network is the cause: handling the message failed here
	Postponed      bool       // we have deferred the recipient without sending the message, so the server has refused nothing
	Unreadable     bool       // the content could not be read, so the message must not expire
	Doubt          mail.Doubt // the server has refused the recipient, but is not believed; unrelated to Uncertain

	Down bool // the connection, the greeting or the login has failed, or a mailbox server cannot take any mail
	// Busy with Down means that the server refuses further connections for now. Without Down
	// it was not contacted, because it already has as many connections as it may have.
	Busy bool
}

// DuplicateText is the end of the reply by which package mailbox reports a duplicate, because
// LMTP has no code for it.
const DuplicateText = "the mailbox already has this message"

// Prober is a Transport that can check whether a destination would accept mail now. It sends
// none, and returns soon after ctx has ended.
type Prober interface {
	Probe(ctx context.Context, addr string) error
}

// Probe checks an address with the transport for its scheme. It returns nil if mail could be
// delivered there now.
func Probe(ctx context.Context, transports map[string]Transport, addr string) error {
	scheme, _, _ := strings.Cut(addr, ":")
	p, ok := transports[scheme].(Prober)
	if !ok {
		return fmt.Errorf("probe %s: not supported for this address type", addr)
	}
	return p.Probe(ctx, addr)
}
