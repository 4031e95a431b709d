// Package content stores message content on a member's disk. It is a
// log-structured blob store with group commit. Each message's bytes are an
// opaque blob, identified by a mail.ContentID.
//
// Start with [Store], in store.go. [Store.Create] returns a [Writer] for
// uploading a blob, and [Store.Open] returns a [Reader] that verifies checksums
// before returning any data. A committed blob is kept until the caller of
// [Store.Sweep] reports that it's no longer needed. The package itself knows
// nothing about messages, members or clocks.
//
// Blobs are appended to large files called segments. A single goroutine, the
// appender, writes to the open segment and syncs many uploads at once. When a
// segment is full, it is sealed: it gets an index file and becomes immutable.
//
// A blob of up to 256 KiB is stored as one record. A larger one is stored as a
// series of chunk records, followed by an end record that lists their
// locations. Compaction or repair can leave several instances of the same blob
// on disk, in which case the newest one is used.
//
// See DESIGN.md for the file formats, commit points and crash recovery.
package content
