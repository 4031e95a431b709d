//go:build e2e

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/member/datadir"
)

// A member starts from an old disk image. It must not vote until it has caught
// up, and must then participate normally.
func TestOldDiskImage(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 4, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	absent, intact, m := b.Members[0], b.Members[1], b.Members[2]
	time.Sleep(2 * time.Second)
	m.Stop()
	image := filepath.Join(t.TempDir(), "image")
	if err := os.CopyFS(image, os.DirFS(m.Dir)); err != nil {
		t.Fatal(err)
	}
	b.startMember(m)
	b.awaitReady()
	time.Sleep(4 * time.Second)

	// Leave one member running, which needs m's vote to become the leader.
	b.kill(m)
	b.kill(absent)
	errIsLeader := errors.New("it is the leader")
	checkNotLeader := func() error {
		status, err := b.Status(b.ctx, intact)
		if err == nil && status.Member.Role == api.RaftLeader {
			return errIsLeader
		}
		return err
	}
	b.eventually("the remaining member doesn't lead", checkNotLeader)

	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(m.Dir, os.DirFS(image)); err != nil {
		t.Fatal(err)
	}
	b.startMember(m)
	mark := filepath.Join(m.Dir, "identity", datadir.MarkRolledBack)
	b.eventually("the member knows that its disk was rolled back", func() error { _, err := os.Stat(mark); return err })

	// An election takes a few seconds. Only answers count, so a stall can't shorten the wait.
	for range 30 {
		b.eventually("the remaining member responds", func() error {
			err := checkNotLeader()
			if errors.Is(err, errIsLeader) {
				t.Fatalf("%s was elected with the vote of the old image", intact.Name)
			}
			return err
		})
		time.Sleep(500 * time.Millisecond)
	}

	b.startMember(absent)
	b.eventually("the member may vote again", func() error {
		if _, err := os.Stat(mark); err == nil {
			return errNotYet
		}
		return nil
	})
	b.awaitVoters("m1", "m2", "m3")
	b.awaitReady()

	// Now the same two members can elect a leader.
	b.makeLeader(absent)
	b.kill(absent)
	b.leader()
	b.startMember(absent)
	b.awaitReady()
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}
