package simulation

import (
	"errors"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"mailraft/member/datadir"
)

// The simulation must show that members sync what they promise, and survive a bad disk. This file has a disk in memory that
// can stall, fill up, fail, and lose unsynced data in a crash.

// diskFault is a fault of a disk.
type diskFault int

const (
	diskLow           diskFault = iota + 1 // below the configured minimum: new mail is refused
	diskContentFull                        // writes of content fail
	diskFailing                            // the next sync fails
	diskFull                               // all writes fail
	diskUnsafe                             // syncs of content do nothing, to prove that the checks notice
	diskSlow                               // each sync takes slowSync
	diskFrozen                             // no sync ends
	diskContentFrozen                      // no sync of content ends
)

const slowSync = 4 * time.Second

// disk is the disk of a machine. After a crash it has only the data that was synced,
// and possibly some of the rest.
type disk struct {
	mu        sync.Mutex
	fs        *vfs.MemFS
	log       *logDisk
	rng       *rand.Rand
	stalled   time.Time     // syncs block until then
	slow      time.Duration // each sync takes that much longer
	diskFault diskFault
	syncs     atomic.Int64

	// In episodes, a member also has files that the product can keep only on the file system of the host.
	identity    *datadir.Identity // nil before the first start
	inFlightDir string            // of the last process
}

func newDisk(seed int64) *disk {
	return &disk{fs: vfs.NewCrashableMem(), log: newLogDisk(), rng: rand.New(rand.NewPCG(uint64(seed), 0))}
}

// crash discards a random part of the unsynced data. Processes that still have
// the old disk open write to a copy that is never read again.
func (d *disk) crash() {
	d.mu.Lock()
	defer d.mu.Unlock()
	kept := []int{0, 30, 70, 100}[d.rng.IntN(4)]
	d.fs = d.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: d.rng})
	d.log = d.log.crash(d.rng)
	d.stalled = time.Time{}
	if d.diskFault != diskUnsafe && d.diskFault != diskFull {
		d.diskFault = 0
	}
}

func (d *disk) set(t diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.diskFault != diskUnsafe {
		d.diskFault = t
	}
}

func (d *disk) is(t diskFault) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.diskFault == t
}

func (d *disk) stall(length time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalled = time.Now().Add(length)
}

// open gives a process access to the disk until gone is closed.
func (d *disk) open(gone <-chan struct{}, fatal func(error)) (vfs.FS, *logHandle) {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := &handle{disk: d, gone: gone, fatal: fatal}
	files := &faulty{FS: errorfs.Wrap(d.fs, errorfs.InjectorFunc(h.injectFault)), handle: h}
	return files, &logHandle{logDisk: d.log, handle: h, fatal: fatal}
}

// handle is the access of one process to a disk.
type handle struct {
	disk  *disk
	gone  <-chan struct{}
	fatal func(error)
}

func (h *handle) ended() bool {
	select {
	case <-h.gone:
		return true
	default:
		return false
	}
}

var errSync = errors.New("simulated disk I/O error")

// sync waits as long as a real sync takes, and fails if the disk does. The caller must
// hold no lock that other goroutines wait for, because virtual time stands still while a
// goroutine is blocked on a mutex.
func (h *handle) sync() error {
	d := h.disk
	d.mu.Lock()
	wait := d.slow + time.Duration(100+d.rng.IntN(3000))*time.Microsecond
	if until := time.Until(d.stalled); until > wait {
		wait = until
	}
	if d.diskFault == diskSlow {
		wait = slowSync
	}
	d.mu.Unlock()
	h.pause(wait)
	h.pauseWhile(diskFrozen)
	return h.failSync()
}

// pauseWhile waits until the disk no longer has a fault, or the process ends.
func (h *handle) pauseWhile(t diskFault) {
	for h.disk.is(t) && !h.ended() {
		h.pause(time.Second)
	}
}

// failSync returns an error if the disk is to fail at the next sync.
func (h *handle) failSync() error {
	d := h.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.diskFault == diskFailing && !h.ended() {
		d.diskFault = 0
		return errSync
	}
	return nil
}

func (h *handle) pause(wait time.Duration) {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-t.C:
	case <-h.gone:
	}
}

// injectFault injects faults into file operations.
//
// Pebble can hold locks while it writes or syncs its write-ahead log, and panics with
// these locks if that fails. Goroutines that wait for them would stop virtual time. So
// syncs of this log take no time, and its errors end the process here.
func (h *handle) injectFault(op errorfs.Op) error {
	if h.ended() {
		return nil
	}
	content, wal, journal := strings.HasSuffix(op.Path, ".seg"), strings.HasSuffix(op.Path, ".log"), strings.HasSuffix(op.Path, ".journal")
	switch op.Kind {
	case errorfs.OpFileWrite, errorfs.OpFileWriteAt, errorfs.OpCreate:
		switch {
		case content || journal || !h.disk.is(diskFull): // segment and logHandle inject their own errors
		case wal:
			h.fatal(syscall.ENOSPC)
		default:
			return syscall.ENOSPC
		}
	case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
		h.disk.syncs.Add(1)
		switch {
		case content:
			h.pauseWhile(diskContentFrozen)
			return h.sync()
		case journal:
			return h.sync()
		case wal:
			if err := h.failSync(); err != nil {
				h.fatal(err)
			}
		}
	}
	return nil
}

// faulty is a file system with limited space whose content files can lose syncs.
type faulty struct {
	*errorfs.FS
	handle *handle
}

// GetDiskUsage implements vfs.FS.
func (f *faulty) GetDiskUsage(string) (vfs.DiskUsage, error) {
	f.handle.disk.mu.Lock()
	defer f.handle.disk.mu.Unlock()
	u := vfs.DiskUsage{TotalBytes: 1 << 40, AvailBytes: 1 << 39}
	if t := f.handle.disk.diskFault; t == diskLow || t == diskContentFull || t == diskFull {
		u.AvailBytes = 0
	}
	return u, nil
}

// OpenReadWrite implements vfs.FS.
func (f *faulty) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.OpenReadWrite(name, c, o...)
	if err == nil && path.Ext(name) == ".seg" {
		file = segment{File: file, handle: f.handle}
	}
	return file, err
}

// segment is a content file. It cannot grow while the disk is full, and its syncs
// do nothing while the disk is unsafe.
type segment struct {
	vfs.File
	handle *handle
}

func (s segment) is(t diskFault) bool { return s.handle.disk.is(t) }

// WriteAt implements vfs.File.
func (s segment) WriteAt(p []byte, off int64) (int, error) {
	if (s.is(diskContentFull) || s.is(diskFull)) && !s.handle.ended() {
		if info, err := s.File.Stat(); err != nil || off+int64(len(p)) > info.Size() {
			return 0, errors.Join(err, syscall.ENOSPC)
		}
	}
	return s.File.WriteAt(p, off)
}

// SyncData implements vfs.File.
func (s segment) SyncData() error {
	if s.is(diskUnsafe) {
		return nil
	}
	return s.File.SyncData()
}

// Sync implements vfs.File.
func (s segment) Sync() error {
	if s.is(diskUnsafe) {
		return nil
	}
	return s.File.Sync()
}
