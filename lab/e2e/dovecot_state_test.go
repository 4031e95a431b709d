//go:build e2e

package e2e

import (
	"testing"
)

func TestDovecotReplicatesAndSwitchesWithFullStateDisks(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	runCommand(t, "ip", "link", "set", "lo", "up")
	s := startSwitchSite(t, dovecotSite{})

	// The hard links keep deleted files from freeing any space.
	s.service.kill()
	for _, d := range []syncPeer{s.a, s.b} {
		d.runScript("cp -a run/mailraft saved; mount -t tmpfs -o size=1m tmpfs run/mailraft; cp -a saved/. run/mailraft")
		t.Cleanup(func() { d.runScript("umount --lazy run/mailraft") })
		d.runScript("cd run/mailraft; mkdir .links; cp -al * .links; ! cat /dev/zero >zeros")
	}
	s.service = s.a.startService(s.command)

	s.a.doveadm("Subject: draft\n\n", "save", "-u", bobAddress)
	s.awaitReplication("the draft is copied", 0, hasOnlyTheAlias)
	s.expectSubjects(s.b, bobAddress, "draft", "old")

	s.switchTo("b")
	s.send("new", bobAddress)
	s.switchTo("a")
	s.expectSubjects(s.a, bobAddress, "draft", "new", "old")
}

func TestDovecotReturningServerLearnsItsUIDRangeWithoutTheDriver(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	s.switchTo("b")
	s.b.kill()
	s.cli("database", "activate", "DB2", "--copy", "a", "--force")
	s.service.kill()
	s.a.kill()

	s.b.hostEnv = []string{"MAILRAFT_SOCKET=" + s.Members[0].Socket}
	s.b.restartFully()
	s.eventually("b has the block of activation 4", func() error {
		return errorUnless(s.b.runScript("cat run/mailraft/role") == "9 0\n")
	})
}
