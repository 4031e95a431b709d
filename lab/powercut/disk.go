package powercut

import (
	"maps"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"
)

// pageSize is the disk's atomic write unit, in bytes. If writes could be torn
// at a finer granularity, XFS would fail to recover its metadata after a power
// failure.
const pageSize = 4096

// page is the immutable contents of one page. A nil page is all zeros.
type page *[pageSize]byte

// disk is an in-memory block device with a volatile write cache. It is safe for
// concurrent use.
type disk struct {
	size int64

	mu    sync.Mutex
	pages map[int64]page
	// unflushed holds the previous versions of each page written since the last
	// flush, oldest first. The first version is the durable one.
	unflushed  map[int64][]page
	poweredOff bool // set by cutPower
}

func newDisk(size int64) *disk {
	return &disk{size: size, pages: map[int64]page{}, unflushed: map[int64][]page{}}
}

// write writes b to the cache at offset off. It returns EIO once the power is off.
func (d *disk) write(b []byte, off int64) syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.poweredOff {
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

// read fills b from offset off, including any unflushed writes.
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

// flush makes all previous writes durable. It returns EIO once the power is off.
func (d *disk) flush() syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.poweredOff {
		return syscall.EIO
	}
	clear(d.unflushed)
	return 0
}

// awaitWrites waits until at least n pages are unflushed, giving up after about
// 200ms. Members flush so often that a randomly timed power failure would
// usually find the cache empty.
func (d *disk) awaitWrites(n int) {
	for range 2000 {
		d.mu.Lock()
		dirty := len(d.unflushed)
		d.mu.Unlock()
		if dirty >= n {
			return
		}
		time.Sleep(100 * time.Microsecond)
	}
}

// cutPower simulates a power failure, after which writes to d fail. Each
// unflushed page keeps its latest contents with probability keep, and otherwise
// reverts to a random earlier version. cutPower returns a new disk with the
// surviving data, and the number of pages that were reverted.
func (d *disk) cutPower(rng *rand.Rand, keep float64) (after *disk, lost int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.poweredOff = true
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
