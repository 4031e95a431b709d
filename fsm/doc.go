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
// Applying an entry must be deterministic. The result can depend only on the
// state and the entry, never on a clock, random numbers or map iteration order.
// The current time comes from the entry. Read DESIGN.md before changing how an
// entry is applied.
package fsm
