// Package failover is the part of the replicated state machine that manages
// mailbox databases. It doesn't decide when to fail over. That's the job of the
// Active Manager, in package resubmit/activemanager.
//
// A mailbox database (tables.Database) is a group of mailboxes stored in one or
// more copies. Mail is delivered to the active copy and replicated to the
// passive ones. For each copy, we track a data-through time, up to which it's
// known to have all delivered mail, or zero if that's unknown. When a copy is
// activated, anything newer is resubmitted from the Safety Net. A data-through
// time that's too early only causes extra resubmission, but one that's too late
// loses mail.
//
// Start reading at Activate, in activation.go. The other commands maintain the
// state that it relies on:
//
//   - ChangeDatabase configures databases and copies, and records reboots
//     (reboot.go) and the replication service's report on each run (report.go).
//   - RecordHealth records which copies the members consider healthy.
//   - RecordServerReport records a mailbox server's checks of its own services.
//   - RecordRevert records that a server was reverted to a snapshot.
//
// RateCopy summarizes that state as a Rating, which indicates whether a passive
// copy is fit to take over.
//
// A Database is loaded by value. Its Copy, ActiveCopy and ReplicationOf methods
// return pointers into it, so changes made through them are saved when it's
// passed to PutDatabase. (If a copy has no replication record yet,
// ReplicationOf returns a detached, empty one.) Health and server records are
// separate rows.
//
// # Terms
//
//   - A failover is an automatic activation, and a switchover is a planned one.
//     Every activation but the first creates a resubmit request, so
//     Database.Request is zero only for the first.
//   - A switchover has two phases, each identified by its deadline. In
//     catch-up, replication clears its backlog. Users are then locked out for a
//     final sync. Two copies are partners if the program that replicates them
//     takes part in this.
//   - A failback is the switchover that returns users to their usual copy,
//     the one they were on before its server rebooted or was reverted.
//   - Resubmission starts before the data-through time by the copy's lag, a
//     deliberate replication delay, plus its slack, a safety margin.
//   - A live copy is replicated continuously, so passing a health check
//     advances its data-through time.
//   - Exceptions are mailboxes that are behind the rest of their copy. The rest
//     are called healthy mailboxes, which has nothing to do with health checks.
//   - Damage means that a copy is missing old mail, rather than just being
//     behind.
package failover
