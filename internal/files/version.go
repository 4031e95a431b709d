package files

import (
	"os"

	"mailraft/internal/platform"
)

// IsSameVersion reports whether two results of os.Stat show that a file was neither replaced nor changed. Nil stands
// for a missing file. A new file can have the size and the modification time of the old one, so the inode is compared
// as well. The change time shows new permissions, which can make an unreadable file readable.
func IsSameVersion(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size() &&
		platform.ChangeTime(a).Equal(platform.ChangeTime(b))
}
