// Package mailbox is a typed client for one user's mail on one Dovecot server.
// It builds commands for doveadm and mailraft's hook, and parses their output.
//
// Start with [Client], which pairs a username with a [Server], the function
// that runs the commands locally or on the other server. A [Query] selects
// messages. As elsewhere in mailraft, a "mailbox" is all of a user's mail, and
// a "folder" is what IMAP and doveadm call a mailbox.
//
// The package is stateless and contains no replication logic. When a command
// fails, the error is a [*doveadm.Outcome], which can be checked with
// [doveadm.HasExitCode]. Logging an error counts as failing, so a failed
// command's exit code can be 0.
package mailbox
