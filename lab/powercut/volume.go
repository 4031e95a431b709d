package powercut

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Each member runs on a real file system, backed by a simulated disk that only
// guarantees flushed writes. This file formats and mounts that disk, and
// remounts whatever survives a power failure.

const diskSize = 1500 << 20 // sparse; only written pages use memory

// formats maps each supported file system type to its mkfs command line.
var formats = map[string][]string{
	"ext4": {"mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0,nodiscard", "-N", "8192", "-J", "size=16"},
	"xfs":  {"mkfs.xfs", "-q", "-f", "-K"},
}

// volume is one member's mounted disk.
type volume struct {
	images *imageFS
	name   string
	dir    string // mount point
	cuts   int    // power failures so far

	mu   sync.Mutex // keeps writeBack from holding a file open while restore unmounts
	disk *disk
}

// newVolume creates a disk, formats it with the given file system type, and
// mounts it at dir.
func newVolume(m *imageFS, dir, format string) (*volume, error) {
	v := &volume{images: m, name: filepath.Base(dir), dir: dir, disk: newDisk(diskSize)}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create mount point: %w", err)
	}
	m.add(v.file(), v.disk)
	if err := command(append(formats[format], v.path())...); err != nil {
		return nil, err
	}
	return v, v.mount()
}

// file returns the name of the current image file. The name changes after each
// power failure so that the kernel can't serve cached data from the old image.
func (v *volume) file() string { return fmt.Sprintf("%s-%d", v.name, v.cuts) }
func (v *volume) path() string { return filepath.Join(v.images.dir, v.file()) }

func (v *volume) mount() error { return command("mount", "-o", "loop,noatime", v.path(), v.dir) }

// restore remounts the volume from after, the disk returned by disk.cutPower.
// The member must already have been killed.
func (v *volume) restore(after *disk) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.unmount(); err != nil {
		return err
	}
	v.images.RmChild(v.file())
	v.cuts++
	v.disk = after
	v.images.add(v.file(), after)
	return v.mount()
}

// unmount unmounts the volume. It retries for up to five seconds, because the
// kernel may still be closing a killed process's files.
func (v *volume) unmount() (err error) {
	for range 100 {
		if err = unix.Unmount(v.dir, 0); !errors.Is(err, unix.EBUSY) {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", v.dir, err)
	}
	return nil
}

// writeBack forces a random range of a random file out to the disk's cache
// without flushing it. The kernel is free to write back dirty pages at any time
// and in any order, but wouldn't do so often enough during a short run.
func (v *volume) writeBack(rng *rand.Rand) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var files []string
	err := filepath.WalkDir(v.dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			files = append(files, path)
		}
		return nil // files may be deleted during the walk
	})
	if err != nil || len(files) == 0 {
		return err
	}
	f, err := os.Open(files[rng.IntN(len(files))])
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	pages := info.Size()/pageSize + 1
	from := rng.Int64N(pages)
	if rng.IntN(2) == 0 {
		from = max(0, pages-1-rng.Int64N(12)) // favor the end, since most files are appended to
	}
	return unix.SyncFileRange(int(f.Fd()), from*pageSize, (1+rng.Int64N(40))*pageSize, unix.SYNC_FILE_RANGE_WRITE)
}

func command(argv ...string) error {
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
