package link

import "errors"

// Errors of Client.Call, which sends a request to another member. They tell the caller whether that
// member may have acted on the request, and so whether a retry could repeat its effect. If the
// handler on that member has failed, Call returns its *mail.Reply or an Error instead.
var (
	// ErrUnreachable reports that there is no connection. The request was not sent.
	ErrUnreachable = errors.New("member unreachable")
	// ErrUnknownOutcome reports that the request was sent, but not answered. It may have
	// been handled, may still be in progress, or may never have arrived.
	ErrUnknownOutcome = errors.New("outcome unknown")
	// ErrTooLarge reports a request of more than 1 MiB. It was not sent.
	ErrTooLarge = errors.New("request too large")
)

// Error is the text of an error that the handler of the other member has returned.
type Error string

// Error implements error.
func (e Error) Error() string { return string(e) }
