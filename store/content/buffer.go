package content

import "sync"

// buffer holds one record of a segment file: space for the header, then the data. Buffers are reused,
// because each message that is written or read needs one.
type buffer struct {
	b     []byte // headerLen bytes, then the data
	class int    // index in classes
}

// classes are the sizes of buffers. There are four, so that thousands of slow sessions with small
// messages do not need 256 KiB each.
var classes = [...]int{4 << 10, 16 << 10, 64 << 10, chunkMax}

// pools has the free buffers of each size.
var pools [len(classes)]sync.Pool

// newBuffer returns an empty buffer for at least n bytes of data.
func newBuffer(n int) *buffer {
	class := 0
	for n > classes[class] {
		class++
	}
	if b, ok := pools[class].Get().(*buffer); ok {
		b.b = b.b[:headerLen]
		return b
	}
	return &buffer{b: make([]byte, headerLen, headerLen+classes[class]), class: class}
}

func (b *buffer) free() {
	if b != nil {
		pools[b.class].Put(b)
	}
}

func (b *buffer) data() []byte { return b.b[headerLen:] }

// grow moves the data to a larger buffer for at least n bytes, and frees b.
func (b *buffer) grow(n int) *buffer {
	larger := newBuffer(max(n, classes[b.class]+1))
	larger.b = append(larger.b, b.data()...)
	b.free()
	return larger
}
