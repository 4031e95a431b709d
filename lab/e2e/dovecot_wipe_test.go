//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// These tests remove all of a mailbox's mail, by accident or on purpose.

const wipedRow = "ann running 0 0 wiped on both servers (had 3 messages)"

func wipe(servers ...syncPeer) {
	for _, d := range servers {
		runCommand(d.t, "mv", d.home("ann"), d.dir+"/backup") // rm would race with the end of a session
	}
}

func TestDovecotSyncReportsAWipeUntilItIsResolved(t *testing.T) {
	t.Parallel()
	inEachFormat(t, "accept-loss", func(_ string, a, b syncPeer) {
		wipe(a, b)
		a.save("INBOX", 4, firstDelivery, "\ntext\n")
		a.mustSync(b)
		b.expectVisible("4 INBOX")

		a.decideWithService(b, "recover", "ann")
		a.expectQuarantine(wipedRow)
		a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")
		a.expectQuarantine()
	})

	inEachFormat(t, "restore the files", func(_ string, a, b syncPeer) {
		wipe(a, b)
		a.mustSync(b)
		a.expectQuarantine(wipedRow)

		runCommand(a.t, "sh", "-ec", `rm -rf "$0"; cp -a "$1" "$0"`, a.home("ann"), a.dir+"/backup")
		a.mustSync(b)
		a.expectQuarantine()
		b.expectVisible("1 INBOX", "2 INBOX", "3 Work")
	})
}

func TestDovecotSyncWipeEndsWithAnImport(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format})
			for n := 1; n <= 3; n++ {
				text := fmt.Sprintf("Subject: %d\r\n\r\ntext\r\n", n)
				a.imap(fmt.Sprintf("APPEND INBOX \"01-Mar-2020 09:00:00 +0000\" {%d+}\r\n%s", len(text), text))
			}
			a.mustSync(b)
			wipe(a, b)
			a.save("INBOX", 4, firstDelivery, "\ntext\n")
			a.mustSync(b)
			a.expectQuarantine(wipedRow)

			command := page.Read(t, "pair/restore-mail").Replace("anna@example.org", "ann",
				"maildir:/var/tmp/backup", format+":"+a.dir+"/backup/Maildir",
				"doveadm import", "doveadm -c "+a.config()+" import").Section("Mail is gone from both servers")[0]
			a.run("sh", "-ec", command)
			a.mustSync(b)
			a.expectQuarantine()
			b.expectVisible("1 INBOX", "2 INBOX", "3 INBOX", "4 INBOX")
		})
	}
}

func TestDovecotSyncDoesNotTakeDeletionsForAWipe(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(a, b syncPeer){
		"the user deletes everything, and the passive disk fails": func(a, b syncPeer) {
			a.imap("DELETE Work", "SELECT INBOX", `STORE 1:* +FLAGS \Deleted`, "CLOSE")
			os.RemoveAll(b.home("ann"))
		},
		"doveadm expunges on both servers": func(a, b syncPeer) {
			for _, d := range []syncPeer{a, b} {
				d.doveadm("", "expunge", "-u", "ann", "mailbox", "*", "all")
			}
		},
	} {
		inEachFormat(t, name, func(_ string, a, b syncPeer) {
			change(a, b)
			a.mustSync(b)
			a.expectQuarantine()
			b.expectVisible()
		})
	}
}

func TestDovecotStatusReportsWipedMailboxesOfExistingUsers(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	awaitStatus := func(what string, isExpected func(status string) bool) {
		s.eventually(what, func() error {
			if out, _ := s.CLIOn(s.ctx, s.Members[0], "status"); !isExpected(out) { // its exit code depends on the health
				return fmt.Errorf("%w: %s", errNotYet, out)
			}
			return nil
		})
	}

	// Bob is removed, but Ann isn't.
	s.service.kill()
	for _, d := range []syncPeer{s.a, s.b} {
		s.disable(d, bobAddress)
		runCommand(t, "rm", "-r", d.home(annAddress), d.home(bobAddress))
	}
	s.service = s.a.startService(s.command)
	awaitStatus("the wipe is reported", func(out string) bool { return strings.Contains(out, "both servers; mailboxes affected: 1") })
	if out := s.runOnService("quarantine"); strings.Count(out, "wiped") != 1 {
		t.Errorf("want only Ann's mailbox:\n%s", out)
	}

	s.runOnService("accept-loss", "--confirm", annAddress, annAddress)
	awaitStatus("the report ends", func(out string) bool { return strings.Contains(out, "DB2") && !strings.Contains(out, "gone from both") })
}
