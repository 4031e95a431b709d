package state

import (
	"errors"
	"io/fs"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReadOnlyFileSystemRejectsAllChanges(t *testing.T) {
	const category = vfs.WriteCategoryUnspecified
	errorOf := func(_ vfs.File, err error) error { return err }
	for name, change := range map[string]func(vfs.FS) error{
		"Create":        func(d vfs.FS) error { return errorOf(d.Create("new", category)) },
		"Link":          func(d vfs.FS) error { return d.Link("old", "new") },
		"MkdirAll":      func(d vfs.FS) error { return d.MkdirAll("new", 0o700) },
		"OpenReadWrite": func(d vfs.FS) error { return errorOf(d.OpenReadWrite("new", category)) },
		"Remove":        func(d vfs.FS) error { return d.Remove("old") },
		"RemoveAll":     func(d vfs.FS) error { return d.RemoveAll("old") },
		"Rename":        func(d vfs.FS) error { return d.Rename("old", "new") },
		"ReuseForWrite": func(d vfs.FS) error { return errorOf(d.ReuseForWrite("old", "new", category)) },
	} {
		disk := vfs.NewMem()
		if _, err := disk.Create("old", category); err != nil {
			t.Fatal(err)
		}
		before := disk.String()
		if err := change(readOnlyFS{disk}); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("%s wasn't rejected: %v", name, err)
		}
		if after := disk.String(); after != before {
			t.Errorf("%s modified the disk:\n%s", name, after)
		}
	}
}
