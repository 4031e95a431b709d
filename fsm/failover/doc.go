// Package failover is the part of the replicated state machine that manages
// mailbox databases.
//
// A mailbox database (tables.Database) is a group of mailboxes stored in one or
// more copies. Mail is delivered to the active copy and replicated to the
// passive ones. For each copy, we track a data-through time, up to which it's
// known to have all delivered mail. When a copy is activated, anything newer is
// resubmitted from the Safety Net, the cluster's store of recently delivered
// messages. A data-through time that's too early only causes extra
// resubmission, but one that's too late loses mail.
//
// Start reading at Activate, in activation.go. The other commands maintain the
// state that it relies on:
//
//   - ChangeDatabase configures databases and copies, and records replication
//     reports (report.go) and reboots (reboot.go).
//   - RecordHealth records which copies the members consider healthy.
//   - RecordServerReport records a mailbox server's checks of its own services.
//   - RecordRevert records that a server was reverted to a snapshot.
//
// RateCopy summarizes that state as a Rating, which indicates whether a passive
// copy is fit to take over.
//
// This package doesn't decide when to fail over. That's the job of the Active
// Manager, in package resubmit.
package failover
