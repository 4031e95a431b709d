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

// Only the user database knows where the mailboxes are. So this file looks at the disks of the users that have worked.

const (
	diskTimeout = 3 * time.Second

	// A disk is low if less than a twentieth is free, unless that is still much.
	lowShare    = 20
	ampleBytes  = 20 << 30
	ampleInodes = 1_000_000

	// A full disk is rarely at zero, because Dovecot removes a message that it could not finish.
	fullBytes  = 1 << 20
	fullInodes = 10

	readOnlyFlag = 1 // ST_RDONLY in statfs(2)
)

// disk describes the file system of a directory.
type disk struct {
	dir                string
	device             uint64
	freeBytes, bytes   uint64
	freeInodes, inodes uint64 // Btrfs reports no inodes
	isReadOnly         bool
}

// checkDisks reports the first disk with a fault, or else measures the one with the least room.
func (w *Watchdog) checkDisks(ctx context.Context, _ turn) (found []api.Finding) {
	w.mu.Lock()
	dirs := w.mailDirs
	w.mu.Unlock()

	disks, found := w.readDisks(ctx, dirs)

	var shown disk
	for _, d := range disks {
		if len(found) > 0 {
			break
		}
		found = d.judge()
		hasLeastRoom := shown.bytes == 0 || d.freeBytes < shown.freeBytes
		if len(found) > 0 || hasLeastRoom {
			shown = d
		}
	}

	w.measure(func(r *api.ServerReport) { r.DiskFree, r.DiskTotal = int64(shown.freeBytes), int64(shown.bytes) })
	return found
}

// readDisks returns the disks of the directories, or a finding for the first one that fails.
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

// addDisk keeps one entry for each device. A directory with a project quota shows only the room of that quota, so the
// directory with the most room speaks for the device.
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

func (d disk) judge() []api.Finding {
	hasBytes, hasInodes := d.bytes > 0, d.inodes > 0
	switch {
	case d.isReadOnly:
		return newFinding(api.FindingDiskUnusable, "%s is read-only", d.dir)
	case hasBytes && d.freeBytes < fullBytes:
		return newFinding(api.FindingDiskUnusable, "%s is full", d.dir)
	case hasInodes && d.freeInodes < fullInodes:
		return newFinding(api.FindingDiskUnusable, "%s has no free inodes", d.dir)
	case d.freeBytes < min(d.bytes/lowShare, ampleBytes):
		return newFinding(api.FindingDiskLow, "%s has %s of %s free", d.dir, humanize.Bytes(d.freeBytes), humanize.Bytes(d.bytes))
	case d.freeInodes < min(d.inodes/lowShare, ampleInodes):
		return newFinding(api.FindingDiskLow, "%s has %d of %d inodes free", d.dir, d.freeInodes, d.inodes)
	}
	return nil
}

// readDisk describes the disk on which a directory is, or would be created. A broken disk can block a system call for ever, so await
// runs statDisk in a goroutine, and returns an error after diskTimeout. It also fails at once while w.guard shows that a call with
// the same key still runs. The key includes the caller, so that two callers that overlap by chance do not fail each other.
func (w *Watchdog) readDisk(ctx context.Context, caller, dir string) (disk, error) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	return await(ctx, &w.guard, caller+" "+dir, func() (disk, error) { return statDisk(dir) })
}

func statDisk(dir string) (disk, error) {
	var s syscall.Statfs_t
	var file syscall.Stat_t
	err := syscall.Stat(dir, &file) // a file system that has shut down still answers statfs
	if err == nil {
		err = syscall.Statfs(dir, &s)
	}

	// A new user has no directory yet, and NFS may keep root out of a home.
	isHidden := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR)
	if parent := filepath.Dir(dir); isHidden && parent != dir {
		return statDisk(parent)
	}

	return disk{
		dir:        dir,
		device:     uint64(file.Dev),
		freeBytes:  s.Bavail * uint64(s.Bsize),
		bytes:      s.Blocks * uint64(s.Bsize),
		freeInodes: s.Ffree,
		inodes:     s.Files,
		isReadOnly: s.Flags&readOnlyFlag != 0,
	}, err
}
