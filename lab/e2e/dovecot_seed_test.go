//go:build e2e

package e2e

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// bulkySize is the size of the mail that saveBulkyMail stores.
const bulkySize = 12 * 500_000

func (d syncPeer) saveBulkyMail(folder string) {
	for n := range 12 {
		d.save(folder, n, "", "\n"+strings.Repeat(strings.Repeat("x", 99)+"\n", 5000))
	}
}

// expectReplica checks that this server has the same mail as the active one,
// and hasn't archived a mailbox.
func (d syncPeer) expectReplica(active syncPeer) {
	d.t.Helper()
	list := func(p syncPeer) []string {
		out := p.doveadm("", "-f", "flow", "fetch", "-u", "ann", "mailbox uid guid size.virtual date.received", "all")
		return slices.Sorted(strings.Lines(out))
	}
	if got, want := list(d), list(active); !slices.Equal(got, want) {
		d.t.Errorf("the passive server has\n%s\nwant\n%s", got, want)
	}
	if archived, _ := filepath.Glob(d.home("ann") + "/*.mailraft-*"); len(archived) > 0 {
		d.t.Errorf("the mailbox was archived: %q", archived)
	}
}

// The folder contains two copies of its first message, so each interruption
// leaves a gap in the UIDs.
func TestDovecotSyncResumesAnInitialSync(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"maildir INBOX", "maildir Old", "maildir Large", "mdbox INBOX"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			format, folder, _ := strings.Cut(name, " ")
			a, b := startSyncPair(t, dovecotSite{format: format})
			a.saveBulkyMail(folder)
			if folder == "Large" {
				a.writeManyMessages()
			}
			a.doveadm("", "copy", "-u", "ann", folder, "mailbox", folder, "uid", "1")
			before, tap := a.describeFolders(), startWireTap(t, b)

			for range 2 {
				tap.breakAfter(bulkySize * 2 / 5)
				if a.command(tap.syncCommand(a)...).Run() == nil {
					t.Fatal("the copy was not interrupted")
				}
			}
			tap.breakAfter(bulkySize * 3 / 4)
			a.run(tap.syncCommand(a)...)

			b.expectReplica(a)
			if kept := b.doveadm("", "search", "-u", "ann", "mailbox", "Mailraft//Removed/*"); kept != "" {
				t.Errorf("the passive server kept an unfinished copy:\n%s", kept)
			}
			if after := a.describeFolders(); after != before {
				t.Errorf("the active folders changed from\n%sto\n%s", before, after)
			}
		})
	}
}

func TestDovecotSyncDoesNotRetransmitMovedMail(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format})
			a.saveBulkyMail("INBOX")
			a.mustSync(b)
			a.imap("CREATE Old")
			a.mustSync(b)

			a.imap("SELECT INBOX", `STORE 1 +FLAGS (\Seen work)`, "MOVE 1:* Old")
			tap := startWireTap(t, b)
			tap.breakAfter(bulkySize / 12)
			a.run(tap.syncCommand(a)...)
			b.expectReplica(a)
			b.expectVisible(a.listVisible()...)
		})
	}
}

// This test follows "Seed large Maildirs with rsync" in
// docs/pair/host-setup.md while a user keeps working.
func TestDovecotSyncAdoptsFilesCopiedByRsync(t *testing.T) {
	t.Parallel()
	start := func() syncPeer {
		d := startUnprepared(limitScenario(t), t, dovecotSite{})
		d.addUsers(map[string]string{"ann": ""})
		return syncPeer{d}
	}
	a, b := start(), start()
	a.saveBulkyMail("INBOX")
	a.imap("CREATE Old", "CREATE Gone", "CREATE Trash", "SELECT INBOX", "COPY 1:* Trash", "MOVE 1 Gone", "MOVE 1:3 Old")
	a.imap("CREATE Twice", "SELECT Old", "COPY 1 Twice")
	a.writeOldMail(".Unopened", "1.old", "Subject: 20\n\ntext\n")
	a.markUsed()

	guide := page.Read(t, "pair/host-setup").Replace("mbx2:/var/vmail", b.dir+"/mail", "/var/vmail", a.dir+"/mail",
		"doveadm ", "doveadm -c "+a.config()+" ")
	prepare, copyFiles, _ := strings.Cut(guide.Section("Seed large Maildirs with rsync")[0], "\n")
	a.run("sh", "-ec", prepare)
	runCommand(t, "sh", "-ec", copyFiles)
	b.loseFile("ann", "2") // rsync misses a file that Dovecot renames meanwhile

	a.imap("DELETE Gone", "SELECT Trash", `STORE 1:* +FLAGS \Deleted`, "CLOSE", "SELECT INBOX", `STORE 1,3,* +FLAGS \Deleted`, "CLOSE")
	a.imap("DELETE Twice", "CREATE Twice")
	a.save("Twice", 22, "", "\ntext\n")
	a.save("INBOX", 21, "", "\ntext\n")
	want := a.listVisible()
	b.mustSetUp()
	a.mustSetUp()
	a.imap()

	tap := startWireTap(t, b)
	tap.breakAfter(bulkySize / 4)
	a.run(tap.syncCommand(a)...)
	a.expectQuarantine()
	a.expectVisible(want...)
	b.expectReplica(a)
}

func TestDovecotSyncDoesNotMistakeItsOwnCopyForAPreexistingReplica(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.imap()
	for n := range 3 {
		a.save("INBOX", n, "", "\ntext\n")
	}
	a.mustSync(b)

	a.loseFile("ann", "1")
	runCommand(t, "rm", a.checkpointPath("ann"))
	a.mustSync(b)
	if b.doveadm("", "search", "-u", "ann", "mailbox", "Mailraft//Removed/quarantine-*") == "" {
		t.Error("the lost message was not quarantined")
	}
}
