// Package raftlog is a member's write-ahead log: it stores the Raft log and the vote on disk. It uses raft-boltdb and adds
// what Raft relies on:
//
//   - A failed write stops the process. It is never repeated, because the kernel may have
//     dropped the data, and a second sync would still report success.
//   - A write that hangs stops the process too. Otherwise a leader with a hanging disk would
//     send heartbeats and stay leader for ever (hashicorp/raft #503).
//   - The term and the candidate of a vote are one record (hashicorp/raft #661).
//   - Entries, term and vote have checksums.
//
// Appends go to a journal first, a small write-ahead file that needs only one sync for each append.
// bbolt, the database below raft-boltdb, later gets many appends in one transaction.
//
// The package does not know the meaning of entries, and reads no clock.
package raftlog
