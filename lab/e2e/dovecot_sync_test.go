//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/textproto"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// Server a has the older deliveries and b the newer ones. Each created its
// folders independently.
func TestDovecotSyncRemovesDuplicates(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"the old server is active", "the new server is active"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{settings: publicNamespace()})
			a.save("INBOX", 1, firstDelivery, "Message-ID: <1@example.org>\n\n8 bits: \xe4\xff\n")
			b.save("INBOX", 1, secondDelivery, "Message-ID: <1@example.org>\n\n8 bits: \xe4\xff\n")
			a.doveadm("", "flags", "add", "-u", "ann", `\Answered`, "all")
			places := map[int][2]string{2: {"Old", "INBOX"}, 3: {"Expunged", "INBOX"}, 4: {"INBOX", "Expunged"}, 5: {"INBOX", "New"}}
			for n, folders := range places {
				a.save(folders[0], n, firstDelivery, "\ntext\n")
				b.save(folders[1], n, secondDelivery, "\ntext\n")
			}
			// Senders try to make messages 6 and 7 disappear, and share a Message-ID with message 1.
			a.save("INBOX", 6, firstDelivery, "\ntext\n")
			b.save("INBOX", 6, secondDelivery, "\nanother text\n")
			a.save("INBOX", 7, firstDelivery, "Message-ID: <1@example.org>\n\ntext\n")
			forged := fmt.Sprintf("X-Mailraft-Id: %024d; %s", 7, secondDelivery)
			b.doveadm(fmt.Sprintf("Return-Path: <\"%s\"@example.org>\nReceived: from x (<\" with ESMTP id %024d \"@example.org>)\n"+
				"X-Mailraft-Id: %024d; %s\n%s\nSubject: 7\n\ntext\n", forged, 7, 8, secondDelivery, forged), "save", "-u", "ann")
			// A public folder doesn't belong to the user, so the copy there isn't a
			// duplicate.
			a.save("Public.Team", 9, firstDelivery, "\ntext\n")
			b.save("INBOX", 9, secondDelivery, "\ntext\n")

			here, there := a, b
			if place == "the new server is active" {
				here, there = b, a
			}
			there.markUsed()
			for range 2 { // the second run must not mistake the duplicates in Expunged for deletions
				here.mustSync(there)
				want := []string{`1 INBOX \Answered`, "2 Old", "5 New", "6 INBOX", "6 INBOX", "7 INBOX", "7 INBOX", "9 INBOX"}
				a.expectVisible(want...)
				b.expectVisible(want...)
			}
			if stored := strings.Count(b.doveadm("", "search", "-u", "ann", "all"), "\n"); stored < 15 {
				t.Errorf("%d messages are stored, want at least 15", stored)
			}
		})
	}
}

// In each case, server a is active and the mailbox contains a filed message,
// which has left a tombstone in Expunged.
func TestDovecotSyncNeverSpreadsDamage(t *testing.T) {
	t.Parallel()
	all := []string{"1 Old", "2 INBOX", "3 INBOX"}
	withStray := append(slices.Clone(all), "9 INBOX")
	for name, c := range map[string]struct {
		damage        func(a, b syncPeer)
		isSuspended   bool
		isQuarantined bool
		want          []string
	}{
		"passive loses a file":    {damage: func(_, b syncPeer) { b.loseFile("ann", "2") }, want: all},
		"passive loses its disk":  {damage: func(_, b syncPeer) { os.RemoveAll(b.home("ann")) }, want: all},
		"passive is changed":      {damage: func(_, b syncPeer) { b.doveadm("", "flags", "add", "-u", "ann", `\Seen`, "all") }, want: all},
		"active loses its disk":   {damage: func(a, _ syncPeer) { os.RemoveAll(a.home("ann")) }, isSuspended: true, want: all},
		"active loses filed mail": {damage: func(a, _ syncPeer) { a.loseFile("ann", "1") }, isQuarantined: true, want: all},
		"unused passive has mail": {damage: func(_, b syncPeer) { b.save("INBOX", 9, "", "\ntext\n") }, isSuspended: true, want: withStray},
		"used passive is damaged": {isSuspended: true, want: withStray, damage: func(_, b syncPeer) {
			b.markUsed()
			b.save("INBOX", 9, "", "\ntext\n")
			b.loseFile("ann", "2")
		}},
		"passive is rolled back to a deleted folder": {want: all[1:], damage: func(a, b syncPeer) {
			b.restoreAfter(func() { a.imap("DELETE Old"); a.mustSync(b) })
		}},
		"passive is rolled back to deleted mail, and gets other mail": {isSuspended: true, want: []string{"1 Old", "3 INBOX", "9 New"},
			damage: func(a, b syncPeer) {
				b.restoreAfter(func() { a.imap("SELECT INBOX", `STORE 1 +FLAGS \Deleted`, "CLOSE"); a.mustSync(b) })
				b.save("New", 9, "", "\ntext\n")
			}},
		"active is rolled back": {isSuspended: true, want: withStray, damage: func(a, b syncPeer) {
			a.restoreAfter(func() { a.save("INBOX", 9, "", "\ntext\n"); a.mustSync(b) })
		}},
		"active is rolled back, and gives old UIDs to new mail": {isSuspended: true, want: append(slices.Clone(all), "7 INBOX", "9 INBOX"),
			damage: func(a, b syncPeer) {
				a.imap()
				a.mustSync(b)
				a.restoreAfter(func() { a.save("INBOX", 9, "", "\ntext\n"); a.save("INBOX", 7, "", "\ntext\n"); a.mustSync(b) })
			}},
		"an earlier recovery has failed": {isSuspended: true, want: all, damage: func(a, b syncPeer) {
			os.RemoveAll(a.home("ann"))
			b.doveadm("", "mailbox", "create", "-u", "ann", "Recovered-X")
			b.doveadm("", "copy", "-u", "ann", "Recovered-X", "mailbox", "INBOX", "all")
		}},
		"user deletes a folder in which the used passive has new mail": {want: withStray[1:], damage: func(a, b syncPeer) {
			b.markUsed()
			b.save("Old", 9, "", "\ntext\n")
			a.imap("DELETE Old")
		}},
		"user deletes mail, and administrator empties Expunged": {want: all[:1], damage: func(a, _ syncPeer) {
			a.imap("SELECT INBOX", `STORE 1:* +FLAGS \Deleted`, "CLOSE")
			a.doveadm("", "expunge", "-u", "ann", "mailbox", "Expunged", "all")
		}},
		"passive loses a file, and its user has deleted new mail": {want: all, damage: func(_, b syncPeer) {
			b.imap() // bumps the UIDs, as a delivery would
			b.save("INBOX", 9, "", "\ntext\n")
			b.imap("SELECT INBOX", `STORE 3 +FLAGS \Deleted`, "CLOSE")
			b.loseFile("ann", "2")
		}},
		"user deletes mail, and administrator deletes Expunged": {want: all[:2], damage: func(a, _ syncPeer) {
			a.imap("SELECT INBOX", `STORE 2 +FLAGS \Deleted`, "CLOSE")
			a.doveadm("", "mailbox", "delete", "-u", "ann", "Expunged")
		}},
		"user deletes a folder and creates it again": {want: []string{"2 Old", "3 INBOX"}, damage: func(a, _ syncPeer) {
			a.imap("DELETE Old", "CREATE Old", "SELECT INBOX", "MOVE 1 Old")
		}},
		"user has a percent sign in a folder": {want: []string{"1 Old", "2 Sale 50%", "3 INBOX"}, damage: func(a, b syncPeer) {
			a.imap(`CREATE "Sale 50%"`)
			a.mustSync(b)
			a.imap("SELECT INBOX", `MOVE 1 "Sale 50%"`)
		}},
		"administrator expunges": {want: all[1:], damage: func(a, _ syncPeer) { a.doveadm("", "expunge", "-u", "ann", "mailbox", "Old", "all") }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{hasOwnIndex: true})
			for n := 1; n <= 3; n++ {
				a.save("INBOX", n, firstDelivery, "\ntext\n")
			}
			a.imap("CREATE Old", "SELECT INBOX", "MOVE 1 Old")
			a.mustSync(b)
			c.damage(a, b)
			onA, onB := a.listVisible(), b.listVisible()
			if c.isSuspended {
				a.expectSuspension(b)
				b.expectVisible(onB...)
			}
			if c.isQuarantined {
				a.expectSmallLoss(b)
			}
			if c.isSuspended || c.isQuarantined {
				a.expectVisible(onA...)
				service := a.startService(a.syncCommand(b))
				a.followGuide("recover")
				service.kill()
			}
			a.mustSync(b)
			a.expectQuarantine()
			a.expectVisible(c.want...)
			b.expectVisible(c.want...)
		})
	}
}

// The active server loses a file after the service has inspected the mailbox,
// so the sync removes the message from the passive server.
func TestDovecotSyncKeepsWhatItRemoves(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	a.save("INBOX", 2, firstDelivery, "\ntext\n")
	loser := fmt.Sprintf(`case " $* " in *" sync "*) rm -f $(grep -rlx 'Subject: 1' %s/Maildir/new %[1]s/Maildir/cur);; esac`, a.home("ann"))
	if out, err := a.sync(b, loser); err != nil || !strings.Contains(out, quarantineWarning) {
		t.Fatalf("want a warning, got %v:\n%s", err, out)
	}
	a.expectQuarantine("ann running 1 0")
	a.decideWithService(b, "recover", "ann")
	a.expectVisible("1 INBOX", "2 INBOX")
}

// startPairWithQuota starts two servers with a 100 kB quota per user.
func startPairWithQuota(t *testing.T) (a, b syncPeer) {
	quota := byVersion("mail_plugins = quota\nplugin {\n quota = maildir\n quota_rule = *:storage=100k\n}\n",
		"mail_plugins = quota\nquota user {\n storage_size = 100k\n}\n")
	return startSyncPair(t, dovecotSite{settings: quota})
}

// The quota is too small to hold the old mail twice, or to hold it along with
// the mail received since the loss.
func TestDovecotSyncRecoversMailBeyondTheQuota(t *testing.T) {
	t.Parallel()
	a, b := startPairWithQuota(t)
	body := "\n" + strings.Repeat("30 kB of text\n", 2000)
	a.save("INBOX", 1, "", body)
	a.save("INBOX", 2, "", body)
	a.mustSync(b)
	os.RemoveAll(a.home("ann"))
	a.save("INBOX", 3, "", body)
	a.save("INBOX", 4, "", body)
	a.expectSuspension(b)
	a.decideWithService(b, "recover", "ann")
	for _, d := range []syncPeer{a, b} {
		d.expectVisible("1 INBOX", "2 INBOX", "3 INBOX", "4 INBOX")
		var usedKB int
		_, usage, _ := strings.Cut(d.doveadm("", "-f", "tab", "quota", "get", "-u", "ann"), "STORAGE")
		if fmt.Sscan(usage, &usedKB); usedKB/27 != 4 { // only Dovecot 2.4 counts a line ending as two bytes
			t.Errorf("quota usage is %d kB, want four messages of 27 to 30 kB", usedKB)
		}
	}
}

func TestDovecotSyncLimitsDeletedMail(t *testing.T) {
	t.Parallel()
	a, b := startPairWithQuota(t)
	for n := 1; n <= 8; n++ {
		a.save("INBOX", n, firstDelivery, "\n"+strings.Repeat("30 kB of text\n", 2000))
		a.mustSync(b)
		a.imap("SELECT INBOX", `STORE 1 +FLAGS \Deleted`, "CLOSE")
	}
	a.mustSync(b)
	for _, d := range []syncPeer{a, b} {
		if kept := strings.Fields(d.doveadm("", "-f", "tab", "fetch", "-u", "ann", "hdr.subject", "all")); !slices.Equal(kept[1:], []string{"6", "7", "8"}) {
			t.Errorf("Expunged has %q, want the last three messages", kept)
		}
	}

	for n := 11; n <= 15; n++ {
		a.save("INBOX", n, firstDelivery, "\n"+strings.Repeat("30 kB of text\n", 2000))
		a.mustSync(b)
		a.doveadm("", "expunge", "-u", "ann", "mailbox", "INBOX", "all")
	}
	a.mustSync(b)
	for _, d := range []syncPeer{a, b} {
		kept := d.readTable("fetch", "-u", "ann", "hdr.subject", "mailbox", "Mailraft//Removed/mail")
		if !slices.Equal(kept, []string{"13", "14", "15"}) {
			t.Errorf("the hidden folder has %q, want the last three messages that doveadm removed", kept)
		}
	}
}

// Sites vary in how they name folders and in which fields their user database provides.
func TestDovecotSyncWithOtherSettings(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{settings: "namespace inbox {\n prefix = INBOX.\n separator = .\n}\n" +
		"mail_uid = 8\nmail_gid = 8\nfirst_valid_uid = 8\nmail_home = DIR/mail/" + byVersion("%u\n", "%{user}\n")})
	for _, d := range []syncPeer{a, b} {
		runCommand(t, "chown", "-R", "8:8", filepath.Join(d.dir, "mail"))
		writeText(t, filepath.Join(d.dir, "users"), "ann:{PLAIN}"+dovecotPassword+"::::::\n", 0o644)
		d.await("Dovecot reads the users again", func() error {
			if uid := d.doveadm("", "user", "-f", "uid", "ann"); uid != "8\n" {
				return errNotYet
			}
			return nil
		})
	}
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.save("INBOX.Old", 2, firstDelivery, "\ntext\n")
	a.mustSync(b)
	a.imap("SELECT INBOX", "MOVE 1 INBOX.Old")
	a.mustSync(b)
	b.expectVisible("1 INBOX.Old", "2 INBOX.Old")
	if uid := b.doveadm("", "-f", "flow", "fetch", "-u", "ann", "uid", "mailbox", "INBOX.Old", "subject", "1"); uid != "uid=131072\n" {
		t.Errorf("the first login did not bump the folder's UIDs: %s", uid)
	}
}

// A mail client logs in to the passive server during a merge. The next access
// on that server must bump the UIDs again.
func TestDovecotBumpsUIDsAgainAfterAMerge(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	b.imap("SELECT INBOX")
	login := fmt.Sprintf(`case " $* " in *" sync "*) [ -e "$0.done" ] || %s/mailraft/mailraft-hook claim ann; : >"$0.done";; esac`, b.dir)
	if out, err := a.sync(b, login); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	readNext := func(d syncPeer) string { return d.doveadm("", "mailbox", "status", "-u", "ann", "uidnext", "INBOX") }
	if b.imap("SELECT INBOX"); readNext(a) == readNext(b) {
		t.Errorf("both servers would assign %s", readNext(a))
	}
}

// startPairWithSharedFolder starts two servers with message 1 in the Team
// folder, which Ann shares with Bob.
func startPairWithSharedFolder(t *testing.T) (a, b syncPeer) {
	shared := byVersion("mail_plugins = acl\nplugin {\n acl = vfile\n}\n", "mail_plugins = acl\nacl_driver = vfile\n") +
		"namespace others {\n type = shared\n list = children\n separator = .\n" + byVersion(" prefix = Users.%%u.\n location = maildir:%%h/Maildir\n}\n",
		" prefix = Users.$user.\n mail_driver = maildir\n mail_path = %{owner_home}/Maildir\n}\n")
	a, b = startSyncPair(t, dovecotSite{settings: shared})
	a.addUsers(map[string]string{"bob": ""})
	b.addUsers(map[string]string{"bob": ""})
	a.save("Team", 1, firstDelivery, "\ntext\n")
	a.doveadm("", "acl", "set", "-u", "ann", "Team", "user=bob", "lookup", "read", "write-deleted", "expunge")
	a.mustSync(b)
	return a, b
}

// When another user deletes a message from a shared folder, no copy is kept.
// That must not be treated as data loss.
func TestDovecotSyncAllowsSharedFolders(t *testing.T) {
	t.Parallel()
	a, b := startPairWithSharedFolder(t)
	a.runIMAP("bob", "SELECT Users.ann.Team", `STORE 1 +FLAGS \Deleted`, "CLOSE")
	a.imap("RENAME Team Crew")
	a.mustSync(b)
	b.expectVisible()
}

// Dovecot still lists a deleted folder if it has a subfolder. It also mistakes
// a Sieve script in the Maildir for a folder.
func TestDovecotSyncSkipsNonFolders(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("Work", 1, "", "\ntext\n")
	a.save("Work.Sub", 2, "", "\ntext\n")
	a.mustSync(b)

	a.imap("DELETE Work")
	writeText(t, filepath.Join(a.home("ann"), "Maildir", ".dovecot.sieve"), "keep;\n", 0o644)
	a.mustSync(b)
	b.expectVisible("2 Work.Sub")

	// The UID bump also lists the folders.
	b.imap()
	if marker, _ := os.ReadFile(filepath.Join(b.home("ann"), "mailraft-used")); !strings.Contains(string(marker), "done") {
		t.Errorf("the UIDs were not bumped: the marker is %q", marker)
	}
}

func TestDovecotSyncKeepsTheMailOfALostParentFolder(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("Work", 1, "", "\ntext\n")
	a.save("Work.Sub", 2, "", "\ntext\n")
	a.mustSync(b)

	runCommand(t, "rm", "-r", filepath.Join(a.home("ann"), "Maildir", ".Work"))
	a.expectSmallLoss(b)
	a.decideWithService(b, "recover", "ann")
	b.expectVisible("1 Work", "2 Work.Sub")
}

// If the UID bump fails, the user must still be able to work, and the service
// must report the mailbox until the bump succeeds.
func TestDovecotReportsFailedUIDBump(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.mustSync(b)
	repair := a.bumpSlowly("exit 75")
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.imap("SELECT INBOX")
	if out, err := a.sync(b, ""); err == nil || !strings.Contains(out, "has not bumped its UIDs") {
		t.Errorf("the output doesn't mention the mailbox: %v\n%s", err, out)
	}
	b.expectVisible("1 INBOX")
	repair()
	a.imap("SELECT INBOX")
	a.mustSync(b)
}

// The service is killed and restarted before each command that modifies a
// mailbox: the first, then the second, and so on.
func TestDovecotSyncSurvivesKillAtEachStep(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.doveadm("", "mailbox", "create", "-u", "ann", "Old", "Expunged")
	a.mustSync(b)
	var want []string
	for step := 1; step < 20; step++ {
		a.save("Old", 2*step, firstDelivery, "\ntext\n")
		a.doveadm("", "flags", "add", "-u", "ann", `\Answered`, "mailbox", "Old")
		b.save("INBOX", 2*step, secondDelivery, "\ntext\n")
		a.save("Expunged", 2*step+1, firstDelivery, "\ntext\n")
		b.save("INBOX", 2*step+1, secondDelivery, "\ntext\n")
		b.markUsed()
		want = append(want, fmt.Sprintf(`%d Old \Answered`, 2*step))
		killer := fmt.Sprintf(`case " $* " in *" add "*|*" move "*|*" sync "*)
			echo >> "$0.count"; if [ $(wc -l < "$0.count") = %d ]; then kill -9 $PPID; exit 1; fi;; esac`, step)
		_, err := a.sync(b, killer)
		a.mustSync(b)
		b.expectVisible(want...)
		if err == nil {
			if step < 5 {
				t.Errorf("the service was not killed before command %d", step)
			}
			return
		}
	}
	t.Error("the service never finished")
}

// Mail resubmitted without a duplicate check ends up on the same server as the
// original. In this test, the Expunged folder also has a namespace prefix.
func TestDovecotSyncRemovesDuplicatesOnTheSameServer(t *testing.T) {
	t.Parallel()
	d, passive := startSyncPair(t, dovecotSite{settings: "namespace inbox {\n prefix = INBOX.\n}\n"})
	d.save("INBOX", 1, firstDelivery, "\ntext\n")
	d.save("INBOX.Expunged", 2, firstDelivery, "\ntext\n")
	d.save("INBOX", 3, firstDelivery, "\ntext\n")
	time.Sleep(1100 * time.Millisecond) // Dovecot stores dates in seconds
	for n := 1; n <= 3; n++ {
		d.save("INBOX", n, secondDelivery, "\ntext\n")
	}
	// The user sees message 3 twice, and deletes one.
	d.doveadm("", "move", "-u", "ann", "INBOX.Expunged", "mailbox", "INBOX", "uid", "2")
	d.mustSync(passive)
	d.expectVisible("1 INBOX", "3 INBOX")

	// The user wants message 2 after all.
	time.Sleep(2100 * time.Millisecond)
	d.doveadm("", "move", "-u", "ann", "INBOX", "mailbox", "INBOX.Expunged", "subject", "2", "keyword", "$MailraftDuplicate")
	d.mustSync(passive)
	d.expectVisible("1 INBOX", "2 INBOX $MailraftDuplicate", "3 INBOX")
}

// When a folder is deleted and recreated, its UIDs restart at 1, so it must not
// get its old UIDVALIDITY back.
func TestDovecotSyncKeepsNewUIDValidityOfRecreatedFolder(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox"})
	readValidity := func(d syncPeer) string { return d.doveadm("", "mailbox", "status", "-u", "ann", "uidvalidity", "Work") }
	a.createFolder(expunged)
	a.save("Work", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	a.imap("DELETE Work", "CREATE Work", "SELECT Work")
	want := readValidity(a)
	a.mustSync(b)
	if onA, onB := readValidity(a), readValidity(b); onA != want || onB != want {
		t.Errorf("the servers have %q and %q, want %q", onA, onB, want)
	}

	// This time it happens after the service has read the folders.
	a.save("Work", 2, firstDelivery, "\ntext\n")
	a.mustSync(b)
	a.save("INBOX", 3, firstDelivery, "\ntext\n")
	replace := fmt.Sprintf(`case " $* " in *" sync "*) if mkdir %s/once 2>/dev/null; then
		for verb in delete create; do /usr/bin/doveadm -c %s mailbox $verb -u ann Work; done; fi;; esac`, a.dir, a.config())
	if out, err := a.sync(b, replace); err != nil {
		t.Fatalf("dovecot sync: %v\n%s", err, out)
	}
	if onA, onB := readValidity(a), readValidity(b); onA == want || onB != onA {
		t.Errorf("the servers have %q and %q, want the same one, but not %q", onA, onB, want)
	}
}

func TestDovecotSyncLimitsTheReseedsThatAUserCauses(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox"})
	out := ""
	for n := 0; n < 8 && !strings.Contains(out, "mailraft dovecot recover ann"); n++ {
		a.save("INBOX", n, "", "\ntext\n")
		a.mustSync(b)
		a.imap(fmt.Sprint("RENAME INBOX Old", n))
		out, _ = a.sync(b, "")
	}
	if archived, _ := filepath.Glob(b.home("ann") + "/*.mailraft-*"); len(archived) != 3 || !strings.Contains(out, "reseeded too often") {
		t.Fatalf("want a suspension after three reseeds, got %q:\n%s", archived, out)
	}

	want := a.listVisible()
	a.decideWithService(b, "recover", "ann")
	b.expectVisible(want...)
}

func TestDovecotSyncReportsOnlyVerifiedSuccess(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	expectFailure := func(script, text string) {
		t.Helper()
		if out, err := a.sync(b, script); err == nil || !strings.Contains(out, text) || strings.Contains(out, "\nmailbox ") {
			t.Errorf("want one failure with %q, got %v:\n%s", text, err, out)
		}
	}
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	expectFailure(`case " $* " in *" sync "*) exit 0;; esac`, "mailboxes still differ after doveadm sync")
	expectFailure(`case " $* " in *" user "*) exit 0;; esac`, "lists no users")
	expectFailure(`case " $* " in *" user "*) echo ann; echo "Error: LDAP is gone" >&2; exit 0;; esac`, "LDAP is gone")

	b.kill()
	expectFailure("", "the peer is not responding")
	b.restart()
	a.addUsers(map[string]string{"bob": ""})
	expectFailure("", "mailbox bob: ")
	b.expectVisible("1 INBOX")
}

const firstDelivery, secondDelivery = "activation=1", "activation=2; repeated"

// syncPeer is one server of a pair, running without a cluster. Whichever server
// runs a sync round is the active one. The methods operate on ann's mailbox.
type syncPeer struct{ *shippedDovecot }

func publicNamespace() string {
	location := byVersion("location = maildir:DIR/mail/public", "mail_driver = maildir\n mail_path = DIR/mail/public")
	return "namespace public {\n type = public\n prefix = Public.\n " + location + "\n}\n"
}

// limitScenario returns a context that is canceled when the test ends or after
// scenarioTime.
func limitScenario(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), scenarioTime)
	t.Cleanup(cancel)
	return ctx
}

func startSyncPeer(t *testing.T, site dovecotSite) syncPeer {
	t.Helper()
	d := startShippedDovecot(limitScenario(t), t, site)
	d.addUsers(map[string]string{"ann": ""})
	return syncPeer{d}
}

func startSyncPair(t *testing.T, site dovecotSite) (a, b syncPeer) {
	return startSyncPeer(t, site), startSyncPeer(t, site)
}

func (d syncPeer) doveadm(input string, args ...string) string {
	d.t.Helper()
	var messages strings.Builder
	cmd := d.command(append([]string{"doveadm", "-c", d.config()}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &messages
	out, err := cmd.Output()
	if err != nil {
		d.t.Fatalf("doveadm %q: %v: %s", args, err, &messages)
	}
	return string(out)
}

func (d syncPeer) imap(commands ...string) {
	d.t.Helper()
	d.runIMAP("ann", commands...)
}

// runIMAP runs IMAP commands in a single session and fails the test if any of
// them fails.
func (d syncPeer) runIMAP(user string, commands ...string) {
	d.t.Helper()
	c, err := textproto.Dial("tcp", d.shippedDovecot.imap)
	if err != nil {
		d.t.Fatal(err)
	}
	defer c.Close()
	for _, command := range slices.Concat([]string{"LOGIN " + user + " " + dovecotPassword}, commands, []string{"LOGOUT"}) {
		line, err := "", c.PrintfLine("x %s", command)
		for err == nil && !strings.HasPrefix(line, "x ") {
			line, err = c.ReadLine()
		}
		if !strings.HasPrefix(line, "x OK") {
			d.t.Fatalf("%s: %s %v", command, line, err)
		}
	}
}

// markUsed writes the marker that a login would, but skips the UID bump so that
// the two servers' UIDs collide.
func (d syncPeer) markUsed() {
	writeText(d.t, filepath.Join(d.home("ann"), "mailraft-used"), "0 begun\n", 0o644)
}

func (d syncPeer) syncCommand(peer syncPeer) []string {
	return []string{exe, "dovecot", "sync", "--peer", peer.shippedDovecot.doveadm, "--dovecot-config", d.config()}
}

// save stores a delivery of message n, using n as the subject. An empty stamp
// simulates a message written by the user.
func (d syncPeer) save(folder string, n int, stamp, rest string) {
	d.t.Helper()
	if folder != "INBOX" {
		d.createFolder(folder)
	}
	text := fmt.Sprintf("Subject: %d\n%s", n, rest)
	if stamp != "" {
		text = fmt.Sprintf("X-Mailraft-Id: %024d; %s\n%s", n, stamp, text)
	}
	d.doveadm(text, "save", "-u", "ann", "-m", folder)
}

func (d syncPeer) createFolder(name string) {
	_ = d.command("doveadm", "-c", d.config(), "mailbox", "create", "-u", "ann", name).Run() // it may exist
}

// restoreAfter takes a snapshot of the server's mail, calls change, and rolls
// back to the snapshot.
func (d syncPeer) restoreAfter(change func()) {
	runCommand(d.t, "cp", "-a", d.dir+"/mail", d.dir+"/snapshot")
	change()
	runCommand(d.t, "sh", "-ec", `rm -rf "$0/mail"; mv "$0/snapshot" "$0/mail"`, d.dir)
}

// sync runs one round on this server. script is a shell script to run before
// each doveadm call.
func (d syncPeer) sync(peer syncPeer, script string, flags ...string) (string, error) {
	d.t.Helper()
	cmd := d.command(slices.Concat(d.syncCommand(peer), flags, []string{"--once"})...)
	if script != "" {
		bin := d.t.TempDir()
		writeText(d.t, filepath.Join(bin, "doveadm"), fmt.Sprintf("#!/bin/sh\n%s\nexec /usr/bin/doveadm \"$@\"\n", script), 0o755)
		cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (d syncPeer) mustSync(peer syncPeer) {
	d.t.Helper()
	if out, err := d.sync(peer, ""); err != nil {
		d.t.Fatalf("dovecot sync: %v:\n%s", err, out)
	}
}

// listVisible returns the subject, folder and flags of every message outside Expunged.
func (d syncPeer) listVisible() (list []string) {
	d.t.Helper()
	var rows []map[string]string
	out := d.doveadm("", "-f", "json", "fetch", "-u", "ann", "hdr.subject mailbox flags", "all")
	if err := json.Unmarshal([]byte(out), &rows); err != nil {
		d.t.Fatal(err)
	}
	for _, m := range rows {
		if !strings.HasSuffix(m["mailbox"], "Expunged") {
			text := m["hdr.subject"] + " " + m["mailbox"] + " " + strings.ReplaceAll(m["flags"], `\Recent`, "")
			list = append(list, strings.Join(strings.Fields(text), " "))
		}
	}
	slices.Sort(list)
	return list
}

func (d syncPeer) expectVisible(want ...string) {
	d.t.Helper()
	slices.Sort(want)
	if got := d.listVisible(); !slices.Equal(got, want) {
		d.t.Errorf("the user has %q, want %q", got, want)
	}
}
