// Package scheduler runs the replication service for a pair of Dovecot servers.
// It asks the cluster which server is active, decides when to sync each mailbox
// to the passive server, and reports how up to date the passive server is.
// After a failover, the cluster uses that report to decide which mail to
// resubmit, that is, deliver again.
//
// The scheduler never modifies mail itself. It leaves that to package
// replication, which has the rules for syncing a single mailbox.
//
// [Pair] is the service, [Boundary] is its view of the cluster, and [Result] is
// what it reports. [Control] sends an administrator's commands to a running
// service. Start reading at [Pair.Run], then see round.go and schedule.go.
// DESIGN.md lists the invariants and known limits.
//
// # Terminology
//
//   - The driver is the server that runs the scheduler, whether it's active or
//     passive. The other server is the peer. A side is one of the two: local
//     (the driver) or peer.
//   - An activation is a change of the active server. The cluster numbers them,
//     and "in an activation" means from then until the next one.
//   - An account is the scheduler's state for one user's mailbox (job.go). It's
//     disabled if Dovecot rejects the user, so the mailbox can't be synced.
//   - A job is one call to [replication.Mailbox.Replicate], which syncs one
//     mailbox. It saves what it knows about both servers' copies in the
//     mailbox's checkpoint.
//   - A round surveys all mailboxes, starts jobs for those that need one, and
//     reports to the cluster (round.go).
//   - A survey collects each mailbox's fingerprint on both servers (survey.go).
//     That's a hash that changes when the mailbox's index files do, and is zero
//     if they're missing.
//   - A mailbox's data-through time is the time up to which the passive server
//     has all its mail. Variables and fields call it "through".
//   - An exception is a mailbox that the data-through time in a report doesn't
//     cover (exceptions.go).
//   - Seeding is copying all existing mail to a new server (seed.go).
//   - A mailbox is damaged if the passive server has lost mail that it used to
//     have. A reseed archives the damaged copy and rebuilds it from the active
//     one.
//   - A switchover is a planned change of the active server (switchover.go). It
//     has a catch-up phase, then a final phase in which the active server is
//     closed to users.
package scheduler
