// Package reply defines every reply the SMTP server can send and documents when
// each is used. Each reply is an [Entry] variable. Call [Entry.Reply] to format
// one for sending.
//
// Packages that respond to SMTP clients must take their replies from here, so
// that the generated list in docs/reference/smtp-replies.md stays complete.
package reply
