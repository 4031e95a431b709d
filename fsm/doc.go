// Package fsm is the replicated state machine. All members apply the same log entries in
// the same order, and therefore reach the same state.
//
// Start with fsm.go, which applies batches of entries, and apply.go, which has the
// function for each command. This package applies the commands about members, API clients,
// the directory, parameters and the boundary itself. It also takes and installs snapshots.
//
// Its subpackages apply the others: queue processes messages until their last outcome,
// safetynet keeps and resubmits delivered mail, and failover manages the copies of mailbox
// databases. Package command defines the log entries, tables the stored rows, and params
// the parameters.
//
// The result of applying an entry depends only on the state and the entry, never on a
// clock, random numbers or the order of a map. The time is in the entry. DESIGN.md has
// the rules for changing how an entry is applied.
package fsm
