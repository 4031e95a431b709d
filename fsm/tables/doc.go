// Package tables defines the rows that make up the cluster's replicated state,
// and stores them in a sorted key-value store. It only reads and writes rows.
// Package fsm and its other subpackages decide how each command (a Raft log
// entry) changes them.
//
// [Tables] provides read access, either to committed state through a [View] or
// within a [Tx], which adds the methods that commands use to write. The main
// row types are [Message], [Member], [Database], [Request] and [Boundary],
// which holds cluster-wide state. Start with tables.go for reading, tx.go for
// writing and key.go for the list of tables.
//
// # Conventions
//
//   - Most lookups decode a copy of the row, so changes must be written back
//     with a Put method or [Tx.Save]. Requests from [Tx.EditRequest] are saved
//     automatically. [Settings] and other cached rows are shared, and must not
//     be modified.
//   - A key starts with 'r' and a letter for its table, so k[1] identifies the
//     table. A message's or request's index keys are derived from its row when
//     it's saved.
//   - Times are in milliseconds. A zero time or ID means unset: for example, a
//     member with a zero RetiredAt hasn't been removed.
//   - Rows are stored as CBOR with numbered fields. The numbers must never
//     change, and their order and gaps don't matter.
//   - By and Reason record who made a change and why. Names such as
//     safety-net-hold-time are cluster parameters, defined in package params.
//
// # Terms
//
//   - A member is a mailraft process in the cluster. Each message has a primary
//     server (or owner), the member that delivers it, and normally a shadow
//     server, the member that takes over if the primary fails.
//   - A message's content (its headers and body) is stored outside the Raft
//     log. A holder is a member that has it on disk, and a shard is a group of
//     members that store the same mail.
//   - A message is active until every recipient has an outcome, such as
//     delivered or failed. [Status] describes its lifecycle.
//   - The Safety Net keeps delivered mail for the hold time
//     (safety-net-hold-time). A resubmit request redelivers mail from there by
//     creating new messages, called resubmissions. Its children, called shadow
//     requests, only count the mail sent on behalf of unavailable members.
//   - A mailbox database has copies on different mailbox servers. Mail is
//     delivered to the active copy, and an activation makes another copy
//     active. A failover is an automatic activation, and a switchover is a
//     planned one.
//   - A copy's data-through time is the time up to which it's known to have all
//     delivered mail. The replication service, which syncs mailboxes between
//     copies, reports it.
//   - Mail is unrestored if an activation's request failed to redeliver it, and
//     returned if it bounced.
//   - A message is pinned past its hold time while an open request needs it. A
//     single delivery is retained past it if it's unrestored or its database
//     has had an outage.
//   - Log time is the clock formed by the log entries' timestamps. It's the
//     same on all members and never goes backward.
package tables
