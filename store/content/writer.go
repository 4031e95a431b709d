package content

import (
	"errors"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"mailraft/internal/mail"
)

// Writer stores one content while it arrives, which is called an upload. It collects the bytes in
// records and passes them to the appender, the goroutine that writes to the disk. A content of up to
// 256 KiB becomes one record. A larger content becomes chunks and an end record, so that it never
// has to be in memory as a whole. A Writer is for one goroutine.
type Writer struct {
	store  *Store
	id     mail.ContentID
	buf    *buffer // data that was not passed to the appender; may be nil
	size   int64
	sum    xxhash.Digest
	chunks uint32 // chunks that were passed to the appender
	closed bool

	aborted atomic.Bool
	failure atomic.Pointer[error] // why a chunk was not written; set by the appender
	extents []extent              // positions of the chunks; set by the appender; guarded by store.mu
}

// Write adds p to the content. The first 256 KiB are kept in memory. Larger contents are
// written in chunks, without a sync. Write waits if too much data is queued for the disk.
func (w *Writer) Write(p []byte) (int, error) {
	if w.closed {
		return 0, ErrClosed
	}
	if w.size+int64(len(p)) > contentMax {
		return 0, ErrTooLarge
	}

	n := 0
	for len(p) > 0 {
		// A full buffer is written only if more data follows, because a content of
		// exactly 256 KiB is a small record.
		if w.buf != nil && len(w.buf.data()) == chunkMax {
			if err := w.sendChunk(waitForRoom); err != nil {
				return n, err
			}
		}

		// Make room in the buffer.
		if w.buf == nil {
			capacity := min(len(p), chunkMax)
			if w.chunks > 0 {
				capacity = chunkMax // the content is large, so the buffer will become full
			}
			w.buf = newBuffer(capacity)
		}
		if len(w.buf.b) == cap(w.buf.b) {
			w.buf = w.buf.grow(min(len(w.buf.data())+len(p), chunkMax))
		}

		k := min(len(p), cap(w.buf.b)-len(w.buf.b))
		w.buf.b = append(w.buf.b, p[:k]...)
		w.sum.Write(p[:k])
		w.size += int64(k)
		n += k
		p = p[k:]
	}
	return n, nil
}

// sendChunk passes the buffer to the appender as the next chunk.
func (w *Writer) sendChunk(wait bool) error {
	if err := w.failed(); err != nil {
		return err
	}
	c := mail.Content{ID: w.id, Size: int64(w.chunks) * chunkMax} // in a chunk, Size is its offset
	r := &request{writer: w, buf: w.buf, header: header{kind: kindChunk, chunk: w.chunks, content: c}}
	w.buf = nil
	w.chunks++
	return w.store.queue.put(wait, r)
}

func (w *Writer) failed() error {
	if err := w.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Size returns the number of bytes written.
func (w *Writer) Size() int64 { return w.size }

// Sum returns the XXH64 of all bytes written.
func (w *Writer) Sum() uint64 { return w.sum.Sum64() }

// Commit ends the upload and returns immediately. The appender calls done when the content
// is synced or has failed. done must not wait for another Write or Commit. A content that has failed
// may exist nevertheless after a restart. The writer cannot be used any more.
func (w *Writer) Commit(notAfter mail.Time, done func(error)) {
	if w.closed {
		done(ErrClosed)
		return
	}
	w.closed = true
	c := mail.Content{ID: w.id, Size: w.size, Sum: w.Sum(), NotAfter: notAfter}
	if w.chunks == 0 {
		if w.buf == nil {
			w.buf = newBuffer(0)
		}
		r := &request{writer: w, buf: w.buf, done: done, header: header{kind: kindSmall, content: c}}
		w.buf = nil
		w.store.enqueue(r)
		return
	}
	if w.buf != nil {
		if err := w.sendChunk(neverWait); err != nil && w.failed() == nil {
			w.failure.Store(&err)
		}
	}
	w.store.enqueue(&request{writer: w, done: done, header: header{kind: kindEnd, chunk: w.chunks, content: c}})
}

// Abort drops the content. After Commit it does nothing.
func (w *Writer) Abort() {
	if w.closed {
		return
	}
	w.closed = true
	w.aborted.Store(true)
	w.buf.free()
	w.buf = nil
	w.store.removeUpload(w)
}

// Errors of a Store and its writers and readers.
var (
	ErrExists   = errors.New("content exists")
	ErrFull     = errors.New("not enough free space for content")
	ErrNotFound = errors.New("content not found")
	ErrDamaged  = errors.New("content is corrupt")
	ErrClosed   = errors.New("content store or writer closed")
	ErrTooLarge = errors.New("content too large")
)
