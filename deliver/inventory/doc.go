// Package inventory asks a mailbox server by IMAP which messages a mailbox has, so that only missing ones are
// delivered again.
//
// It reads the stamps (mail.Stamp) in a user's own folders, and never changes a mailbox. A message
// counts as present only if its stamp was seen. Whenever the answer is unclear, the message is sent, because a
// message that arrives twice is better than a missing one.
package inventory
