package userfiles

import (
	"io/fs"
	"os"
	"testing"
)

func TestParentsOfANewHomeInheritFromASetgidDirectory(t *testing.T) {
	for top, want := range map[fs.FileMode]fs.FileMode{fs.ModeSetgid | 0o770: 0o770, 0o777: 0o700} {
		tr := newTree(t, "mail/other")
		tr.must(os.Chmod(tr.path("mail"), top))
		lock, err := CreateLock(tr.path("mail/example.org/ann"))
		tr.must(err)
		lock.Close()

		for name, want := range map[string]fs.FileMode{"mail/example.org": want, "mail/example.org/ann": 0o700} {
			info, err := os.Stat(tr.path(name))
			if tr.must(err); info.Mode().Perm() != want {
				t.Errorf("below %v, %s has mode %v, want %v", top, name, info.Mode(), want)
			}
		}
	}
}
