// Package raftlog stores a member's Raft log, term and vote on disk. Its main
// type is [Store], in store.go, which implements raft.LogStore and
// raft.StableStore. Store wraps raft-boltdb and adds guarantees that Raft
// depends on:
//
//   - A failed write stops the process. Retrying is unsafe, because the kernel
//     may have dropped the data and a second sync would still succeed.
//   - A hung write also stops the process. Otherwise, a leader with a hung disk
//     would keep sending heartbeats and remain leader indefinitely
//     (hashicorp/raft #503).
//   - A vote's term and candidate are written atomically (hashicorp/raft #661).
//   - Entries, the term and the vote have checksums.
//
// Appends first go to the journal, a small write-ahead log that needs only one
// sync per append (see journal.go). They are later moved in bulk to bbolt, the
// database underneath raft-boltdb.
//
// The package treats entries as opaque and never reads the clock. See
// store/DESIGN.md for the commit points and crash recovery.
package raftlog
