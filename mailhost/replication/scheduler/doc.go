// Package scheduler runs the replication service for a pair of Dovecot servers.
// It asks the cluster which server is active, decides when to sync each mailbox
// to the passive server, and reports how up to date the passive server is.
// After a failover, the cluster uses that report to decide which mail to
// resubmit, that is, deliver again. Only package replication modifies mail.
//
// [Pair] is the service, [Boundary] is its view of the cluster, and [Result] is
// what it reports. [Control] sends an administrator's commands to a running
// service. Start reading at [Pair.Run], then see round.go and schedule.go.
// DESIGN.md lists the invariants and known limits.
//
// # Servers
//
//   - The driver is the server that runs the scheduler, whether it's active or
//     passive. The other is the peer, or follower. A side is local (the driver)
//     or peer, and per-server arrays are indexed by side.
//   - An activation is a numbered period in which one server is active.
//     Roles.Source is that server's side, or the last active one if neither is.
//   - A switchover is a planned change of the active server. It has a catch-up
//     phase, then a final phase in which the active server is closed to users.
//     The cluster sets a deadline for each, which we repeat in a report to say
//     that the phase is over.
//   - In a UID bump, a mailbox moves to a new block of IMAP UIDs at its first
//     login or delivery in an activation. A switchover can exempt it
//     (uidbump.go).
//
// # Rounds
//
//   - A round surveys all mailboxes, starts jobs for those that need one, and
//     reports to the cluster. Jobs can outlast it, unless its length is zero.
//   - A survey collects each mailbox's fingerprint on both servers. That's a
//     hash that changes with the index files or a delivery, and is zero if the
//     files are missing. There are no surveys (usesFingerprints is false) in
//     SynchronizeOnce, or if Dovecot's mailbox_list_index is off.
//   - A job is one call to [replication.Mailbox.Replicate], which syncs one
//     mailbox and saves what it knows about both servers in a checkpoint.
//
// # Mailboxes
//
//   - An account is our state for one user's mailbox (job.go). Its checkpoint
//     field is an in-memory [replication.Summary], which each job replaces. The
//     message counts there date from the last sync, when both sides matched.
//   - An account is unlisted if the active server's user list omits it, and
//     disabled if Dovecot rejects the user, so that it can't be synced.
//   - The user database can point a name at another mailbox at any time. A path
//     is verified when a lookup confirms it. Doubting it forces a job
//     (verify.go).
//   - A data-through time ("through") is the time up to which the passive
//     server has all of a mailbox's mail, or zero if unknown. A report has one
//     for all healthy mailboxes, and lists the rest as exceptions
//     (exceptions.go).
//   - Seeding is copying all existing mail to a new server (seed.go).
//   - A mailbox is damaged if the passive server has lost some (RolledBack) or
//     all (Emptied) of its mail. An unseeded server is also reported as
//     Emptied. Once the cluster has been told, a reseed archives and rebuilds
//     the damaged copy.
package scheduler
