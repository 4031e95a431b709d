// Package scheduler runs the replication service for a pair of Dovecot servers.
// It asks the cluster which server is active, decides when to sync each mailbox
// to the passive server, and reports how up to date the passive server is.
// After a failover, the cluster uses that report to decide which mail to
// resubmit.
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
//     passive. The other server is the peer.
//   - A job is one call to [replication.Mailbox.Replicate], which syncs one
//     mailbox.
//   - A round surveys all mailboxes, starts jobs for those that need one, and
//     reports to the cluster (round.go).
//   - A survey collects each mailbox's fingerprint, a hash that changes when
//     its index files do (survey.go).
//   - A mailbox's data-through time is the time up to which the passive server
//     has all its mail.
//   - An exception is a mailbox that the data-through time in a report doesn't
//     cover (exceptions.go).
//   - Seeding is copying all existing mail to a new server (seed.go).
//   - A switchover is a planned change of the active server (switchover.go).
package scheduler
