// Package fsm implements the cluster's replicated state machine. Every member
// applies the same Raft log entries in the same order, so they all reach the
// same state.
//
// The main type is [FSM]. Start with fsm.go, which applies batches of entries,
// and apply.go, which dispatches each command to its handler. This package
// handles the commands for members, API clients, the directory, parameters and
// the cluster itself, which the code calls the boundary. It also sends and
// installs snapshots; see [Snapshots].
//
// Subpackages handle the remaining commands: queue tracks messages until every
// recipient is finished, safetynet retains and resubmits delivered mail, and
// failover manages mailbox database copies. Package command defines the log
// entries, tables defines the stored rows, and params defines the parameters.
//
// # Handlers
//
// A handler takes a transaction t and a command c, and returns a
// command.Result. Rejections are SMTP replies, even for commands that have
// nothing to do with mail. Rejecting doesn't undo any writes, so handlers
// validate first. An empty Result is a success with nothing to count, such as a
// retry of a command that has already been applied.
//
// Applying an entry must be deterministic. The result can depend only on the
// state and the entry, never on a clock, random numbers or map iteration order.
// Handlers use t.At, the entry's index and term, and t.Now, the log time, which
// comes from the entries' timestamps. Read DESIGN.md before changing how an
// entry is applied.
//
// # Terms
//
//   - The generation counts the cluster's recoveries from a lost majority,
//     starting at 1. A recovery continues from one surviving member, whereas a
//     restore creates a cluster with a new ID from a backup.
//   - A nonce is a random number. Each Raft term has one, to tell apart logs
//     that have diverged, and so does each audit record, to recognize a retry.
//   - A pin is the hash of a certificate authority's (CA's) public key. Every
//     member's disk holds the CA key, so a compromised member means replacing
//     the CA.
//   - A format is the set of log entry kinds and fields that a release
//     understands; see format.go.
//   - A local row belongs to one member. It isn't replicated, and survives the
//     installation of a snapshot.
package fsm
