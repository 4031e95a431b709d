package userfiles

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Disk describes the free space on a file system.
type Disk struct {
	Host       string `json:"Host"`
	MountPoint string `json:"MountPoint"`
	FreeBytes  uint64 `json:"FreeBytes"` // available to non-root users
	Inodes     uint64 `json:"Inodes"`    // total; on Btrfs, this and FreeInodes are zero
	FreeInodes uint64 `json:"FreeInodes"`
}

// MeasureDisks returns the file system that holds each path, or that would hold
// it if it were created. Paths that can't be measured are omitted.
func MeasureDisks(paths ...string) (disks []Disk) {
	host, _ := os.Hostname() // used only in messages
	for _, path := range paths {
		for !exists(path) && path != filepath.Dir(path) {
			path = filepath.Dir(path)
		}

		var stat unix.Statfs_t
		if unix.Statfs(path, &stat) == nil {
			disks = append(disks, Disk{
				Host: host, MountPoint: findMountPoint(path),
				FreeBytes: stat.Bavail * uint64(stat.Bsize), Inodes: stat.Files, FreeInodes: stat.Ffree,
			})
		}
	}
	return disks
}

// findMountPoint returns the mount point of the file system that contains path.
func findMountPoint(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}

	for path != filepath.Dir(path) && !IsMountPoint(path) {
		path = filepath.Dir(path)
	}
	return path
}

// IsMountPoint reports whether dir is on a different file system from its
// parent. A symbolic link to another disk also counts.
func IsMountPoint(dir string) bool {
	var own, parent unix.Stat_t
	err := errors.Join(unix.Stat(dir, &own), unix.Stat(filepath.Dir(dir), &parent))
	return err == nil && own.Dev != parent.Dev
}
