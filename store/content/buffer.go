package content

import "sync"

// buffer holds one record: space for the header, followed by the data. Buffers
// are pooled because every read or write of a message needs one.
type buffer struct {
	record []byte // headerLen bytes of header, then the data
	class  int    // index into sizeClasses
}

// sizeClasses lists the data capacities of pooled buffers. If every buffer had
// the maximum size (maxChunk, 256 KiB), thousands of slow SMTP sessions would
// each hold that much memory even for a small message.
var sizeClasses = [...]int{4 << 10, 16 << 10, 64 << 10, maxChunk}

// pools holds the free buffers for each size class.
var pools [len(sizeClasses)]sync.Pool

// newBuffer returns an empty buffer with capacity for at least n bytes of data.
// n must not exceed maxChunk.
func newBuffer(n int) *buffer {
	class := 0
	for n > sizeClasses[class] {
		class++
	}
	if b, ok := pools[class].Get().(*buffer); ok {
		b.record = b.record[:headerLen]
		return b
	}
	return &buffer{record: make([]byte, headerLen, headerLen+sizeClasses[class]), class: class}
}

// free returns b to its pool. It does nothing if b is nil.
func (b *buffer) free() {
	if b != nil {
		pools[b.class].Put(b)
	}
}

func (b *buffer) data() []byte { return b.record[headerLen:] }

// grow returns a larger buffer containing b's data, with capacity for at least
// n bytes. It frees b.
func (b *buffer) grow(n int) *buffer {
	larger := newBuffer(max(n, sizeClasses[b.class]+1))
	larger.record = append(larger.record, b.data()...)
	b.free()
	return larger
}
