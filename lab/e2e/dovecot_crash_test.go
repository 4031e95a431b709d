//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// killAfterSync kills a round after it has replicated mail, but before it can
// record that.
const killAfterSync = `case " $* " in *" sync "*) /usr/bin/doveadm "$@"; kill -9 $PPID; exit;; esac`

// A round replicates messages 2 and 3 without writing a checkpoint. One server
// then loses message 2, which must not be treated as a deletion. Server a is
// active. Repairing the mailbox, quarantining the message and suspending
// replication are all acceptable.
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
			if len(a.listQuarantine()) > 0 {
				a.decideWithService(b, "recover", "ann")
			}
			intact.expectVisible("1 INBOX", "2 INBOX", "3 INBOX")
		})
	}
}

// Folders created independently on both servers assign the same UIDs, so a UID
// deleted from one doesn't indicate a loss in the other.
func TestDovecotSyncMergesFoldersWithUIDGaps(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.createFolder(expunged)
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

// A server loses message 1's file after the merge has checked for damage, so
// doveadm removes it from the other server too.
func TestDovecotSyncKeepsMailThatIsLostDuringAMerge(t *testing.T) {
	t.Parallel()
	for _, loser := range []string{"active", "passive"} {
		t.Run(loser, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{})
			a.save("INBOX", 1, firstDelivery, "\ntext\n")
			a.save("INBOX", 2, firstDelivery, "\ntext\n")
			a.save("INBOX", 4, firstDelivery, "\ntext\n")
			a.save("INBOX", 5, firstDelivery, "\ntext\n")
			a.imap("CREATE Filed", "SELECT INBOX", "MOVE 4 Filed")
			a.mustSync(b)
			// A deletion on one server and a move's tombstone on the other must not mask
			// the loss.
			b.imap("SELECT INBOX", `STORE 2 +FLAGS Label`, `STORE 3 +FLAGS \Deleted`, "CLOSE")
			a.save("INBOX", 3, firstDelivery, "\ntext\n")
			const loseOnce = `case " $* " in *" sync "*) mkdir %s/once && rm $(grep -rlx 'Subject: 1' %s/Maildir/new %[2]s/Maildir/cur);; esac`
			out, err := a.sync(b, fmt.Sprintf(loseOnce, t.TempDir(), map[string]syncPeer{"active": a, "passive": b}[loser].home("ann")))
			if isQuarantined := strings.Contains(out, quarantineWarning); err != nil || isQuarantined != (loser == "active") {
				t.Fatalf("the message is quarantined: %t; %v: %s", isQuarantined, err, out)
			}
			if loser == "active" {
				a.decideWithService(b, "recover", "ann")
			}
			a.mustSync(b)
			a.expectVisible("1 INBOX", "2 INBOX Label", "3 INBOX", "5 Filed")
		})
	}
}

// Deleting the folder leaves more tombstones in Expunged than the counters
// account for. They must not be mistaken for new ones.
func TestDovecotSyncFindsALossAfterAFolderWasDeleted(t *testing.T) {
	t.Parallel()
	for name, rounds := range map[string]struct{ before, after int }{"first copy": {0, 1}, "later round": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{})
			a.save("INBOX", 1, firstDelivery, "\ntext\n")
			for range rounds.before {
				a.mustSync(b)
			}
			a.save("Old", 2, firstDelivery, "\ntext\n")
			a.imap("DELETE Old", "CREATE Filed", "SELECT INBOX", "MOVE 1 Filed")
			a.imap("SELECT Filed") // Dovecot can miss the loss of a file that no session has seen
			for range rounds.after {
				a.mustSync(b)
			}
			a.loseFile("ann", "1")
			a.imap("SELECT Filed")
			a.expectSmallLoss(b)
			a.decideWithService(b, "recover", "ann")
			b.expectVisible("1 Filed")
		})
	}
}

// The new folder starts at UID 1, so it looks older than the other server's
// folder of the same name.
func TestDovecotSyncMergesAFolderWhoseNameWasReused(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{"recorded": "", "unrecorded": killAfterSync} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{})
			a.createFolder(expunged)
			a.mustSync(b)
			a.save("Work", 1, firstDelivery, "\ntext\n")
			a.save("Work", 2, firstDelivery, "\ntext\n")
			t.Log(a.sync(b, script))
			b.save("INBOX", 3, firstDelivery, "\ntext\n")
			b.imap("SELECT INBOX")
			a.imap("RENAME Work Old", "CREATE Work", "SELECT Old", "MOVE 2 Work")
			a.mustSync(b)
			a.expectVisible("1 Old", "2 Work", "3 INBOX")
		})
	}
}

// The other server remembers that the message was expunged from UID 1 of the
// old folder, which has since been replaced. With mdbox, the sync then drops the
// message, and the service restores it to the inbox.
func TestDovecotSyncMergesAMessageThatReturnsToAReplacedFolder(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		for _, role := range []string{"active", "passive"} {
			t.Run(format+"/replaced on the "+role+" server", func(t *testing.T) {
				t.Parallel()
				a, b := startSyncPair(t, dovecotSite{format: format})
				a.createFolder(expunged)
				a.save("Work", 1, firstDelivery, "\ntext\n")
				a.mustSync(b)
				a.imap("SELECT Work", "MOVE 1 INBOX")
				a.mustSync(b)

				replacer, other := a, b
				if role == "passive" {
					replacer, other = b, a
				}
				other.save("INBOX", 2, firstDelivery, "\ntext\n")
				other.imap("SELECT INBOX")
				replacer.imap("DELETE Work", "CREATE Work", "SELECT INBOX", "MOVE 1 Work")
				a.mustSync(b)

				want := []string{"1 Work", "2 INBOX"}
				if format == "mdbox" {
					want[0] = "1 INBOX"
				}
				a.expectVisible(want...)
				b.expectVisible(want...)
			})
		}
	}
}

// The last sync runs on the other server, which has no checkpoint. Depending on
// Dovecot's version, either doveadm or the service unites the folders.
func TestDovecotSyncWarnsOfAReplacedFolderWithoutACheckpoint(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox"})
	a.createFolder(expunged)
	a.save("Work", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	a.imap("SELECT Work", "MOVE 1 INBOX")
	a.mustSync(b)

	b.imap("SELECT INBOX")
	a.imap("DELETE Work", "CREATE Work", "SELECT INBOX", "MOVE 1 Work")
	out, err := b.sync(a, "")
	if err != nil || !strings.Contains(out, "restore any missing mail") || !strings.Contains(out, "folder=Work") {
		t.Errorf("got error %v, want success and a warning about the folder Work:\n%s", err, out)
	}
	if found := b.doveadm("", "search", "-u", "ann", "all"); found == "" {
		t.Error("the message isn't even in Expunged")
	}
}
