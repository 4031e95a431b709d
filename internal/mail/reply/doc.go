// Package reply defines every reply the SMTP server can send and documents when
// each is used. Each reply is an [Entry] variable. Call [Entry.Reply] to format
// one for sending.
//
// An entry is created by define, whose arguments are the [Stage] of the session
// at which the reply is sent, the reply code, the enhanced status code and a
// format string. Two modifiers can follow:
//
//   - enforcingSetting names the setting that the reply enforces, which metrics
//     use as a label.
//   - replacingGoSMTP makes the entry replace a reply that's built into
//     go-smtp, the library that parses SMTP commands for us. Its argument is
//     the start of go-smtp's text, preceded by go-smtp's code if that differs
//     from ours.
//
// Packages that respond to SMTP clients must take their replies from here, so
// that docs/reference/smtp-replies.md stays complete. That page is generated
// from the entries and their doc comments, which are therefore written for
// administrators.
package reply
