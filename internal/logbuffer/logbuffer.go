// Package logbuffer is an asynchronous writer with a bounded buffer. It keeps a process working while the reader of its log
// stalls. A write to a full pipe blocks, and so would every goroutine that logs a line. So the lines wait in memory, another
// goroutine writes them, and lines that do not fit are dropped and counted.
package logbuffer

import (
	"bytes"
	"io"
	"os"
	"sync"
	"time"
)

const (
	pendingMax = 8 << 20          // bytes; enough for a burst, such as the lines of a large import
	flushTime  = 2 * time.Second  // how long an exit waits for the reader
	faultTime  = 10 * time.Minute // how long dropped lines count as a fault
)

// Stderr is the buffer in front of standard error. A process that uses it must call Close before it exits.
var Stderr = &Buffer{out: os.Stderr}

// Buffer is a writer that never blocks.
type Buffer struct {
	out io.Writer

	mu        sync.Mutex
	pending   []byte
	closed    bool
	written   chan struct{} // closed when all lines are written; nil if no goroutine is writing
	dropped   int           // lines since the start
	reported  int           // the part of dropped that was passed to reportGap
	lastDrop  time.Time
	reportGap func(lines int)
}

// Use sets a function that is called when the reader continues after lines were dropped.
func (b *Buffer) Use(reportGap func(lines int)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reportGap = reportGap
}

// IsUsed reports whether Use was called.
func (b *Buffer) IsUsed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.reportGap != nil
}

// Write implements io.Writer. It queues whole lines, or drops all of them. It never fails.
func (b *Buffer) Write(lines []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed || len(b.pending) >= pendingMax {
		b.dropped += bytes.Count(lines, []byte("\n"))
		b.lastDrop = time.Now()
		return len(lines), nil
	}
	b.pending = append(b.pending, lines...)
	if b.written == nil {
		b.written = make(chan struct{})
		go b.writePending()
	}
	return len(lines), nil
}

// writePending writes lines until none are pending.
func (b *Buffer) writePending() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.pending) > 0 {
		lines, gap, reportGap := b.pending, b.dropped-b.reported, b.reportGap
		b.pending, b.reported = nil, b.dropped
		b.mu.Unlock()
		if gap > 0 && reportGap != nil {
			reportGap(gap) // its line follows these lines, which is where the gap is
		}
		_, _ = b.out.Write(lines) // there is no other place to report an error
		b.mu.Lock()
	}
	close(b.written)
	b.written = nil
}

// Close waits until all lines are written, but at most flushTime. Later lines are dropped, so that
// the reason for an exit is at the end of the log.
func (b *Buffer) Close() {
	b.mu.Lock()
	b.closed = true
	written := b.written
	b.mu.Unlock()
	if written == nil {
		return
	}
	select {
	case <-written:
	case <-time.After(flushTime):
	}
}

// Dropped returns the number of lines that were dropped.
func (b *Buffer) Dropped() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dropped
}

// Faults returns a text for the status if lines were dropped lately, and otherwise nil.
func (b *Buffer) Faults() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.lastDrop) > faultTime {
		return nil
	}
	return []string{"log lines were dropped in the last ten minutes because the log reader stalled; " +
		"mail is not affected; check systemd-journald or whichever program reads standard error"}
}
