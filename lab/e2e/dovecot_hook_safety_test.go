//go:build e2e

package e2e

import (
	"strings"
	"testing"
)

func TestDovecotBumpsUIDsDespiteLocksThatOtherAccountsCanTake(t *testing.T) {
	t.Parallel()
	d := startBumpSite(t, "maildir", 1)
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

func TestDovecotBumpsUIDsInAFolderWithoutTheAdminRight(t *testing.T) {
	t.Parallel()
	settings := "mail_plugins = acl\n" + byVersion("plugin {\n acl = vfile:DIR/rules\n}\n",
		"acl_driver = vfile\nnamespace inbox {\n mailbox Kept {\n acl owner {\n rights = lrwstipek\n }\n }\n}\n")
	d := startForSelfTest(t, "echo 'Kept owner lrwstipek' >rules", settings, "")
	d.mustSetUp()
	d.restartFully()
	d.imap("CREATE Kept", "SELECT Kept")

	d.run(d.hook(), "announce", "4", "0")
	d.imap()
	d.expectBlock("Kept", 4)
}

func TestDovecotSetupPrintsTheFixForUnsafePermissions(t *testing.T) {
	t.Parallel()
	d := startForSelfTest(t, "mkdir state extra; : >extra/a.conf", "state_dir = DIR/state\n!include extra/*.conf\n", "")
	d.mustSetUp()

	for _, mistake := range []string{
		"chown nobody .", "chown -R nobody mailraft", "chgrp nogroup state; chmod g+w state", "chown nobody extra/a.conf",
		"ln -s ../extra state/mailraft; chown -h nobody state/mailraft",
	} {
		d.runScript(mistake)
		out, err := d.setUp()
		_, fix, hasFix := strings.Cut(out, " run: ")
		if err == nil || !hasFix {
			t.Fatalf("after %q, want an error with a command, got %v:\n%s", mistake, err, out)
		}
		d.runScript(fix)
		d.mustSetUp()
	}
}

func TestDovecotHookDoesNotFollowPlantedSymlinks(t *testing.T) {
	t.Parallel()
	d := startBumpSite(t, "maildir", 1)
	d.runScript("mkdir -m 700 private; install -m 700 /dev/null private/key")

	for _, target := range []string{"private", "private/key"} {
		d.runScript("rm -r run/mailraft; ln -s ../" + target + " run/mailraft")
		_ = d.command(d.hook(), "announce", "6", "0").Run()
		_ = d.command(d.hook(), "note-removal", "ann", "1").Run()
		if got := d.runScript("find private -printf '%p %m,'"); got != "private 700,private/key 700," {
			t.Errorf("a link to %s left %s behind", target, got)
		}
	}
}

func TestDovecotSetupFixesItsFileModes(t *testing.T) {
	t.Parallel()
	d := startForSelfTest(t, "", "", "")
	d.mustSetUp()
	const listModes = "stat -c '%n %a' mailraft mailraft/*"
	want := d.runScript(listModes)

	for _, mistake := range []string{"chmod a-x mailraft/mailraft-hook", "chmod -R o-rwx mailraft"} {
		d.runScript(mistake)
		d.mustSetUp()
		if got := d.runScript(listModes); got != want {
			t.Errorf("after %q, setup left behind:\n%s", mistake, got)
		}
	}
}
