package content

import "sync"

// This file has the queue between the uploads, which run in many goroutines, and the appender, the one
// goroutine that writes their records to the disk. The queue slows uploads down if the disk is slow.
//
// A small content is one record. A large content is several records, its chunks, and then an end record
// with the position (extent) of each chunk. Records are appended to a file, the open segment.

// queuedMax limits the bytes of chunks that wait for the disk. Writer.Write waits when they
// reach it. Commit never waits, because its last buffer is in memory anyway.
const queuedMax = 32 << 20

// request asks the appender to write a record, or to close the open segment.
type request struct {
	writer *Writer
	buf    *buffer // nil for an end record, which the appender creates
	header header
	done   func(error) // gets the result of the whole content; nil for a chunk, which is only a part
	roll   bool        // close the open segment; there is no record
}

// recordLen returns the length of the record with its header.
func (r *request) recordLen() int {
	if r.header.kind == kindEnd {
		return headerLen + int(r.header.chunk)*extentLen
	}
	return len(r.buf.b)
}

func (r *request) size() int64 {
	if r.buf == nil {
		return 0
	}
	return int64(len(r.buf.b))
}

// queue passes requests from the uploads to the appender.
type queue struct {
	mu     sync.Mutex
	filled sync.Cond // signalled when there is a request or err is set
	room   sync.Cond // signalled when bytes has decreased or err is set
	items  []*request
	bytes  int64 // in the buffers of all requests that are not written yet
	err    error // set when the store has failed or is closed
}

func (q *queue) init() {
	q.filled.L = &q.mu
	q.room.L = &q.mu
}

// The values for the argument wait of put.
const (
	waitForRoom = true
	neverWait   = false
)

// put adds r. If wait is set, put first waits until at most queuedMax bytes are queued. If put returns
// an error, it has freed the buffer of r.
func (q *queue) put(wait bool, r *request) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for wait && q.bytes > queuedMax && q.err == nil {
		q.room.Wait()
	}
	if q.err != nil {
		r.buf.free()
		return q.err
	}
	q.items = append(q.items, r)
	q.bytes += r.size()
	q.filled.Signal()
	return nil
}

// take waits for requests, and removes and returns all of them. It returns none when the queue is closed and empty.
// To avoid allocations, the queue reuses spare for the next requests.
func (q *queue) take(spare []*request) []*request {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.items) == 0 && q.err == nil {
		q.filled.Wait()
	}
	items := q.items
	q.items = spare[:0]
	return items
}

// free returns the buffer of r after the record was written or has failed.
func (q *queue) free(r *request) {
	n := r.size()
	r.buf.free()
	r.buf = nil
	q.mu.Lock()
	defer q.mu.Unlock()
	q.bytes -= n
	q.room.Broadcast()
}

func (q *queue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err == nil {
		q.err = err
	}
	q.filled.Broadcast()
	q.room.Broadcast()
}
