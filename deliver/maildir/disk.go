package maildir

import (
	"os"

	"mailraft/internal/files"
)

// disk provides the fsync operations that a delivery must complete before
// reporting success. It's an interface so that tests can inject errors and
// track what would survive a power failure.
type disk interface {
	SyncFile(f *os.File) error
	SyncDir(path string) error // makes the directory's entries durable
}

type realDisk struct{}

func (realDisk) SyncFile(f *os.File) error { return f.Sync() }

func (realDisk) SyncDir(path string) error { return files.SyncDir(path) }
