package datadir

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Package build compiles this file into a variant of mailraft, so that tests can make the disk of a running member slow or
// faulty. The released program does not contain it.

var errTestDisk = errors.New("write error injected by MAILRAFT_TEST_DISK")

// testDisk returns a file system that is slow, freezes or fails, as configured in the file
// that an environment variable names.
func testDisk(variable string) vfs.FS {
	path := os.Getenv(variable)
	if path == "" {
		return vfs.Default
	}
	return &badDisk{vfs.Default, path}
}

type badDisk struct {
	vfs.FS
	path string // of the file with the configured fault
}

// disturb delays a write or a sync, or returns the error that a write must fail with.
func (d *badDisk) disturb(sync bool) error {
	b, err := os.ReadFile(d.path)
	for err == nil && string(b) == "freeze" {
		time.Sleep(200 * time.Millisecond)
		b, err = os.ReadFile(d.path)
	}
	text := strings.TrimSpace(string(b))
	switch {
	case err != nil:
		return fmt.Errorf("MAILRAFT_TEST_DISK: %w", err)
	case text == "":
		return nil
	case text == "fail":
		return errTestDisk
	}
	late, err := time.ParseDuration(text)
	if err == nil && sync {
		time.Sleep(late)
	}
	return err
}

func (d *badDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &badFile{f, d}, nil
}

func (d *badDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return d.wrap(d.FS.Create(name, c))
}

func (d *badDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	return d.wrap(d.FS.OpenReadWrite(name, c, o...))
}

func (d *badDisk) ReuseForWrite(was, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return d.wrap(d.FS.ReuseForWrite(was, name, c))
}

type badFile struct {
	vfs.File
	disk *badDisk
}

func (f *badFile) Write(p []byte) (int, error) {
	if err := f.disk.disturb(false); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}

func (f *badFile) WriteAt(p []byte, off int64) (int, error) {
	if err := f.disk.disturb(false); err != nil {
		return 0, err
	}
	return f.File.WriteAt(p, off)
}

func (f *badFile) Sync() error {
	if err := f.disk.disturb(true); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *badFile) SyncData() error {
	if err := f.disk.disturb(true); err != nil {
		return err
	}
	return f.File.SyncData()
}

func (f *badFile) SyncTo(n int64) (bool, error) {
	if err := f.disk.disturb(true); err != nil {
		return false, err
	}
	return f.File.SyncTo(n)
}
