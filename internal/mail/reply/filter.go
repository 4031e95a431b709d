package reply

import "mailraft/internal/mail"

// This file defines the SMTP replies for which a mail filter (milter) is the cause.

// Replies caused by mail filters (milters).
var (

	// Discarded is sent when a filter discards the message or has removed all recipients. The message is not stored, and the log
	// contains the id.
	Discarded = define(Message, 250, "2.0.0", "Ok: accepted as %s")

	// FilterReject is sent when a filter rejects the message; also to MAIL and RCPT. The filter's own reply replaces this one.
	FilterReject = define(Message, 550, "5.7.1", "Rejected by a mail filter")

	// FilterTempfail is sent when a filter rejects the message for now; also to MAIL and RCPT.
	FilterTempfail = define(Message, 451, "4.7.1", "A mail filter asks to try again later")

	// FilterLacksName is sent when a filter rejects the message while the resolver gives no answer about the client; also to MAIL
	// and RCPT.
	FilterLacksName = define(Message, 451, "4.7.1", "Cannot look up your host name now, and a mail filter says: %s")

	// FilterShutdown is sent when a filter requests the end of the session.
	FilterShutdown = define(Message, 421, "4.7.0", "A mail filter ends the session")

	// FilterUnavailable is sent when a filter with `when-away` tempfail fails or does not answer in time; also to MAIL, RCPT and
	// DATA.
	FilterUnavailable = define(Message, 451, "4.7.1", "A mail filter of this server does not answer, try again later")

	// FilterUnavailableAgain is sent when a filter with `when-away` tempfail has failed for the second time in a session, or for
	// more than ten seconds.
	FilterUnavailableAgain = define(Message, 421, "4.7.1", "A mail filter of this server is unavailable, try another server")

	// FilterBusy is sent when `connections-max` connections to a filter are in use, whatever `when-away` is. A client that sends
	// nothing for ten seconds within a message loses its connection if another client needs it.
	FilterBusy = define(Message, 421, "4.7.1", "The mail filters of this server are busy, try another server").
			enforcing("connections-max")

	// FilterChangesInvalid is sent when the changes are invalid or too large, whatever `when-away` is. The log has the reason.
	FilterChangesInvalid = define(Message, 451, "4.3.0", "cannot apply the changes of the mail filter %s")

	// FilterHeader is sent when the listener has filters, and the header has more than 256 KiB. Only the first 60 KiB of a field
	// count.
	FilterHeader = define(Message, 552, "5.3.4", "Header is too large for the mail filters")
)

// FromFilter returns a reply that a filter has chosen.
func FromFilter(code int, enhanced, text string) *mail.Reply {
	return &mail.Reply{Code: code, Enhanced: enhanced, Text: text}
}
