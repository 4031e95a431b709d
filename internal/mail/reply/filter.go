package reply

import "mailraft/internal/mail"

// Replies caused by mail filters (milters). A filter's `default-action` setting
// determines what happens to mail if the filter fails.
var (
	// Discarded is sent when a filter discards the message or removes all its
	// recipients. The ID is logged, but the message isn't stored.
	Discarded = define(Message, 250, "2.0.0", "Ok: accepted as %s")

	// FilterReject is sent when a filter rejects the message without supplying its own
	// reply. Also applies to MAIL and RCPT.
	FilterReject = define(Message, 550, "5.7.1", "Rejected by a mail filter")

	// FilterTempfail is sent when a filter temporarily rejects the message. Also
	// applies to MAIL and RCPT.
	FilterTempfail = define(Message, 451, "4.7.1", "Deferred by a mail filter, try again later")

	// FilterNoHostname is sent when a filter rejects the message after the DNS
	// lookup of the client's hostname failed temporarily. Also applies to MAIL
	// and RCPT.
	FilterNoHostname = define(Message, 451, "4.7.1", "Temporary failure looking up your hostname; mail filter said: %s")

	// FilterShutdown is sent when a filter asks to close the session.
	FilterShutdown = define(Message, 421, "4.7.0", "Session closed by a mail filter")

	// FilterUnavailable is sent when a filter fails or times out and its `default-action`
	// setting is `tempfail`. Also applies to MAIL, RCPT and DATA.
	FilterUnavailable = define(Message, 451, "4.7.1", "Mail filter not responding, try again later")

	// FilterUnavailableAgain is sent when a filter with `default-action` set to `tempfail`
	// fails for the second time in a session, or has been failing for more than ten
	// seconds.
	FilterUnavailableAgain = define(Message, 421, "4.7.1", "Mail filter unavailable, try another server")

	// FilterBusy is sent when all `connections-max` connections to a filter are
	// in use for longer than `connect-timeout`, regardless of `default-action`.
	FilterBusy = define(Message, 421, "4.7.1", "Mail filters are busy, try another server").
			enforcingSetting("connections-max")

	// FilterChangesInvalid is sent when a filter's changes are invalid or too large,
	// regardless of `default-action`. See the log for details.
	FilterChangesInvalid = define(Message, 451, "4.3.0", "Cannot apply changes from mail filter %s")

	// FilterHeader is sent when the message header exceeds 256 KiB on a listener with
	// filters. Only the first 60 KiB of each field count toward the limit, plus
	// about 80 bytes per field.
	FilterHeader = define(Message, 552, "5.3.4", "Header is too large for the mail filters")
)

// FromFilter returns a custom reply supplied by a filter.
func FromFilter(code int, enhanced, text string) *mail.Reply {
	return &mail.Reply{Code: code, Enhanced: enhanced, Text: text}
}
