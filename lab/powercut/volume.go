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

// Each member gets a real file system on a disk image that only keeps what was flushed. This file mounts the image, and
// mounts what is left of it after a power cut.

const diskSize = 1500 << 20 // only written pages need memory

// formats has the command that creates each file system on an image.
var formats = map[string][]string{
	"ext4": {"mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0,nodiscard", "-N", "8192", "-J", "size=16"},
	"xfs":  {"mkfs.xfs", "-q", "-f", "-K"},
}

// volume is the mounted disk of one member.
type volume struct {
	images *images
	name   string
	dir    string // mount point
	cuts   int    // number of power cuts

	mu   sync.Mutex // prevents that writeBack keeps a file open while the volume is unmounted
	disk *disk
}

// newVolume creates a file system of the given type, and mounts it at dir.
func newVolume(m *images, dir, format string) (*volume, error) {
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

// file returns the name of the image. Each power cut creates a new image, because the kernel
// caches the data of the old one.
func (v *volume) file() string { return fmt.Sprintf("%s-%d", v.name, v.cuts) }
func (v *volume) path() string { return filepath.Join(v.images.dir, v.file()) }

func (v *volume) mount() error { return command("mount", "-o", "loop,noatime", v.path(), v.dir) }

// restore replaces the disk by its state after a power cut, and mounts it. The member must
// have been killed.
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

// unmount retries for a while, because the kernel may still close files of a killed process.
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

// writeBack makes the kernel write a part of one file to the disk without a flush. The kernel
// does this at any time and in any order, but in a short run it would do so too rarely.
func (v *volume) writeBack(rng *rand.Rand) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var files []string
	err := filepath.WalkDir(v.dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			files = append(files, path)
		}
		return nil // files are deleted meanwhile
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
		from = max(0, pages-1-rng.Int64N(12)) // most files grow at their end
	}
	return unix.SyncFileRange(int(f.Fd()), from*pageSize, (1+rng.Int64N(40))*pageSize, unix.SYNC_FILE_RANGE_WRITE)
}

func command(words ...string) error {
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
