// Package content is a log-structured blob store with group commit. It keeps the content of messages, the bytes as received,
// in the append-only segment files of one member.
//
// Many sessions write at the same time. One goroutine, the appender, writes their records
// and syncs many of them together. After the sync the content exists, until Sweep learns
// that it is no longer needed. All bytes are verified against checksums before they are
// returned.
//
// The package knows no messages, members or clocks. The caller decides how long a content
// is needed. DESIGN.md describes the files, the commit points and recovery.
package content
