package home

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Disk is the room on a file system.
type Disk struct {
	Host, MountPoint   string
	FreeBytes          uint64 // for users other than root
	Inodes, FreeInodes uint64 // both are zero for Btrfs
}

// MeasureDisk returns the disk on which a path is, or would be created.
func MeasureDisk(path string) (Disk, error) {
	for !exists(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}

	var room unix.Statfs_t
	if err := unix.Statfs(path, &room); err != nil {
		return Disk{}, &os.PathError{Op: "statfs", Path: path, Err: err}
	}

	d := Disk{MountPoint: findMountPoint(path), FreeBytes: room.Bavail * uint64(room.Bsize), Inodes: room.Files, FreeInodes: room.Ffree}
	d.Host, _ = os.Hostname() // it only completes a message
	return d, nil
}

// findMountPoint returns the topmost directory above a path that is on the same file system.
func findMountPoint(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}

	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		var own, parent unix.Stat_t
		if unix.Stat(path, &own) != nil || unix.Stat(filepath.Dir(path), &parent) != nil || own.Dev != parent.Dev {
			break
		}
	}
	return path
}
