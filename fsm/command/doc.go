// Package command defines the entries in the replicated log. Each entry is a
// command consisting of a [Kind], a timestamp and a body, which is one of the
// structs in this package. Start with the list of kinds in entry.go.
//
// This package only defines and encodes commands. They're applied by package
// fsm and its subpackages queue, safetynet and failover, which return a
// [Result] to the member that proposed them.
package command
