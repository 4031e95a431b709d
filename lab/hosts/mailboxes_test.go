//go:build e2e

package hosts

import "testing"

// maxPairCommands limits how many commands docs/pair/without-postfix.md may take
// to get from two running Dovecot servers to a working failover.
const maxPairCommands = 10

// These tests follow docs/pair/without-postfix.md to pair two running Dovecot
// servers. The active server loses power while the other is behind, and comes
// back. Each server then loses its disk.
func TestMailboxesOnDebian12(t *testing.T) { protectMailboxes(t, "bookworm", "2.3") }
func TestMailboxesOnDebian13(t *testing.T) { protectMailboxes(t, "trixie", "2.4") }

func protectMailboxes(t *testing.T, release, version string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 5, "this")
	if packages == "" {
		return
	}
	a := &administrator{t: t}
	t.Cleanup(a.printLogs)
	a.writeNames(mbx1, mbx2)
	a.createBoundary(packages + "/this")
	m := newMailboxes(a, packages+"/this", version)

	before := a.commands
	m.setUpPair()
	m.runBlock("host1", m.Block("mailraft database add"))
	t.Logf("setup took %d commands", a.commands-before)
	if n := a.commands - before; n > maxPairCommands {
		t.Errorf("setup took %d commands, want at most %d", n, maxPairCommands)
	}
	a.typeCommand("host1", "mailraft directory mailbox add anna@example.org --database DB1")
	m.checkPrivileges()
	m.failOver()
	m.switchBack()
	m.loseDisk(mbx2, "b")
	m.runBlock("host1", "mailraft database activate DB1 --copy b\n")
	m.loseDisk(mbx1, "a")
}
