//go:build e2e

package e2e

import (
	"testing"
	"time"
)

// killAfterSync ends a round when it has copied mail, and before it can record that.
const killAfterSync = `case " $* " in *" sync "*) /usr/bin/doveadm "$@"; kill -9 $PPID; exit;; esac`

// A round has copied messages 2 and 3, and left no record. Then one server loses message 2, which must not count as deleted.
// Server a is active. The service may repair the mailbox or leave it alone.
func TestDovecotSyncKeepsWhatAnUnrecordedRoundHasCopied(t *testing.T) {
	t.Parallel()
	for name, crash := range map[string]func(a, b syncPeer) (intact syncPeer){
		"the active server loses what a merge has brought": func(a, b syncPeer) syncPeer {
			b.markUsed()
			b.save("INBOX", 2, "", "\ntext\n")
			b.save("INBOX", 3, "", "\ntext\n")
			a.imap("SELECT INBOX")
			_, _ = a.sync(b, killAfterSync)
			a.loseFile("ann", "2")
			return b
		},
		"the passive server loses what a merge has brought": func(a, b syncPeer) syncPeer {
			b.markUsed()
			b.doveadm("", "flags", "add", "-u", "ann", "Label", "all")
			b.doveadm("", "flags", "remove", "-u", "ann", "Label", "all")
			a.imap("SELECT INBOX")
			a.save("INBOX", 2, "", "\ntext\n")
			a.save("INBOX", 3, "", "\ntext\n")
			_, _ = a.sync(b, killAfterSync)
			b.loseFile("ann", "2")
			return a
		},
		"the passive server loses what a push has brought, and raises its UIDs": func(a, b syncPeer) syncPeer {
			a.save("INBOX", 2, "", "\ntext\n")
			a.save("INBOX", 3, "", "\ntext\n")
			_, _ = a.sync(b, killAfterSync)
			b.loseFile("ann", "2")
			b.imap("SELECT INBOX")
			return a
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{})
			a.save("INBOX", 1, firstDelivery, "\ntext\n")
			a.mustSync(b)
			intact := crash(a, b)
			t.Log(a.sync(b, ""))
			intact.expectVisible("1 INBOX", "2 INBOX", "3 INBOX")
		})
	}
}

// Folders that both servers have created give out the same UIDs. So a UID that one has deleted proves no loss in the other.
func TestDovecotSyncUnitesFoldersWithGaps(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.imap("CREATE Expunged")
	a.mustSync(b)
	b.imap("CREATE Drafts")
	b.save("Drafts", 2, "", "\ntext\n")
	b.save("Drafts", 3, "", "\ntext\n")
	b.imap("SELECT Drafts", `STORE 1 +FLAGS \Deleted`, "CLOSE")
	time.Sleep(2100 * time.Millisecond) // gives the other folder another UIDVALIDITY
	a.save("Drafts", 4, "", "\ntext\n")
	a.mustSync(b)
	a.expectVisible("1 INBOX", "3 Drafts", "4 Drafts")
}
