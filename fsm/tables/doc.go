// Package tables defines the rows that make up the cluster's replicated state,
// and stores them in a sorted key-value store. It only reads and writes rows.
// Package fsm and its other subpackages decide how each command changes them.
//
// [Tables] provides read access, either to committed state through a [View] or
// within a [Tx], which adds the methods that commands use to write. The main
// row types are [Message], [Member], [Database], [Request] and [Boundary],
// which holds cluster-wide state.
//
// Start with tables.go for reading, tx.go for writing and key.go for the list
// of tables. Most other files define one row type and its accessors.
//
// Index keys are derived from a row whenever it's saved, so callers never
// maintain an index themselves. The caches in directory_cache.go and starts.go
// only affect performance.
package tables
