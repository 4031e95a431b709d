package replica

import (
	"io"
	"sync"
	"sync/atomic"
)

// Outgoing content is split into frames, and each frame is built in a pooled,
// reference-counted buffer. An upload puts the same buffer in every peer's send
// queue, so the data is copied only once regardless of the number of peers.

// Buffer sizes in bytes, including space for the frame header. An upload starts
// with a small buffer, because most messages fit in one and many SMTP clients
// won't have sent much yet. A large buffer fills four TLS records.
const (
	tinySize  = 64 // for frames without a payload
	smallSize = 16 << 10
	largeSize = 64 << 10
)

// buffer holds one frame. The first maxHeaderSize bytes of b are reserved for the
// header, and the payload follows. Once the payload is complete, seal writes the
// header. Headers vary in length, so there may be unused bytes at the front:
//
//	| unused | header | payload |
//	0        start    maxHeaderSize
//
// A sealed buffer must not be modified while it's shared between the peers'
// send queues.
type buffer struct {
	b     []byte
	start int          // offset of the sealed frame in b
	refs  atomic.Int32 // starts at 1; the last release returns the buffer to its pool
	pool  *sync.Pool
}

var tinyPool, smallPool, largePool sync.Pool

// newBuffer returns an empty buffer from pool, allocating size bytes if the
// pool has none. The caller must release it.
func newBuffer(pool *sync.Pool, size int) *buffer {
	b, _ := pool.Get().(*buffer)
	if b == nil {
		b = &buffer{b: make([]byte, size), pool: pool}
	}
	b.b, b.start = b.b[:maxHeaderSize], 0
	b.refs.Store(1)
	return b
}

func newTinyBuffer() *buffer  { return newBuffer(&tinyPool, tinySize) }
func newSmallBuffer() *buffer { return newBuffer(&smallPool, smallSize) }
func newLargeBuffer() *buffer { return newBuffer(&largePool, largeSize) }

// fill appends as much of p as fits and returns the number of bytes copied.
func (b *buffer) fill(p []byte) int {
	n := copy(b.b[len(b.b):cap(b.b)], p)
	b.b = b.b[:len(b.b)+n]
	return n
}

// readFrom replaces the payload with as much of src as fits. It returns the
// same values as io.ReadFull.
func (b *buffer) readFrom(src io.Reader) (int, error) {
	n, err := io.ReadFull(src, b.b[maxHeaderSize:cap(b.b)])
	b.b = b.b[:maxHeaderSize+n]
	return n, err
}

func (b *buffer) isFull() bool      { return len(b.b) == cap(b.b) }
func (b *buffer) payload() []byte   { return b.b[maxHeaderSize:] }
func (b *buffer) frame() []byte     { return b.b[b.start:] }
func (b *buffer) memorySize() int64 { return int64(cap(b.b)) }
func (b *buffer) retain()           { b.refs.Add(1) }

func (b *buffer) release() {
	if b.refs.Add(-1) == 0 {
		b.pool.Put(b)
	}
}
