// Package command defines the entries in the replicated log. Each entry is a
// command consisting of a [Kind], a timestamp and a body, which is one of the
// structs in this package. Start with the list of kinds in entry.go.
//
// This package only defines and encodes commands. They're applied by package
// fsm and its subpackages queue, safetynet and failover, which return a
// [Result] to the member that proposed them. Package tables defines the rows
// that they change, and the terms used here.
//
// The commands share these conventions:
//
//   - The leader sets each entry's timestamp. Together, the timestamps form the
//     log time (or state machine time), the only clock that a handler may use.
//   - By and Reason say who made a change and why. A command from the admin API
//     is usually also wrapped in a [Recorded], which adds it to the audit log.
//   - The state can change between proposing a command and applying it. A
//     command that carries the leader's Raft term, or a value that the proposer
//     saw, lets the handler reject a stale decision.
//   - Rows limits the work done by one entry. If there may be more to do, the
//     handler sets Result.More and the proposer repeats the command.
package command
