// Package reply defines every reply the SMTP server can send and documents when
// each is used.
//
// Packages that respond to SMTP clients must take their replies from here, so that
// the generated list in docs/reference/smtp-replies.md stays complete.
package reply
