//go:build e2e

package e2e

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/lab/powercut"
	"mailraft/mailhost/hook"
	"mailraft/mailhost/userfiles"
)

// The marker reaches the disk just before the power fails. Nothing bumps the
// mailbox after that, so the bump must have survived too.
func TestDovecotBumpSurvivesAPowerFailure(t *testing.T) {
	if why := cmp.Or(powercut.Unsupported(), powercut.MissingFormat("ext4"), powercut.MissingFormat("xfs")); why != "" {
		t.Skip(why)
	}
	if !runInNamespace(t) {
		return
	}
	runCommand(t, "ip", "link", "set", "lo", "up")

	ownControl := byVersion("mail_location = maildir:~/Maildir:CONTROL=DIR/mail/.index/%u\n", "mail_control_path = DIR/mail/.index/%{user}\n")
	for name, site := range map[string]dovecotSite{
		"maildir":              {},
		"maildir control disk": {settings: ownControl},
		"mdbox":                {format: "mdbox"},
		"mdbox index disk":     {format: "mdbox", hasOwnIndex: true},
		"sdbox":                {format: "sdbox"},
		"sdbox index disk":     {format: "sdbox", hasOwnIndex: true},
	} {
		site.settings += "mail_fsync = optimized\n" // Dovecot's default
		for _, fileSystem := range []string{"ext4", "xfs"} {
			t.Run(name+" on "+fileSystem, func(t *testing.T) { cutPowerAfterBump(t, site, fileSystem) })
		}
	}
}

func cutPowerAfterBump(t *testing.T, site dovecotSite, fileSystem string) {
	d := syncPeer{startShippedDovecot(limitScenario(t), t, site)}
	d.kill() // Dovecot 2.4 has its own mount namespace
	var disks []*powercut.Mount
	for _, dir := range []string{d.home("ann"), d.indexDir("ann")} {
		disk, err := powercut.NewMount(dir, fileSystem, t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			d.kill()
			if err := disk.Close(); err != nil {
				t.Error(err)
			}
		}()
		disks = append(disks, disk)
	}
	d.restart()
	d.addUsers(map[string]string{"ann": ""})

	folders := []string{"INBOX", "Work"}
	for n, folder := range folders {
		d.save(folder, n, "", "\ntext\n")
	}
	d.run(d.hook(), "announce", "2", "0")
	d.imap("SELECT INBOX")
	// Give Work a dovecot.index, like any folder that has been in use for a while.
	d.doveadm("", "-o", "mail_index_rewrite_max_log_bytes=1", "flags", "add", "-u", "ann", `\Seen`, "mailbox", "Work", "all")
	expunged := d.doveadm("", "mailbox", "path", "-t", "mailbox", "-u", "ann", "Expunged")
	acl := filepath.Join(strings.TrimSpace(expunged), userfiles.ACLFile)
	runCommand(t, "rm", "-f", acl) // the next bump recreates it on Dovecot 2.4
	runCommand(t, "sync", "--file-system", d.home("ann"), d.indexDir("ann"))

	// Replication can read the status between the bump and the rewrite of
	// dovecot.index, which brings the list index up to date.
	readStatus := "doveadm -c " + d.config() + " mailbox status -u ann 'messages uidnext uidvalidity highestmodseq guid' '*'"
	wrapDoveadm(t, d.dir, `case "$*" in *mail_index_rewrite*) `+readStatus+" >status;; esac")
	editHookSettings(t, d.dir, func(s *hook.Settings) { s.BaseDir = d.dir + "/run" }) // keep using the doveadm server

	d.run(d.hook(), "announce", "4", "0")
	d.imap("SELECT Work", `STORE 1 +FLAGS \Answered`)
	d.kill()
	runCommand(t, "sync", filepath.Join(d.home("ann"), userfiles.MarkerFile), d.home("ann"))
	if site.hasOwnIndex { // on ext4, this commits the new size of Work's index log, but not its data
		runCommand(t, "sync", d.indexDir("ann"))
	}
	if log, _ := os.ReadFile(d.dir + "/errors.log"); strings.Contains(string(log), "syncing all disks") {
		t.Error("the hook fell back to a global sync")
	}
	if status, _ := os.ReadFile(d.dir + "/status"); site.format != "" && !strings.Contains(string(status), "uidnext=262144") {
		t.Errorf("the status before the rewrite was %q", status)
	}
	for _, disk := range disks {
		if err := disk.CutPower(); err != nil {
			t.Fatal(err)
		}
	}
	d.restart()

	if m, err := userfiles.ReadMarker(d.home("ann")); !m.IsBumpedTo(4) {
		t.Fatalf("the marker is %q, want a finished bump: %v", m, err)
	}
	if text, err := os.ReadFile(acl); len(text) == 0 && *dovecot24Tree != "" {
		t.Errorf("Expunged has lost its ACL: %v", err)
	}
	// Each folder's fsync commits the previous one's rename, so check them all.
	lists, _ := filepath.Glob(d.indexDir("ann") + "/*/dovecot-uidlist")
	for _, path := range lists {
		if text, _ := os.ReadFile(path); !strings.Contains(string(text), " N262144 ") {
			t.Errorf("%s isn't bumped:\n%s", path, text)
		}
	}
	for _, folder := range folders {
		for range 3 { // Dovecot fails once for each index that it has to repair
			save := d.command("doveadm", "-c", d.config(), "save", "-u", "ann", "-m", folder)
			if save.Stdin = strings.NewReader("Subject: new\n\ntext\n"); save.Run() == nil {
				break
			}
		}
		uid := d.doveadm("", "-f", "flow", "fetch", "-u", "ann", "uid", "mailbox", folder, "subject", "new")
		if !strings.HasPrefix(uid, "uid=262144\n") {
			t.Errorf("the next message in %s got %q, want the first UID of block 4", folder, uid)
		}
	}
}
