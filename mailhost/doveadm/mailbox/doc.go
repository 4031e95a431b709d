// Package mailbox is a typed client for one user's mail on one Dovecot server.
// It builds commands for doveadm and mailraft's hook (package hook), and parses
// their output.
//
// Start with [Client], which pairs a username with a [Server], the function
// that runs the commands locally or on the other server. A [Query] selects
// messages. As elsewhere in mailraft, a "mailbox" is all of a user's mail, and
// a "folder" is what IMAP and doveadm call a mailbox.
//
// Most methods build a [doveadm.Command]. Besides the name and arguments, these
// fields come up often:
//
//   - Columns lists the output columns in the order that doveadm prints them,
//     and makes the output a JSON array with one object per row.
//   - IsFrequent lets the command use a pooled connection instead of a new
//     process, so it must be short and safe to repeat.
//
// The package is stateless and contains no replication logic. When a command
// fails, the error is a [*doveadm.Outcome], which can be checked with
// [doveadm.HasExitCode]. Logging an error counts as failing, so a failed
// command's exit code can be 0.
package mailbox
