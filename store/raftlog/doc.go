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
// The package treats entries as opaque and never reads the clock. See
// store/DESIGN.md for the commit points and crash recovery.
//
// # The journal
//
// The log consists of two files. Appends first go to the journal, a small
// write-ahead log that needs only one sync per append (see journal.go). A
// checkpoint later moves them in bulk to bbolt, the database underneath
// raft-boltdb. The term and vote go straight to bbolt. The journal wraps the
// database and implements the same [Bolt] interface, so Store sees a single
// log.
//
// Each append to the journal is a frame. Frames contain a salt, a secret random
// number that keeps data from mail senders from passing for a frame. Every run
// writes with a new salt, and recovery reads the previous one from the file.
package raftlog
