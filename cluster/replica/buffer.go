package replica

import (
	"io"
	"sync"
	"sync/atomic"
)

// Every byte of every message passes through these buffers on its way to the other members. They
// are pooled and shared, so that the bytes are copied once, however many peers there are.

// Sizes of buffers, including the header. An upload begins with a small buffer,
// because most mail fits into one and many sessions have sent little so far. A
// large buffer is four TLS records.
const (
	tinySize  = 64 // for frames without a payload
	smallSize = 16 << 10
	largeSize = 64 << 10
)

// buffer holds one frame. Its first headMax bytes are reserved for the header,
// which seal writes when the payload is complete. A sealed buffer never changes,
// so the queues of all peers share it. The last free returns it to its pool.
type buffer struct {
	b     []byte
	start int          // the sealed frame begins at this offset in b
	refs  atomic.Int32 // 1 for the creator, and 1 for each retain
	pool  *sync.Pool
}

var tinyPool, smallPool, largePool sync.Pool

func newBuffer(pool *sync.Pool, size int) *buffer {
	b, _ := pool.Get().(*buffer)
	if b == nil {
		b = &buffer{b: make([]byte, size), pool: pool}
	}
	b.b, b.start = b.b[:headMax], 0
	b.refs.Store(1)
	return b
}

func newTinyBuffer() *buffer  { return newBuffer(&tinyPool, tinySize) }
func newSmallBuffer() *buffer { return newBuffer(&smallPool, smallSize) }
func newLargeBuffer() *buffer { return newBuffer(&largePool, largeSize) }

// fill appends as much of p as fits and returns the number of bytes.
func (b *buffer) fill(p []byte) int {
	n := copy(b.b[len(b.b):cap(b.b)], p)
	b.b = b.b[:len(b.b)+n]
	return n
}

// readFrom replaces the payload by as many bytes of src as fit. Its results are those of io.ReadFull.
func (b *buffer) readFrom(src io.Reader) (int, error) {
	n, err := io.ReadFull(src, b.b[headMax:cap(b.b)])
	b.b = b.b[:headMax+n]
	return n, err
}

func (b *buffer) isFull() bool      { return len(b.b) == cap(b.b) }
func (b *buffer) payload() []byte   { return b.b[headMax:] }
func (b *buffer) frame() []byte     { return b.b[b.start:] }
func (b *buffer) memorySize() int64 { return int64(cap(b.b)) }
func (b *buffer) retain()           { b.refs.Add(1) }

func (b *buffer) free() {
	if b.refs.Add(-1) == 0 {
		b.pool.Put(b)
	}
}
