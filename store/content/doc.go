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
// See DESIGN.md for the file formats, commit points and crash recovery.
//
// # Segments
//
// Blobs are appended to large files called segments. A single goroutine, the
// appender, writes to the open segment and syncs many uploads at once. When a
// segment is full, the appender rolls it: the segment is sealed, meaning that
// it gets an index file and becomes immutable, and the next record starts a new
// one. The table of sealed segments (Store.sealed) is replaced rather than
// modified, so a copy of it is a snapshot that needs no lock.
//
// A segmentID consists of a number, counting from 1, and a marker, and together
// they form the file name. The marker starts every record in the segment, so
// that recovery can find the next record after corruption. It's derived from
// the random part of the first blob's ID, to keep mail senders from forging
// records.
//
// # Blobs
//
// A blob of up to 256 KiB is stored as one record. A larger one is stored as a
// series of chunk records, followed by an end record that lists their locations
// (extents). The chunks can span segments. The blob is only indexed in the
// segment with its last record, and its index entry says how many segments
// earlier it starts (segmentsBack).
//
// Compaction or repair can leave several instances of the same blob on disk, in
// which case the newest one is used. An instance is identified by its position,
// the segment number and offset of its last record. [Store.Invalidate] hides a
// corrupt instance and any older ones, so that the blob can be stored again.
package content
