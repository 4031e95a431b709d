package link

import "errors"

// Errors returned by [Client.Call] when there is no response. They indicate
// whether the peer may have acted on the request, and therefore whether a retry
// could repeat its effect. If the remote handler itself fails, Call returns a
// *mail.Reply or an [Error] instead.
var (
	// ErrUnreachable means that the request wasn't sent because no connection
	// was available. It's safe to retry.
	ErrUnreachable = errors.New("member unreachable")
	// ErrUnknownOutcome means that the request was sent but no response
	// arrived. The peer may have handled it, may still be handling it, or may
	// never have received it.
	ErrUnknownOutcome = errors.New("outcome unknown")
	// ErrTooLarge means that the request wasn't sent because it exceeds 1 MiB.
	ErrTooLarge = errors.New("request too large")
)

// Error is an error returned by a remote handler. Only its text is transmitted.
type Error string

// Error implements error.
func (e Error) Error() string { return string(e) }
