// Package replication syncs one user's mailbox from the active Dovecot server
// to the passive one. It distinguishes lost mail from deleted mail, so that
// data loss isn't replicated, and it removes duplicate deliveries.
//
// A [Site] holds what all mailboxes on a pair of servers share. [Site.Open]
// returns a user's [Mailbox], and [Mailbox.Replicate] runs one job. Package
// scheduler decides when to run jobs, and handles anything that involves more
// than one user. Mail is read and modified only through Dovecot's tools, so any
// mailbox format works. Start with mailbox.go, then read the rules at the top
// of sync.go. DESIGN.md covers the invariants and known limits.
//
// The job type embeds its [Request] and a mailAccess, which runs Dovecot's
// tools and embeds the Site and its [dovecot.Layout]. So j.Began comes from the
// request, and j.FolderPatterns, which match the user's own folders, from the
// layout.
//
// # Servers
//
// The active server serves users, and the passive one keeps a replica. The
// cluster (or boundary) assigns those roles for a period called an activation.
// Activation numbers start at 1 and always increase. A [Side] is Local or Peer
// regardless of role. j.active and j.passive are Sides, and per-server arrays
// are indexed by Side.
//
// # Mail
//
//   - A mailbox is all of one user's folders. A copy is one message in one
//     folder on one server. A replicated copy has the same key on both.
//   - A tombstone is the copy that Dovecot keeps when a message leaves a
//     folder. It goes to Expunged if the user deleted or moved the message, or
//     to RemovedFolder if doveadm removed it. Other copies are live.
//   - The user's own folders include Expunged, but not the hidden ones:
//     RemovedFolder and the quarantine folders.
//   - A folder's counters are its message count, UIDNext and HighestModSeq. A
//     status holds each folder's counters on one server at one moment.
//   - A stamp is the header that mailraft adds on delivery, with the message's
//     queue ID and the activation. Duplicates share a queue ID.
//
// # Replication
//
//   - A push is a one-way "doveadm sync" to the passive server. A merge is a
//     two-way sync, needed when the mailbox was used on both servers.
//   - The checkpoint records the last verified push, including both servers'
//     status (Folders, nil before an initial sync). Its methods only change
//     memory, until job.save. Through is when the mailbox was last in sync, or
//     zero if unknown.
//   - A fingerprint is a hash that changes with the mailbox's index files or a
//     delivery, and is zero if unknown. The scheduler passes the latest ones in
//     the Request, and skips mailboxes that still match their checkpoint.
//   - A UID bump advances every folder's UIDNext at the first login or delivery
//     in an activation. It leaves a marker file, which shows that the mailbox
//     was used on that server (marker.go).
//
// # Repair
//
//   - The passive server quarantines messages that vanish from the active one
//     without a tombstone, until an administrator recovers them or accepts the
//     loss.
//   - If syncing could destroy mail, the mailbox is suspended (sync.go,
//     admin.go).
//   - A reseed archives a damaged passive mailbox and copies everything again.
//     checkpoint.Reseeds counts them until the archives expire or an
//     administrator lifts a suspension.
package replication
