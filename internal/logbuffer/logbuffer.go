// Package logbuffer provides a non-blocking log writer, so that a process keeps
// running when whatever reads its log stalls.
//
// Writing to a full pipe would block every goroutine that logs. Instead, a
// [Buffer] queues lines in memory and writes them in the background. If the
// queue fills up, further lines are dropped and counted.
package logbuffer

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"time"
)

const (
	maxPending   = 8 << 20          // bytes; enough for a burst such as a large import
	flushTimeout = 2 * time.Second  // how long Close waits for the reader
	faultWindow  = 10 * time.Minute // how long dropped lines are reported by Faults
)

// Stderr buffers writes to standard error. A process that uses it must call
// Close before exiting.
var Stderr = &Buffer{out: os.Stderr}

// Buffer is an io.Writer that never blocks. It is safe for concurrent use.
type Buffer struct {
	out io.Writer

	mu        sync.Mutex
	pending   []byte
	closed    bool
	drained   chan struct{} // closed once pending has been written; nil if writePending isn't running
	dropped   int           // total number of lines dropped
	reported  int           // how many of the dropped lines have been passed to reportGap
	lastDrop  time.Time
	reportGap func(lines int)
}

// Use records that the process's logger writes to b. When writing resumes after
// lines have been dropped, b calls reportGap with their number so that the loss
// can be logged.
func (b *Buffer) Use(reportGap func(lines int)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reportGap = reportGap
}

// IsUsed reports whether [Buffer.Use] has been called. If so, other output
// should go through b too, to keep it in order with the queued log lines.
func (b *Buffer) IsUsed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.reportGap != nil
}

// Write queues one or more complete lines, or drops them all if the buffer is
// full or closed. It never returns an error.
func (b *Buffer) Write(lines []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed || len(b.pending) >= maxPending {
		b.dropped += bytes.Count(lines, []byte("\n"))
		b.lastDrop = time.Now()
		return len(lines), nil
	}
	b.pending = append(b.pending, lines...)
	if b.drained == nil {
		b.drained = make(chan struct{})
		go b.writePending()
	}
	return len(lines), nil
}

// writePending writes queued lines until none are left. It runs in its own goroutine.
func (b *Buffer) writePending() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.pending) > 0 {
		lines, gap, reportGap := b.pending, b.dropped-b.reported, b.reportGap
		b.pending, b.reported = nil, b.dropped
		b.mu.Unlock()
		if gap > 0 && reportGap != nil {
			reportGap(gap) // anything it logs is queued after these lines, right where the gap is
		}
		_, _ = b.out.Write(lines) // there's nowhere to report an error
		b.mu.Lock()
	}
	close(b.drained)
	b.drained = nil
}

// Close waits up to flushTimeout for the queued lines to be written. Later
// writes are dropped, so that the reason for exiting stays at the end of the
// log.
func (b *Buffer) Close() {
	b.mu.Lock()
	b.closed = true
	drained := b.drained
	b.mu.Unlock()
	if drained == nil {
		return
	}
	select {
	case <-drained:
	case <-time.After(flushTimeout):
	}
}

// Dropped returns the total number of lines dropped.
func (b *Buffer) Dropped() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dropped
}

// Check returns an error for the status report if lines were dropped in the
// last ten minutes, or nil otherwise.
func (b *Buffer) Check() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.lastDrop) > faultWindow {
		return nil
	}
	return errors.New("log lines were dropped in the last ten minutes because the log reader stalled; " +
		"mail is not affected; check systemd-journald or whichever program reads standard error")
}
