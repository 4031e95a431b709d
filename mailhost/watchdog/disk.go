package watchdog

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize"
)

// This file checks for full, read-only or unresponsive mail disks. Only the
// user database knows where mailboxes are stored, so we check the disks of a
// few sample users. userProbe (users.go) looks them up and leaves their
// directories in Watchdog.mailDirs.

const (
	diskTimeout = 3 * time.Second

	// A disk is low on space if less than 1/lowSpaceDivisor (5%) of its bytes
	// or inodes are free, unless it still has ampleBytes or ampleInodes left.
	lowSpaceDivisor = 20
	ampleBytes      = 20 << 30
	ampleInodes     = 1_000_000

	// A disk is full below these thresholds. Free space rarely stays at zero,
	// because Dovecot deletes any message that it couldn't finish writing.
	fullBytes  = 1 << 20
	fullInodes = 10

	readOnlyFlag = 1 // ST_RDONLY in statfs(2)
)

// disk describes the file system that contains dir.
type disk struct {
	dir                     string
	device                  uint64
	freeBytes, totalBytes   uint64
	freeInodes, totalInodes uint64 // both zero on Btrfs, which has no inode limit
	isReadOnly              bool
}

// checkDisks returns a finding for the first mail disk that has a problem. It
// also records the free and total space for the next report, using that disk
// or, if all are healthy, the one with the least free space.
func (w *Watchdog) checkDisks(ctx context.Context, _ runInfo) (found []api.Finding) {
	w.mu.Lock()
	dirs := w.mailDirs
	w.mu.Unlock()

	disks, found := w.readDisks(ctx, dirs)

	var reported disk
	for _, d := range disks {
		if len(found) > 0 {
			break
		}
		found = d.findings()
		hasLeastSpace := reported.totalBytes == 0 || d.freeBytes < reported.freeBytes
		if len(found) > 0 || hasLeastSpace {
			reported = d
		}
	}

	w.updateReport(func(r *api.ServerReport) {
		r.DiskFree, r.DiskTotal = int64(reported.freeBytes), int64(reported.totalBytes)
	})
	return found
}

// readDisks returns one disk for each device that dirs are on, or a finding for
// the first directory that can't be read.
func (w *Watchdog) readDisks(ctx context.Context, dirs []string) (disks []disk, found []api.Finding) {
	for _, dir := range dirs {
		d, err := w.readDisk(ctx, "check", dir)
		if err != nil {
			return nil, newFinding(api.FindingDiskUnusable, "%s: %v", dir, err)
		}
		disks = addDisk(disks, d)
	}
	return disks, nil
}

// addDisk adds d to disks, keeping only the entry with the most free space for
// each device. A directory with a project quota reports what's left of its
// quota, which would understate the free space on the device.
func addDisk(disks []disk, d disk) []disk {
	i := slices.IndexFunc(disks, func(other disk) bool { return other.device == d.device })
	switch {
	case i < 0:
		disks = append(disks, d)
	case d.freeBytes > disks[i].freeBytes:
		disks[i] = d
	}
	return disks
}

// findings returns d's most serious problem, or nil if it's healthy.
func (d disk) findings() []api.Finding {
	hasBytes, hasInodes := d.totalBytes > 0, d.totalInodes > 0
	switch {
	case d.isReadOnly:
		return newFinding(api.FindingDiskUnusable, "%s is read-only", d.dir)
	case hasBytes && d.freeBytes < fullBytes:
		return newFinding(api.FindingDiskUnusable, "%s is full", d.dir)
	case hasInodes && d.freeInodes < fullInodes:
		return newFinding(api.FindingDiskUnusable, "%s has no free inodes", d.dir)
	case d.freeBytes < min(d.totalBytes/lowSpaceDivisor, ampleBytes):
		return newFinding(api.FindingDiskLow, "%s has %s of %s free", d.dir, humanize.Bytes(d.freeBytes), humanize.Bytes(d.totalBytes))
	case d.freeInodes < min(d.totalInodes/lowSpaceDivisor, ampleInodes):
		return newFinding(api.FindingDiskLow, "%s has %d of %d inodes free", d.dir, d.freeInodes, d.totalInodes)
	}
	return nil
}

// readDisk is like statDisk, but gives up after diskTimeout, since a failed
// disk can block a system call forever.
//
// caller is an arbitrary label for the calling check. If an earlier read with
// the same caller and dir is still running, readDisk fails immediately rather
// than block another thread. Each check uses its own label, so that two of them
// can read a healthy directory at the same time.
func (w *Watchdog) readDisk(ctx context.Context, caller, dir string) (disk, error) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	return await(ctx, &w.guard, caller+" "+dir, func() (disk, error) { return statDisk(dir) })
}

// statDisk describes the disk that contains dir. If dir is missing or
// inaccessible, it uses the nearest accessible parent.
func statDisk(dir string) (disk, error) {
	var s syscall.Statfs_t
	var file syscall.Stat_t
	err := syscall.Stat(dir, &file) // statfs alone still succeeds on a file system that has shut down
	if err == nil {
		err = syscall.Statfs(dir, &s)
	}

	// A new user's directory doesn't exist yet, and NFS may deny root access to
	// a home directory.
	isInaccessible := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR)
	if parent := filepath.Dir(dir); isInaccessible && parent != dir {
		return statDisk(parent)
	}

	return disk{
		dir:         dir,
		device:      uint64(file.Dev),
		freeBytes:   s.Bavail * uint64(s.Bsize),
		totalBytes:  s.Blocks * uint64(s.Bsize),
		freeInodes:  s.Ffree,
		totalInodes: s.Files,
		isReadOnly:  s.Flags&readOnlyFlag != 0,
	}, err
}
