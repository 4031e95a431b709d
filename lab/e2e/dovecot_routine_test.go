//go:build e2e

package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/lab/internal/mailuser"
)

var routineActions = flag.Int("routine-actions", 160, "`number` of actions for each format in TestPairInOrdinaryUse")

// TestPairInOrdinaryUse has users and admin jobs change mailboxes rapidly
// during replication, without injecting any faults. The replication service
// must never suspend or reseed a mailbox, and may log at most one warning. Both
// servers must end up with the expected mail.
func TestPairInOrdinaryUse(t *testing.T) {
	t.Parallel()
	for n, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format, settings: routineSettings()})
			var users []*routineUser
			for i, name := range []string{"ann", "bob", "cyd", "dan"} {
				users = append(users, newRoutineUser(name, a, b, rand.New(rand.NewPCG(*pairSeed, uint64(10*n+i)))))
			}
			for _, d := range []syncPeer{a, b} {
				d.addUsers(map[string]string{"bob": "", "cyd": "", "dan": ""}) // both servers have ann
			}
			service := a.startService(a.syncCommand(b))
			a.await("the server has its first role", func() error { // a role change aborts logins in progress
				_, err := os.Stat(a.dir + "/run/mailraft/role")
				return err
			})

			var working sync.WaitGroup
			for _, u := range users {
				working.Go(func() {
					if err := u.work(*routineActions / len(users)); err != nil {
						t.Errorf("%s works: %v; before:\n%s", u.name, err, u.eventsBefore(time.Now()))
					}
				})
			}
			working.Wait()

			for _, u := range users {
				u.audit(service)
			}
			checkWarnings(t, service, users)

			service.kill()
			a.expectQuietAudit(b)
		})
	}
}

// routineSettings makes folder names the same in both formats, and enables a
// quota for "doveadm quota" to count.
func routineSettings() string {
	return "namespace inbox {\n separator = /\n}\nmdbox_rotate_size = 20k\nmail_plugins = quota\n" + byVersion(
		"plugin {\n quota = count\n quota_vsizes = yes\n quota_rule = *:storage=100M\n}\n", "quota user {\n storage_size = 100M\n}\n")
}

// hasIntervened reports whether the replication service's log shows a
// suspension or a reseed.
func hasIntervened(log string) bool {
	return strings.Contains(log, "mailbox replication is suspended") || strings.Contains(log, "will be reseeded")
}

// checkWarnings logs each distinct warning from the replication service, with
// the actions that preceded it. It fails the test on a suspension, a reseed or
// more than one warning.
func checkWarnings(t *testing.T, service *syncService, users []*routineUser) {
	t.Helper()
	log := service.readLog()
	warnings := warningLine.FindAllString(log, -1)
	t.Logf("seed %d: %d actions, %d warnings", *pairSeed, *routineActions, len(warnings))

	isTold := map[string]bool{}
	for _, warning := range warnings {
		stamp, text, _ := strings.Cut(warning, " ")
		if isTold[text] {
			continue
		}
		isTold[text] = true

		t.Log(warning)
		at, err := time.Parse("2006-01-02T15:04:05.000Z0700", stamp)
		if err != nil {
			t.Fatal(err)
		}
		for _, u := range users {
			if strings.Contains(warning, "mailbox="+u.name) {
				t.Logf("before:\n%s", u.eventsBefore(at))
			}
		}
	}

	if hasIntervened(log) {
		t.Error("the service suspended or reseeded a mailbox")
	}
	if len(warnings) > 1 {
		t.Errorf("the service logged %d warnings, want at most one", len(warnings))
	}
}

// audit checks that the active server has the expected mail, and waits until
// the passive one has the same.
func (u *routineUser) audit(service *syncService) {
	t := u.active.t
	t.Helper()

	mailbox, err := u.active.readMailbox(u.name, mailuser.ReadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range mailuser.Audit(mailbox.Without(expunged), u.expectMail()) {
		t.Error(u.name, d)
	}

	u.active.await("the passive server has the mailbox of "+u.name, func() error {
		if hasIntervened(service.readLog()) {
			return nil // checkWarnings reports that
		}
		onActive, onPassive := u.active.listState(u.name), u.passive.listState(u.name)
		if slices.Equal(onActive, onPassive) {
			return nil
		}
		time.Sleep(time.Second)
		return fmt.Errorf("got\n%q\nwant\n%q", onPassive, onActive)
	})
}

// listState returns a line for each folder, subscription and message of a user.
func (d syncPeer) listState(user string) (lines []string) {
	for _, args := range [][]string{
		{"mailbox", "status", "-u", user, "uidvalidity uidnext guid", "*"},
		{"mailbox", "list", "-u", user, "-s"},
		{"fetch", "-u", user, "mailbox uid hdr.subject flags", "all"},
	} {
		// A deleted parent folder has no status, and the service may be changing the
		// mailbox. Any other error shows up as a difference.
		out, _ := d.command(slices.Concat([]string{"doveadm", "-c", d.config(), "-f", "tab"}, args)...).Output()
		for line := range strings.Lines(strings.ReplaceAll(string(out), `\Recent`, "")) {
			// The last column may hold the flags. Each server lists keywords in the order
			// that its folder first saw them.
			last := strings.LastIndexByte(line, '\t') + 1
			words := append(strings.Fields(line[:last]), slices.Sorted(strings.FieldsSeq(line[last:]))...)
			lines = append(lines, strings.Join(words, " "))
		}
	}
	slices.Sort(lines)
	return lines
}

// readTable runs doveadm and returns its table as sorted, tab-separated rows.
func (d syncPeer) readTable(args ...string) []string {
	d.t.Helper()
	out := d.doveadm("", append([]string{"-f", "tab"}, args...)...)
	_, rows, _ := strings.Cut(out, "\n")
	return slices.Sorted(strings.FieldsFuncSeq(rows, func(r rune) bool { return r == '\n' }))
}

// With mdbox, "doveadm force-resync" discards the log that a sync uses to
// detect deletions and flag changes.
func TestDovecotSyncCopiesChangesMadeBeforeAnIndexRebuild(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox"})
	for n := 1; n <= 4; n++ {
		a.save("INBOX", n, firstDelivery, "\ntext\n")
	}
	a.imap("CREATE Filed", "SELECT INBOX", `STORE 4 +FLAGS (\Flagged Later)`)
	a.mustSync(b)

	a.imap("SELECT INBOX", `STORE 3 +FLAGS \Seen`, `STORE 4 -FLAGS (\Flagged Later)`, "MOVE 2 Filed", `STORE 1 +FLAGS \Deleted`, "CLOSE")
	a.doveadm("", "force-resync", "-u", "ann", "INBOX")
	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	b.expectVisible("2 Filed", `3 INBOX \Seen`, "4 INBOX")
}

// doveadm can't follow every rename. When it fails to, it leaves the passive
// folder with a wrong name such as Go-temp-1.
func TestDovecotSyncFollowsAFolderMovedUnderItsOldName(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox", settings: "namespace inbox {\n separator = /\n}\n"})
	a.save("Lists", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)

	a.imap("RENAME Lists Other", "RENAME Other Lists/Go", "CREATE Lists/Go/Go")
	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	b.expectVisible("1 Lists/Go")
}

// doveadm may also create the subfolder first. Its parent is then a directory
// that blocks the rename and can't be deleted.
func TestDovecotSyncRenamesAFolderWhoseSubfolderHasArrivedFirst(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox", settings: "namespace inbox {\n separator = /\n}\n"})
	a.save("Go", 1, firstDelivery, "\ntext\n")
	a.save("Go/Tools", 2, firstDelivery, "\ntext\n")
	a.mustSync(b)

	b.doveadm("", "mailbox", "rename", "-u", "ann", "Go", "Go-temp-1")
	b.doveadm("", "mailbox", "rename", "-u", "ann", "Go-temp-1/Tools", "Go/Tools")
	a.save("Go", 3, firstDelivery, "\ntext\n")
	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	b.expectVisible("1 Go", "2 Go/Tools", "3 Go")
}

// A push can leave an empty folder on the passive server where the active one
// only has the parent of other folders. The next push must delete it.
func TestDovecotSyncDeletesAnEmptyParentOnThePassiveServer(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox", settings: "namespace inbox {\n separator = /\n}\n"})
	a.save("Lists/Go", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)

	a.save("INBOX", 2, firstDelivery, "\ntext\n")
	createParent := fmt.Sprintf(`case " $* " in *" sync "*) if mkdir %s/once 2>/dev/null; then
		/usr/bin/doveadm "$@"; result=$?
		/usr/bin/doveadm -c %s mailbox create -u ann Lists; exit $result; fi;; esac`, a.dir, b.config())
	if out, err := a.sync(b, createParent); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	if slices.Equal(a.listState("ann"), b.listState("ann")) {
		t.Fatal("the push left no extra folder")
	}

	a.save("INBOX", 3, firstDelivery, "\ntext\n")
	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	if onA, onB := a.listState("ann"), b.listState("ann"); !slices.Equal(onA, onB) {
		t.Errorf("the passive server has\n%q\nwant\n%q", onB, onA)
	}
}

// missDeletion returns a script for syncPeer.sync. Just before the first full
// push, the script deletes message 2 from a folder and discards the log of that
// deletion. doveadm then assigns a new UID to the passive server's copy.
func (d syncPeer) missDeletion(folder string) string {
	return fmt.Sprintf(`case " $* " in *" -1 -f "*) if mkdir %s/once 2>/dev/null; then
		/usr/bin/doveadm -c %[2]s expunge -u ann mailbox %[3]s subject 2
		/usr/bin/doveadm -c %[2]s force-resync -u ann %[3]s; fi;; esac`, d.dir, d.config(), folder)
}

// startPairBeforeFullPush returns a pair with messages 1 and 2 in a folder. The
// active server also has message 3 there, and has lost a folder, which forces
// the next push to compare everything.
func startPairBeforeFullPush(t *testing.T, folder string) (a, b syncPeer) {
	a, b = startSyncPair(t, dovecotSite{format: "mdbox", settings: "namespace inbox {\n separator = /\n}\n"})
	a.save(folder, 1, firstDelivery, "\ntext\n")
	a.save(folder, 2, firstDelivery, "\ntext\n")
	a.save("Work/Plans", 4, firstDelivery, "\ntext\n")
	a.save("Unused", 5, firstDelivery, "\ntext\n") // deleting an empty folder doesn't need a full push
	a.mustSync(b)

	a.save(folder, 3, firstDelivery, "\ntext\n")
	a.doveadm("", "mailbox", "delete", "-u", "ann", "Unused")
	return a, b
}

func TestDovecotSyncReseedsOnlyTheFolderThatHasUsedTooManyUIDs(t *testing.T) {
	t.Parallel()
	for _, folder := range []string{"INBOX", "Work"} {
		t.Run(folder, func(t *testing.T) {
			t.Parallel()
			a, b := startPairBeforeFullPush(t, folder)

			out, err := a.sync(b, a.missDeletion(folder))
			if err != nil || strings.Contains(out, "[WARN]") || !strings.Contains(out, "reseeding folder") {
				t.Errorf("want a reseeded folder and no warning, got %v:\n%s", err, out)
			}
			b.expectVisible("1 "+folder, "3 "+folder, "4 Work/Plans")
			if onA, onB := a.listState("ann"), b.listState("ann"); !slices.Equal(onA, onB) {
				t.Errorf("the passive server has\n%q\nwant\n%q", onB, onA)
			}

			// A merge must not mistake the reseed for a deletion by the user.
			b.imap("SELECT "+folder, `STORE 1 +FLAGS \Seen`)
			a.mustSync(b)
			a.expectVisible("1 "+folder+` \Seen`, "3 "+folder, "4 Work/Plans")
		})
	}
}

// startPairInFolderReseed returns a pair whose passive server has deleted the
// Work folder but hasn't received it again yet. According to the last report,
// that server has message 1, so a failover wouldn't resubmit it.
func startPairInFolderReseed(t *testing.T) (a, b syncPeer) {
	a, b = startPairBeforeFullPush(t, "Work")
	failLaterPushes := fmt.Sprintf(`case " $* " in *" sync "*) [ -d %s/once ] && exit 75;; esac`, a.dir)
	if out, err := a.sync(b, failLaterPushes+"\n"+a.missDeletion("Work")); err == nil {
		t.Fatalf("want a failure, got:\n%s", out)
	}

	isSpared := func(line string) bool { return strings.HasPrefix(line, "1\tMailraft-spare-") }
	if got := b.readTable("fetch", "-u", "ann", "hdr.subject mailbox", "mailbox", "Mailraft-*"); !slices.ContainsFunc(got, isSpared) {
		t.Errorf("the passive server shows %q", got)
	}
	return a, b
}

func TestDovecotSyncFinishesAnInterruptedFolderReseed(t *testing.T) {
	t.Parallel()
	a, b := startPairInFolderReseed(t)

	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	b.expectVisible("1 Work", "3 Work", "4 Work/Plans")
}

func TestDovecotSyncLosesNothingInAFailoverDuringAFolderReseed(t *testing.T) {
	t.Parallel()
	a, b := startPairInFolderReseed(t)

	a.imap("SELECT INBOX") // leaves the marker of a server that was active
	b.mustSync(a)
	for _, d := range []syncPeer{a, b} {
		if got := d.readTable("fetch", "-u", "ann", "hdr.subject", "mailbox", "Work"); !slices.Equal(got, []string{"1", "3"}) {
			t.Errorf("Work has %q", got)
		}
	}
}
