// Package replication syncs one user's mailbox from the active Dovecot server
// to the passive one. It distinguishes lost mail from deleted mail, so that
// data loss isn't replicated, and it removes duplicate deliveries.
//
// A [Site] holds what all mailboxes on a pair of servers share. [Site.Open]
// returns a user's [Mailbox], and [Mailbox.Replicate] runs one job, taking a
// [Request] and returning a [Result]. Package scheduler decides when to run
// jobs and handles anything that involves more than one user. Mail is read and
// modified only through Dovecot's tools, so any mailbox format works.
//
// Start with mailbox.go for the API, then read the rules at the top of sync.go.
// DESIGN.md covers the invariants and known limits.
//
// # Terminology
//
// Servers:
//
//   - The active server serves users. The passive server keeps a replica and
//     takes over in a failover.
//   - The cluster, or boundary, is the group of mailraft members that decides
//     which server is active.
//   - An activation lasts from one such decision to the next. Activation
//     numbers always increase.
//
// Mail:
//
//   - A mailbox is all of one user's folders. A copy is one message in one
//     folder on one server.
//   - A tombstone is the copy that Dovecot keeps when a message leaves a
//     folder. It goes to Expunged if the user deleted or moved the message, or
//     to the hidden RemovedFolder if doveadm removed it.
//   - A stamp is the header that mailraft adds on delivery. It contains the
//     message's queue ID and the activation number.
//   - Duplicates are two deliveries of the same message, typically caused by a
//     failover (deduplicate.go).
//
// Replication:
//
//   - A job handles one Request (job.go) by applying the sync rules (sync.go).
//   - A push is a one-way "doveadm sync" to the passive server (push.go).
//   - A merge is a two-way sync, needed when the mailbox was used on both
//     servers (merge.go).
//   - The checkpoint records the mailbox's state at its last verified push
//     (checkpoint.go).
//   - A fingerprint is a hash that changes when the mailbox's index files do
//     (fingerprint.go).
//   - A UID bump advances every folder's UIDNext when the mailbox is first used
//     in an activation. It leaves a marker file in the user's home directory
//     (marker.go).
//
// Repair:
//
//   - The passive server quarantines messages that vanish from the active
//     server without a tombstone (quarantine.go).
//   - If syncing could destroy mail, the mailbox is suspended until an
//     administrator decides what to do (sync.go, admin.go).
//   - A reseed archives a damaged passive mailbox and copies everything again
//     (reseed.go).
package replication
