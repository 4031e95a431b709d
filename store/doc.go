// Package store groups the on-disk storage of a single cluster member. See
// DESIGN.md for the file layout and crash recovery. Apart from [SyncDir], the
// code is in its subpackages:
//
//   - content stores message content in append-only segment files.
//   - raftlog stores the Raft log, term and vote.
//   - state stores the tables that result from applying the Raft log.
//   - tracking stores a record of what happened to each message.
//   - backup reads and writes backup files, which contain the replicated state
//     and the content it refers to.
package store
