// Package reply contains every reply that the SMTP server can send to a client, with the
// condition under which it is sent.
//
// All packages that answer clients take their replies from here. docs/reference/smtp-replies.md is generated from
// these definitions, so it is complete. The package does not send replies.
package reply
