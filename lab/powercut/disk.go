package powercut

import (
	"maps"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"
)

// pageSize is the unit that the disk writes completely or not at all. XFS does not start after
// a power cut if a smaller unit of its metadata was written.
const pageSize = 4096

// page is the content of one page. It never changes. Nil is a page of zeros.
type page *[pageSize]byte

// disk is the content of a disk with a volatile write cache. It is safe for concurrent use.
type disk struct {
	size int64

	mu    sync.Mutex
	pages map[int64]page
	// unflushed has the earlier contents of each page that was written since the last flush.
	// The first one is durable.
	unflushed map[int64][]page
	off       bool // the power was cut
}

func newDisk(size int64) *disk {
	return &disk{size: size, pages: map[int64]page{}, unflushed: map[int64][]page{}}
}

// write writes b to the cache. It returns EIO after the power was cut.
func (d *disk) write(b []byte, off int64) syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		return syscall.EIO
	}
	for len(b) > 0 {
		n, at := off/pageSize, off%pageSize
		old, changed := d.pages[n], new([pageSize]byte)
		if old != nil {
			*changed = *old
		}
		k := copy(changed[at:], b)
		d.unflushed[n] = append(d.unflushed[n], old)
		d.pages[n] = changed
		b, off = b[k:], off+int64(k)
	}
	return 0
}

// read fills b with the newest data.
func (d *disk) read(b []byte, off int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(b) > 0 {
		p := d.pages[off/pageSize]
		if p == nil {
			p = new([pageSize]byte)
		}
		k := copy(b, p[off%pageSize:])
		b, off = b[k:], off+int64(k)
	}
}

// flush makes all data durable. It returns EIO after the power was cut.
func (d *disk) flush() syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		return syscall.EIO
	}
	clear(d.unflushed)
	return 0
}

// awaitWrites waits for a moment until n writes are not flushed yet. Members flush so often
// that the cache is empty most of the time.
func (d *disk) awaitWrites(n int) {
	for range 2000 {
		d.mu.Lock()
		waiting := len(d.unflushed)
		d.mu.Unlock()
		if waiting >= n {
			return
		}
		time.Sleep(100 * time.Microsecond)
	}
}

// cutPower ends the use of the disk, and returns a disk with the data that has survived. keep
// is the probability that a page has its newest content if it was not flushed.
func (d *disk) cutPower(rng *rand.Rand, keep float64) (after *disk, lost int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.off = true
	after = newDisk(d.size)
	after.pages = maps.Clone(d.pages)
	for n, old := range d.unflushed {
		if rng.Float64() < keep {
			continue
		}
		lost++
		after.pages[n] = old[rng.IntN(len(old))]
	}
	return after, lost
}
