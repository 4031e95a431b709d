package files

import (
	"os"

	"mailraft/internal/platform"
)

// IsSameVersion reports whether two os.Stat results describe the same,
// unmodified file. A nil argument represents a missing file.
//
// Besides the size and mtime, it compares the inode, since a replacement file
// can match on both, and the ctime, since a permission change can make an
// unreadable file readable.
func IsSameVersion(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size() &&
		platform.ChangeTime(a).Equal(platform.ChangeTime(b))
}
