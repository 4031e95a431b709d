// Package tables stores the replicated state in rows: messages, members, databases,
// requests, and the boundary itself. It reads and writes them for the packages that
// apply commands, and makes no decisions about them.
//
// Start with tables.go (reading), tx.go (writing) and key.go (the list of tables).
// Most other files define one kind of row, followed by the functions that look it up.
//
// Index keys are computed from a row whenever it is saved, so callers never maintain an
// index. Two caches save work, but change no result: directory_cache.go and starts.go.
package tables
