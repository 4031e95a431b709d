// Package replication makes the passive copy of one user's mailbox equal to the active one. It tells lost mail from deleted mail, so
// that damage does not spread, and removes the second delivery of a message.
//
// A caller passes a [Request] to [Mailbox.Replicate], and gets a [Result]. The package does not decide when that is due, and knows
// nothing about other users. It reads and changes mail only through Dovecot's own programs, so it does not depend on the mail format.
//
// # Words
//
// The servers:
//
//   - Users work on the active server. The passive server has a copy of their mail, and takes over in a failover.
//   - The boundary is the cluster of members, which decides which server is active.
//   - An activation is the time from one such decision to the next. Activations have rising numbers.
//
// The mail:
//
//   - A mailbox is all mail of one user, in several folders. A copy is one message in one folder of one server.
//   - A tombstone is the copy that Dovecot keeps of a message that leaves a folder. It is in Expunged if a user has deleted or
//     moved the message, and in the hidden RemovedFolder if doveadm has removed it.
//   - A stamp is the header field that our delivery adds. It has the queue id of the message, and the activation.
//   - Duplicates are two deliveries of one message, as a failover can cause them (deduplicate.go).
//
// The work:
//
//   - A job is the work for one Request (job.go). It applies the rules (sync.go).
//   - A push copies the changes of the active mailbox to the passive one (push.go).
//   - A merge copies in both directions, after the user has worked on both servers (merge.go).
//   - A run is one "doveadm sync", for a push or a merge.
//   - The checkpoint of a mailbox is a file with its state at its last verified push (checkpoint.go).
//   - A fingerprint is a number that changes when the index files of a mailbox change (doveadm.Fingerprint).
//   - A server claims a mailbox at the first use in an activation: it raises the UIDs, and leaves a marker file (marker.go).
//
// The trouble:
//
//   - The passive server quarantines a message that has left the active one without a tombstone (quarantine.go).
//   - A suspension leaves a mailbox alone until an administrator decides, because copying could destroy mail (sync.go, order.go).
//   - A reseed archives a damaged passive mailbox, and copies everything again (reseed.go).
package replication
