package maildir

import (
	"os"

	"mailraft/internal/files"
)

// disk makes changes durable, which a delivery must do before it reports success. It is an
// interface so that tests can make it fail, and can see what would survive a power failure.
type disk interface {
	SyncFile(f *os.File) error
	SyncDir(path string) error // makes the names in a directory durable
}

type realDisk struct{}

func (realDisk) SyncFile(f *os.File) error { return f.Sync() }

func (realDisk) SyncDir(path string) error { return files.SyncDir(path) }
