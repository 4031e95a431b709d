//go:build e2e

package e2e

import (
	"testing"
)

func TestDovecotRaisesDespiteLocksThatOtherAccountsCanTake(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 1)
	d.imap()
	runCommand(t, "chmod", "-R", "a+rX", d.home("ann"))
	for _, name := range []string{"", "/mailraft-used", "/mailraft-used.lock"} {
		lockFile(t, d.home("ann")+name)
	}

	d.run(d.hook(), "announce", "6", "0")
	d.imap()
	d.expectBlock("*", 6)

	d.run(d.hook(), "announce", "8", "0")
	d.deliverStamped("ann", 1, 0)
	d.expectBlock("*", 8)
}

func TestDovecotRaisesAFolderWithoutTheAdminRight(t *testing.T) {
	t.Parallel()
	settings := "mail_plugins = acl\n" + byVersion("plugin {\n acl = vfile:DIR/rules\n}\n",
		"acl_driver = vfile\nnamespace inbox {\n mailbox Kept {\n acl owner {\n rights = lrwstipek\n }\n }\n}\n")
	d := startForRehearsal(t, "echo 'Kept owner lrwstipek' >rules", settings, "")
	d.mustSetUp()
	d.startAnew()
	d.imap("CREATE Kept", "SELECT Kept")

	d.run(d.hook(), "announce", "4", "0")
	d.imap()
	d.expectBlock("Kept", 4)
}
