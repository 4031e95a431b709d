//go:build e2e

package e2e

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"mailraft/member/datadir"
)

// A member starts from an old disk image. It must not vote until it has caught
// up, and must then participate normally.
func TestOldDiskImage(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 4, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	m := b.Members[2]
	time.Sleep(2 * time.Second)
	m.Stop()
	image := filepath.Join(t.TempDir(), "image")
	if err := os.CopyFS(image, os.DirFS(m.Dir)); err != nil {
		t.Fatal(err)
	}
	b.startMember(m)
	b.awaitReady()
	time.Sleep(4 * time.Second)
	b.kill(m)
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(m.Dir, os.DirFS(image)); err != nil {
		t.Fatal(err)
	}
	b.startMember(m)
	mark := filepath.Join(m.Dir, "identity", datadir.MarkRolledBack)
	b.eventually("the member knows that its disk was rolled back", func() error { _, err := os.Stat(mark); return err })
	b.eventually("the member may vote again", func() error {
		if _, err := os.Stat(mark); err == nil {
			return errNotYet
		}
		return nil
	})
	b.awaitVoters("m1", "m2", "m3")
	b.awaitReady()
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}
