//go:build e2e

package e2e

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// These tests replicate messages whose content is awkward for "doveadm fetch",
// or differs between the servers.

// The second delivery has a longer stamp, so different characters straddle
// doveadm's read buffer.
func TestDovecotSyncRemovesDuplicatesWithUTF8Bodies(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format})
			a.save("INBOX", 0, firstDelivery, "\ntext\n")
			a.mustSync(b)

			russian, chinese := strings.Repeat("привет мир привет мир\n", 2000), strings.Repeat("你好世界你好世界\n", 2000)
			for n, bodies := range [][2]string{{russian, russian}, {chinese, chinese}, {russian + "я\n", russian + "ю\n"}} {
				a.save("INBOX", n+1, firstDelivery, "\n"+bodies[0])
				b.save("INBOX", n+1, secondDelivery, "\n"+bodies[1])
			}
			b.markUsed()
			a.mustSync(b)
			a.expectVisible("0 INBOX", "1 INBOX", "2 INBOX", "3 INBOX", "3 INBOX")
		})
	}
}

// Unless they're truncated, these headers exceed the limit on a listing's size.
// The topmost stamp must still be recognized.
func TestDovecotSyncCopiesMailWithHugeStampHeaders(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 0, firstDelivery, "\ntext\n")
	a.mustSync(b)

	rest := strings.Repeat("X-Mailraft-Id: "+strings.Repeat("\x02", 980)+"\n", 200) + "\ntext\n"
	want := []string{"0 INBOX"}
	for n := 1; n <= 6; n++ {
		a.save("INBOX", n, firstDelivery, rest)
		want = append(want, fmt.Sprint(n, " INBOX"))
	}
	a.save("INBOX", 1, secondDelivery, rest)
	for range 2 {
		a.mustSync(b)
	}
	b.expectVisible(want...)
}

const (
	intactBody      = "the original text"
	conflictWarning = "the passive server has intact mail"
)

// inEachFormat runs test on a pair that has replicated three messages and
// cached their subjects.
func inEachFormat(t *testing.T, name string, test func(format string, a, b syncPeer)) {
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(name+"/"+format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format, settings: "mdbox_rotate_size = 1k\n"})
			for n, folder := range []string{"INBOX", "INBOX", "Work"} {
				a.save(folder, n+1, firstDelivery, "\n"+strings.Repeat(intactBody+"\n", 100))
			}
			a.imap("SELECT INBOX", "SELECT Work")
			a.mustSync(b)
			a.expectVisible("1 INBOX", "2 INBOX", "3 Work")
			test(format, a, b)
		})
	}
}

// overwriteMail changes the files that contain mail, and leaves the indexes alone.
func (d syncPeer) overwriteMail(change func([]byte) []byte) {
	d.t.Helper()
	err := filepath.WalkDir(filepath.Join(d.home("ann"), "Maildir"), func(path string, _ fs.DirEntry, err error) error {
		if text, _ := os.ReadFile(path); bytes.Contains(text, []byte(intactBody)) {
			return os.WriteFile(path, change(text), 0o600)
		}
		return err
	})
	if err != nil {
		d.t.Fatal(err)
	}
}

func encryptFile(text []byte) []byte {
	for i := range text {
		text[i] ^= 0xa5
	}
	return text
}

func editBody(text []byte) []byte {
	return bytes.Replace(text, []byte("original"), []byte("modified"), 1)
}

// expectIntact checks how many messages have an unchanged body.
func (d syncPeer) expectIntact(want int) {
	d.t.Helper()
	out := d.doveadm("", "fetch", "-u", "ann", "body", "all")
	if got := strings.Count(out, strings.Repeat(intactBody+"\n", 100)); got != want {
		d.t.Errorf("%d messages are intact, want %d", got, want)
	}
}

// followConflictGuide runs one of the guide's code blocks and returns its output.
func (d syncPeer) followConflictGuide(block int) string {
	d.t.Helper()
	script := page.Read(d.t, "pair/restore-mail").
		Replace("/var/vmail/anna@example.org", d.home("ann"), "anna@example.org", "ann").
		Section("Messages differ between the servers")[block]
	script = regexp.MustCompile(`mailraft dovecot \S+`).ReplaceAllStringFunc(script, func(command string) string {
		return exe + strings.TrimPrefix(command, "mailraft") + " --dovecot-config " + d.config()
	})
	out, err := d.command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v:\n%s", script, err, out)
	}
	return string(out)
}

// expectArchive checks that a command's output names a directory that has the mail.
func (d syncPeer) expectArchive(out string) {
	d.t.Helper()
	found := regexp.MustCompile(`until \d{4}-\d\d-\d\d, in (\S+)`).FindStringSubmatch(out)
	if found == nil {
		d.t.Fatalf("the output doesn't mention the archive:\n%s", out)
	}
	runCommand(d.t, "grep", "-rq", intactBody, found[1])
}

func TestDovecotSyncRecoversFromRansomware(t *testing.T) {
	t.Parallel()
	inEachFormat(t, "all files", func(format string, a, b syncPeer) {
		const ransomware = `find "$0/Maildir" -type f | while read -r f; do shred --exact -n 1 "$f"; mv "$f" "$f.locked"; done`
		runCommand(a.t, "sh", "-ec", ransomware, a.home("ann"))
		a.expectSuspension(b)

		service := a.startService(a.syncCommand(b))
		out, err := a.decide("recover", "ann")
		if format == "maildir" { // mdbox has no messages left, so they're all restored
			inspect := regexp.MustCompile(`doveadm (fetch .*)`).FindStringSubmatch(out)
			if err == nil || inspect == nil {
				a.t.Fatalf("want an error, got %v:\n%s", err, out)
			}
			b.run("sh", "-ec", "doveadm -c "+b.config()+" "+inspect[1]+" | grep -q original")
			b.expectIntact(3)
			out = a.followConflictGuide(0)
		}
		service.kill()

		b.expectArchive(out)
		a.mustSync(b)
		a.expectIntact(3)
		b.expectIntact(3)
	})
}

// The indexes survive, so the active server's cache still has the right subjects.
func TestDovecotSyncReseedKeepsIntactMail(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func([]byte) []byte{"encrypted": encryptFile, "edited": editBody} {
		inEachFormat(t, name, func(format string, a, b syncPeer) {
			b.restoreAfter(func() { a.save("INBOX", 4, firstDelivery, "\ntext\n"); a.mustSync(b) })
			a.overwriteMail(change)

			// Dovecot can't even scan an mdbox that it can't parse, which also stops the reseed.
			failsEarlier := name == "encrypted" && format == "mdbox"
			if out, err := a.sync(b, ""); err == nil || !failsEarlier && !strings.Contains(out, conflictWarning) {
				a.t.Fatalf("want a conflict, got %v:\n%s", err, out)
			}
			b.expectIntact(3)
			if name != "edited" {
				return
			}

			service := a.startService(a.syncCommand(b))
			if out := a.mustDecide("quarantine", "ann"); !strings.Contains(out, "doveadm fetch") {
				a.t.Errorf("the listing has no instructions:\n%s", out)
			}
			b.expectArchive(a.followConflictGuide(1))
			service.kill()
			a.mustSync(b)
			b.expectVisible("1 INBOX", "2 INBOX", "3 Work", "4 INBOX")
			b.expectIntact(0)
		})
	}
}

func TestDovecotSyncReseedsCorruptPassiveMail(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func([]byte) []byte{
		"encrypted": encryptFile,
		"truncated": func(text []byte) []byte { return text[:len(text)/2] },
		"empty":     func([]byte) []byte { return nil },
	} {
		inEachFormat(t, name, func(format string, a, b syncPeer) {
			if format == "mdbox" && name != "truncated" {
				a.t.Skip("doveadm crashes on an mdbox file that has lost its header")
			}
			b.restoreAfter(func() { a.save("INBOX", 4, firstDelivery, "\ntext\n"); a.mustSync(b) })
			b.overwriteMail(change)

			if out, err := a.sync(b, ""); err != nil || !strings.Contains(out, "path="+b.home("ann")) {
				a.t.Fatalf("want a reseed that logs the archive's path, got %v:\n%s", err, out)
			}
			b.expectIntact(3)
			a.expectQuarantine()
		})
	}
}
