package reply

import "mailraft/internal/mail"

// This file defines the SMTP replies for which a mail filter (milter) is the cause.
// When states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies caused by mail filters (milters).
var (
	Discarded = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Message,
		Text: "Ok: accepted as %s",
		When: "a filter discards the message or has removed all recipients. The message is not stored, and the log contains the id",
	})
	FilterReject = define(Entry{
		Code: 550, Enhanced: "5.7.1", At: Message,
		Text: "Rejected by a mail filter",
		When: "a filter rejects the message; also to MAIL and RCPT. The filter's own reply replaces this one",
	})
	FilterTempfail = define(Entry{
		Code: 451, Enhanced: "4.7.1", At: Message,
		Text: "A mail filter asks to try again later",
		When: "a filter rejects the message for now; also to MAIL and RCPT",
	})
	FilterLacksName = define(Entry{
		Code: 451, Enhanced: "4.7.1", At: Message,
		Text: "Cannot look up your host name now, and a mail filter says: %s",
		When: "a filter rejects the message while the resolver gives no answer about the client; also to MAIL and RCPT",
	})
	FilterShutdown = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Message,
		Text: "A mail filter ends the session",
		When: "a filter requests the end of the session",
	})
	FilterUnavailable = define(Entry{
		Code: 451, Enhanced: "4.7.1", At: Message,
		Text: "A mail filter of this server does not answer, try again later",
		When: "a filter with `when-away` tempfail fails or does not answer in time; also to MAIL, RCPT and DATA",
	})
	FilterUnavailableAgain = define(Entry{
		Code: 421, Enhanced: "4.7.1", At: Message,
		Text: "A mail filter of this server is unavailable, try another server",
		When: "a filter with `when-away` tempfail has failed for the second time in a session, or for more than ten seconds",
	})
	FilterBusy = define(Entry{
		Code: 421, Enhanced: "4.7.1", At: Message, Limit: "connections-max",
		Text: "The mail filters of this server are busy, try another server",
		When: "`connections-max` connections to a filter are in use, whatever `when-away` is. A client that sends nothing for ten seconds within a message loses its connection if another client needs it",
	})
	FilterChangesInvalid = define(Entry{
		Code: 451, Enhanced: "4.3.0", At: Message,
		Text: "cannot apply the changes of the mail filter %s",
		When: "the changes are invalid or too large, whatever `when-away` is. The log has the reason",
	})
	FilterHeader = define(Entry{
		Code: 552, Enhanced: "5.3.4", At: Message,
		Text: "Header is too large for the mail filters",
		When: "the listener has filters, and the header has more than 256 KiB. Only the first 60 KiB of a field count",
	})
)

// FromFilter returns a reply that a filter has chosen.
func FromFilter(code int, enhanced, text string) *mail.Reply {
	return &mail.Reply{Code: code, Enhanced: enhanced, Text: text}
}
