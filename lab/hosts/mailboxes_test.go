//go:build e2e

package hosts

import "testing"

// mostCommands is what docs/standalone/dovecot.md may need from two running Dovecots to a protected failover.
const mostCommands = 10

// An administrator protects two running Dovecots with docs/standalone/dovecot.md. The active one loses its power while
// the other one is behind, and returns. Then each of them loses its disk.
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
	m.play("host1", m.Block("mailraft database add"))
	t.Logf("the set-up took %d commands", a.commands-before)
	if n := a.commands - before; n > mostCommands {
		t.Errorf("the set-up took %d commands, want at most %d", n, mostCommands)
	}
	a.typeCommand("host1", "mailraft directory mailbox add anna@example.org --database DB1")
	m.checkRights()
	m.failOver()
	m.goBack()
	m.loseDisk(mbx2, "b")
	m.play("host1", "mailraft database activate DB1 --copy b\n")
	m.loseDisk(mbx1, "a")
}
