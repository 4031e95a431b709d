package datadir

import (
	"errors"
	"io"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fileVolume contains a random ID of the content directory. A new ID shows that the directory was replaced, or that
// it is empty because a disk is not mounted. The member must then check again which content it lacks, instead of
// trusting the progress that it has recorded for the old directory.
const fileVolume = "volume"

// readVolumeID returns the ID of a content directory. If there is none, it creates one in a way that survives a crash.
func readVolumeID(fs vfs.FS, dir string) (id string, err error) {
	path := fs.PathJoin(dir, fileVolume)
	f, err := fs.Open(path)
	if err == nil {
		b, err := io.ReadAll(f)
		return string(b), errors.Join(err, f.Close())
	}
	if !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	id = NewBoundaryID()
	if f, err = fs.Create(path+".new", vfs.WriteCategoryUnspecified); err != nil {
		return "", err
	}
	_, err = f.Write([]byte(id))
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = fs.Rename(path+".new", path)
	}
	if err != nil {
		return "", err
	}
	d, err := fs.OpenDir(dir)
	if err != nil {
		return "", err
	}
	return id, errors.Join(d.Sync(), d.Close())
}
