package userfiles

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Disk is the room on a file system.
type Disk struct {
	Host       string `json:"Host"`
	MountPoint string `json:"MountPoint"`
	FreeBytes  uint64 `json:"FreeBytes"` // for users other than root
	Inodes     uint64 `json:"Inodes"`    // zero for Btrfs, as is FreeInodes
	FreeInodes uint64 `json:"FreeInodes"`
}

// MeasureDisks returns the disk on which each path is, or would be created. It leaves out the disks that it cannot measure.
func MeasureDisks(paths ...string) (disks []Disk) {
	host, _ := os.Hostname() // it only completes a message
	for _, path := range paths {
		for !exists(path) && path != filepath.Dir(path) {
			path = filepath.Dir(path)
		}

		var room unix.Statfs_t
		if unix.Statfs(path, &room) == nil {
			disks = append(disks, Disk{
				Host: host, MountPoint: findMountPoint(path),
				FreeBytes: room.Bavail * uint64(room.Bsize), Inodes: room.Files, FreeInodes: room.Ffree,
			})
		}
	}
	return disks
}

// findMountPoint returns the topmost directory above a path that is on the same file system.
func findMountPoint(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}

	for path != filepath.Dir(path) && !IsMountPoint(path) {
		path = filepath.Dir(path)
	}
	return path
}

// IsMountPoint reports whether a directory is on another file system than its parent. A symbolic link to another disk counts too.
func IsMountPoint(dir string) bool {
	var own, parent unix.Stat_t
	err := errors.Join(unix.Stat(dir, &own), unix.Stat(filepath.Dir(dir), &parent))
	return err == nil && own.Dev != parent.Dev
}
