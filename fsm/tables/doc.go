// Package tables defines the rows that make up the cluster's replicated state,
// and stores them in a sorted key-value store. It only reads and writes rows.
// Package fsm and its other subpackages decide how each command (a Raft log
// entry) changes them.
//
// [Tables] provides read access, either to committed state through a [View] or
// within a [Tx], which adds the methods that commands use to write. The main
// row types are [Message], [Member], [Database], [Request] and [Boundary],
// which holds cluster-wide state.
//
// Start with tables.go for reading, tx.go for writing and key.go for the list
// of tables. Most other files define one row type and its accessors.
//
// Index keys are derived from a row whenever it's saved, so callers never
// maintain an index themselves. The caches in directory_cache.go and starts.go
// only affect performance.
//
// # Terms
//
//   - A member is a mailraft process in the cluster. Each message has a primary
//     server (or owner), the member that delivers it, and normally a shadow
//     server, the member that takes over if the primary fails.
//   - A message's content (its headers and body) is stored outside the Raft
//     log. A holder is a member that has it on disk.
//   - A message is active until every recipient has an outcome, such as
//     delivered or failed.
//   - The Safety Net keeps delivered mail for the hold time
//     (safety-net-hold-time). A resubmit request redelivers mail from there by
//     creating new messages, called resubmissions.
//   - A mailbox database has copies on different mailbox servers. Mail is
//     delivered to the active copy, and an activation makes another copy
//     active. A failover is an automatic activation, and a switchover is a
//     planned one.
//   - A copy's data-through time is the time up to which it's known to have all
//     delivered mail. The replication service, which syncs mailboxes between
//     copies, reports it.
//   - Log time is the clock formed by the log entries' timestamps. It's the
//     same on all members and never goes backward.
//
// Names such as safety-net-hold-time are cluster parameters, defined in package
// params. Fields named By and Reason record who made a change and why.
package tables
