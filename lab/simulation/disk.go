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

// This file provides an in-memory disk that can stall, fill up, fail, and lose
// unsynced data in a crash. It lets the simulation verify that members sync
// everything they acknowledge and survive disk failures.

// diskFault is a disk's current failure mode. Zero means healthy.
type diskFault int

const (
	diskLow           diskFault = iota + 1 // free space is below the minimum, so new mail isn't accepted
	diskContentFull                        // content writes fail
	diskFailing                            // the next sync fails
	diskFull                               // all writes fail
	diskUnsafe                             // content syncs are no-ops, to prove that the checks catch lost data
	diskSlow                               // each sync takes slowSync
	diskFrozen                             // all syncs hang
	diskContentFrozen                      // content syncs hang
)

const slowSync = 4 * time.Second

// disk is a machine's simulated disk. A crash preserves all synced data and a
// random portion of the rest.
type disk struct {
	mu           sync.Mutex
	fs           *vfs.MemFS
	log          *logDisk
	rng          *rand.Rand
	stalledUntil time.Time     // syncs block until this time
	syncDelay    time.Duration // extra latency for each sync
	diskFault    diskFault
	syncs        atomic.Int64

	// Scenarios also use files that mailraft can only store on the real file system.
	identity    *datadir.Identity // nil until the first start
	inFlightDir string            // holds the most recent process's in-flight delivery record
}

func newDisk(seed int64) *disk {
	return &disk{fs: vfs.NewCrashableMem(), log: newLogDisk(), rng: rand.New(rand.NewPCG(uint64(seed), 0))}
}

// crash discards a random portion of the unsynced data. The disk continues with
// a clone of its files, so any further writes by the crashed process have no
// effect.
func (d *disk) crash() {
	d.mu.Lock()
	defer d.mu.Unlock()
	kept := []int{0, 30, 70, 100}[d.rng.IntN(4)]
	d.fs = d.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: d.rng})
	d.log = d.log.crash(d.rng)
	d.stalledUntil = time.Time{}
	if d.diskFault != diskUnsafe && d.diskFault != diskFull {
		d.diskFault = 0
	}
}

func (d *disk) setFault(t diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.diskFault != diskUnsafe {
		d.diskFault = t
	}
}

func (d *disk) hasFault(t diskFault) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.diskFault == t
}

func (d *disk) stall(length time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalledUntil = time.Now().Add(length)
}

// open returns the file system and Raft log for a process to use. gone must be
// closed when that process exits.
func (d *disk) open(gone <-chan struct{}, fatal func(error)) (vfs.FS, *logHandle) {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := &handle{disk: d, gone: gone, fatal: fatal}
	files := &faultyFS{FS: errorfs.Wrap(d.fs, errorfs.InjectorFunc(h.injectFault)), handle: h}
	return files, &logHandle{logDisk: d.log, handle: h, fatal: fatal}
}

// handle is one process's reference to a disk.
type handle struct {
	disk  *disk
	gone  <-chan struct{}
	fatal func(error)
}

func (h *handle) exited() bool {
	select {
	case <-h.gone:
		return true
	default:
		return false
	}
}

var errSync = errors.New("simulated disk I/O error")

// sync simulates the latency of a sync, including any injected stall or
// failure. The caller must not hold a lock that other goroutines might wait
// for, because virtual time can't advance while a goroutine is blocked on a
// mutex.
func (h *handle) sync() error {
	d := h.disk
	d.mu.Lock()
	wait := d.syncDelay + time.Duration(100+d.rng.IntN(3000))*time.Microsecond
	if until := time.Until(d.stalledUntil); until > wait {
		wait = until
	}
	if d.diskFault == diskSlow {
		wait = slowSync
	}
	d.mu.Unlock()
	h.sleep(wait)
	h.blockWhile(diskFrozen)
	return h.failSync()
}

// blockWhile blocks until the disk no longer has fault t or the process exits.
func (h *handle) blockWhile(t diskFault) {
	for h.disk.hasFault(t) && !h.exited() {
		h.sleep(time.Second)
	}
}

// failSync returns an error if the diskFailing fault is set, and clears the fault.
func (h *handle) failSync() error {
	d := h.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.diskFault == diskFailing && !h.exited() {
		d.diskFault = 0
		return errSync
	}
	return nil
}

func (h *handle) sleep(wait time.Duration) {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-t.C:
	case <-h.gone:
	}
}

// injectFault is the errorfs hook that applies the disk's faults to file
// operations.
//
// Pebble's write-ahead log needs special treatment. Pebble may hold locks while
// writing or syncing it, and panics without releasing them on failure. Any
// goroutine waiting on those locks would stop virtual time. We therefore make
// WAL syncs instantaneous, and kill the process here instead of returning an
// error.
func (h *handle) injectFault(op errorfs.Op) error {
	if h.exited() {
		return nil
	}
	content, wal, journal := strings.HasSuffix(op.Path, ".seg"), strings.HasSuffix(op.Path, ".log"), strings.HasSuffix(op.Path, ".journal")
	switch op.Kind {
	case errorfs.OpFileWrite, errorfs.OpFileWriteAt, errorfs.OpCreate:
		switch {
		case content || journal || !h.disk.hasFault(diskFull): // segment and logHandle inject their own errors
		case wal:
			h.fatal(syscall.ENOSPC)
		default:
			return syscall.ENOSPC
		}
	case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
		h.disk.syncs.Add(1)
		switch {
		case content:
			h.blockWhile(diskContentFrozen)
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

// faultyFS is a file system that can report being out of space, and wraps
// content files in segment.
type faultyFS struct {
	*errorfs.FS
	handle *handle
}

// GetDiskUsage implements vfs.FS.
func (f *faultyFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	f.handle.disk.mu.Lock()
	defer f.handle.disk.mu.Unlock()
	u := vfs.DiskUsage{TotalBytes: 1 << 40, AvailBytes: 1 << 39}
	if t := f.handle.disk.diskFault; t == diskLow || t == diskContentFull || t == diskFull {
		u.AvailBytes = 0
	}
	return u, nil
}

// OpenReadWrite implements vfs.FS.
func (f *faultyFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.OpenReadWrite(name, c, o...)
	if err == nil && path.Ext(name) == ".seg" {
		file = segment{File: file, handle: f.handle}
	}
	return file, err
}

// segment is a content file. It can't grow while the disk is full, and ignores
// syncs under diskUnsafe.
type segment struct {
	vfs.File
	handle *handle
}

func (s segment) hasFault(t diskFault) bool { return s.handle.disk.hasFault(t) }

// WriteAt implements vfs.File.
func (s segment) WriteAt(p []byte, off int64) (int, error) {
	if (s.hasFault(diskContentFull) || s.hasFault(diskFull)) && !s.handle.exited() {
		if info, err := s.File.Stat(); err != nil || off+int64(len(p)) > info.Size() {
			return 0, errors.Join(err, syscall.ENOSPC)
		}
	}
	return s.File.WriteAt(p, off)
}

// SyncData implements vfs.File.
func (s segment) SyncData() error {
	if s.hasFault(diskUnsafe) {
		return nil
	}
	return s.File.SyncData()
}

// Sync implements vfs.File.
func (s segment) Sync() error {
	if s.hasFault(diskUnsafe) {
		return nil
	}
	return s.File.Sync()
}
