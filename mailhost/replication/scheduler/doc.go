// Package scheduler is the scheduler of the replication between two Dovecot servers. It follows the roles that the boundary gives them,
// decides which mailbox gets a job when, and reports how far the passive server is complete.
//
// It changes no mail. A job is one request to package replication, which has the rules for a mailbox, and defines the words for them.
//
// # Words
//
//   - The driver is the server on which this package runs, whichever is active. The other one is the peer.
//   - A round looks at all mailboxes, starts a job for each that needs work, and sends a report to the boundary (round.go).
//   - A look takes the fingerprints of all mailboxes (look.go).
//   - A switchover is a planned change of the roles (switchover.go).
//   - To seed a server is to copy all old mail to it (seed.go).
//   - An exception is a mailbox that is not complete up to the time in a report (exceptions.go).
package scheduler
