package datadir

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestVersionMismatchIsNotReportedAsCorruption(t *testing.T) {
	for _, written := range []int{firstLayout - 1, currentLayout + 1} {
		dir := t.TempDir()
		id := &Identity{ID: 1}
		if err := errors.Join(id.Create(dir, nil), os.Mkdir(filepath.Join(dir, DirState), 0o700)); err != nil {
			t.Fatal(err)
		}
		id.Layout = written
		if err := id.write(); err != nil {
			t.Fatal(err)
		}
		_, startErr := OpenIdentityForStartup(dir)
		_, checkErr := Verify(dir, io.Discard)
		_, salvageErr := OpenArchive(dir, hclog.NewNullLogger())
		for command, err := range map[string]error{"serve": startErr, "disk check": checkErr, "salvage": salvageErr} {
			if !errors.Is(err, ErrTooOld) {
				t.Errorf("layout %d, %s: got %v, want %v", written, command, err, ErrTooOld)
			}
		}
		if ExitCode(startErr) != 78 {
			t.Errorf("layout %d: exit code isn't 78, so the member would keep being restarted", written)
		}
	}
}
