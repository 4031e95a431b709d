// Package mail defines the basic types that the rest of mailraft uses to
// describe messages and deliveries. Start with Submission and AttemptResult,
// which record the two main events in a message's life:
//
//   - A Submission is a message offered to the queue. It combines an Envelope,
//     a Trace of how the message arrived, and a reference to its stored
//     Content. Once accepted, the message is known by its queue ID (see ID).
//   - An AttemptResult reports a delivery attempt, with an Outcome and an SMTP
//     Reply for each recipient. Until then, recipients wait in a
//     per-destination queue named by a QueueKey.
//
// Stored content is immutable, so header changes are kept in an Overlay and
// applied when the message is read. Deliveries to a mailbox database also carry
// a Stamp, which is used to detect duplicates after a failover. The package
// also has helpers for parsing addresses, sizes and durations, and for
// sanitizing untrusted text.
//
// Nothing here depends on disks, the network or Raft, and callers supply the
// current time and any randomness. A queued message's state is managed by
// package fsm.
package mail
