//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
)

// forEachFormat runs a test for each mailbox format, on a pair that
// auto-creates Trash as most sites do.
func forEachFormat(t *testing.T, test func(t *testing.T, a, b syncPeer)) {
	t.Parallel()
	const settings = "namespace inbox {\n separator = /\n mailbox Trash {\n auto = subscribe\n }\n}\n"
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*scenarioTime) // dozens of reseeds are slow on a busy machine
			t.Cleanup(cancel)
			start := func() syncPeer {
				d := startShippedDovecot(ctx, t, dovecotSite{format: format, settings: settings})
				d.addUsers(map[string]string{"ann": ""})
				return syncPeer{d}
			}
			test(t, start(), start())
		})
	}
}

// expectFolderReseed checks that a sync undoes a change on the passive server
// without archiving its mailbox.
func (d syncPeer) expectFolderReseed(passive syncPeer) {
	d.t.Helper()
	want := d.listState("ann")
	out, err := d.sync(passive, "")
	archived, _ := filepath.Glob(passive.home("ann") + "/*.mailraft-*")
	if err != nil || len(archived) > 0 || !strings.Contains(out, "host is-active") {
		d.t.Fatalf("want a hint and no archive, got %q and %v:\n%s", archived, err, out)
	}
	for _, server := range []syncPeer{d, passive} {
		if got := server.listState("ann"); !slices.Equal(got, want) {
			d.t.Fatalf("got\n%q\nwant\n%q\n%s", got, want, out)
		}
	}
}

func TestDovecotSyncUndoesCronJobsOnThePassiveServer(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		for n, folder := range []string{"INBOX", "INBOX", "Trash", "Trash", "Trash/Old"} {
			a.save(folder, n+1, firstDelivery, "\ntext\n")
		}
		a.mustSync(b)

		for _, job := range []string{
			"expunge -u ann mailbox Trash subject 3",
			"expunge -u ann mailbox Trash all",
			"expunge -u ann mailbox INBOX subject 2",
			"expunge -u ann mailbox * all",
			"move -u ann Trash mailbox INBOX subject 1",
			`flags add -u ann \Seen mailbox Trash`,
		} {
			t.Log(job)
			b.doveadm("", strings.Fields(job)...)
			a.expectFolderReseed(b)
		}

		// A merge must not mistake the reseeds for deletions.
		b.imap("SELECT INBOX", `STORE 1 +FLAGS \Seen`)
		a.mustSync(b)
		a.expectVisible(`1 INBOX \Seen`, "2 INBOX", "3 Trash", "4 Trash", "5 Trash/Old")

		// Mail that only the passive server has still suspends the mailbox.
		b.doveadm("", "expunge", "-u", "ann", "mailbox", "Trash", "subject", "3")
		b.save("Trash", 6, "", "\ntext\n")
		if out, err := a.sync(b, ""); err == nil || !strings.Contains(out, `"accept-loss" instead; guard cron jobs`) {
			t.Errorf("want a suspension with a hint, got %v:\n%s", err, out)
		}
		b.expectVisible(`1 INBOX \Seen`, "2 INBOX", "4 Trash", "5 Trash/Old", "6 Trash")
	})
}

// startIdlePair returns a pair on which Ann has "spam" and then "virus" in Junk.
// She's idle, so a switchover won't give her mailbox a job.
func startIdlePair(t *testing.T, format string) *exceptionSite {
	s := startExceptionSiteWith(t, dovecotSite{format: format}, "--interval", "1s")
	s.a.runIMAP(annAddress, "CREATE Junk")
	for _, subject := range []string{"spam", "virus"} {
		text := "Subject: " + subject + "\r\n\r\ntext\r\n"
		s.a.runIMAP(annAddress, fmt.Sprintf("APPEND Junk {%d+}\r\n%s", len(text), text))
	}
	s.awaitHealthyCopy("DB2", "a")
	s.awaitHealthyCopy("DB2", "b")
	s.awaitReplication("no delivery is under way", 11*time.Second, hasOnlyTheAlias)
	return s
}

// awaitFormerInSync waits until copy a has been in sync as of two seconds from
// now, and checks that Ann's mailbox there wasn't archived.
func (s *exceptionSite) awaitFormerInSync() {
	s.t.Helper()
	after := mail.At(time.Now().Add(2 * time.Second))
	s.eventually("the former server is in sync", func() error {
		c := s.readCopy("DB2", "a")
		return errorUnless(c.DataThrough >= after && hasOnlyTheAlias(c.Replication))
	})
	if archived, _ := filepath.Glob(s.a.home(annAddress) + "/*.mailraft-*"); len(archived) > 0 {
		s.t.Errorf("the mailbox was archived as %q:\n%s", archived, s.service.readLog())
	}
}

func TestDovecotUndoesAnExpungeOnTheFormerServer(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			s := startIdlePair(t, format)
			s.switchTo("b")
			s.awaitFormerInSync()
			if _, err := os.Stat(filepath.Join(s.a.home(annAddress), "mailraft-used")); err != nil {
				t.Fatalf("the marker didn't outlast the switchover: %v", err)
			}

			s.service.kill()
			s.a.doveadm("", "expunge", "-u", annAddress, "mailbox", "*", "not", "subject", "spam")
			s.service = s.a.startService(s.command)
			s.awaitFormerInSync()
			s.expectSubjects(s.b, annAddress, "old", "spam", "virus")
			s.expectSubjects(s.a, annAddress, "old", "spam", "virus")
		})
	}
}

func TestDovecotMergesAPurgeFromBeforeASwitchover(t *testing.T) {
	t.Parallel()
	s := startIdlePair(t, "maildir")
	s.runOnService("purged-folders", "Junk")
	s.a.loseFile(annAddress, "spam")

	s.switchTo("b")
	s.b.runIMAP(annAddress, "CREATE Work")
	s.awaitFormerInSync()
	s.expectSubjects(s.b, annAddress, "old", "virus")
	s.expectSubjects(s.a, annAddress, "old", "virus")
	if out := s.runOnService("quarantine"); strings.Contains(out, annAddress) {
		t.Errorf("the purge required manual intervention:\n%s", out)
	}
}

// Nothing expires during this test, so any copy that a reseed left behind would add up.
func TestDovecotSyncUsesBoundedDiskOverThirtyNights(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		const nights = 30
		folders := []string{"INBOX", "Trash"}
		for n, folder := range folders {
			a.save(folder, n+1, firstDelivery, "\n"+strings.Repeat("2 MB of text in all\n", 100_000))
		}
		for night := range nights {
			a.save(folders[night%2], 100+night, firstDelivery, "\ntext\n")
		}
		a.mustSync(b)

		for night := range nights {
			job := []string{"expunge", "-u", "ann", "mailbox", folders[night%2], "subject", fmt.Sprint(100 + night)}
			b.doveadm("", job...)
			a.expectFolderReseed(b)
			a.doveadm("", job...)

			if onA, onB := a.measureHome(), b.measureHome(); onB*10 > onA*12 {
				t.Fatalf("night %d: the passive server uses %d kB, and the active one %d kB", night, onB, onA)
			}
		}
		a.mustSync(b)
		b.expectVisible("1 INBOX", "2 Trash")
		t.Logf("active: %d kB, passive: %d kB", a.measureHome(), b.measureHome())
	})
}

func TestDovecotSyncSurvivesAFailoverDuringAnInboxReseed(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			p := startRandomPair(t, format, rand.New(rand.NewPCG(1, 1)))
			a, b, user := syncPeer{p.servers[0]}, syncPeer{p.servers[1]}, p.users[0]
			upload := func() int { // bypasses the Safety Net
				n := len(p.messages)
				p.messages[n] = &randomMessage{user: user}
				a.runIMAP(user, fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(formatRandomMessage(n)), formatRandomMessage(n)))
				return n
			}
			old, kept := upload(), upload()
			p.settle()
			p.service.kill()

			// Fail the push that would refill the inbox.
			b.doveadm("", "expunge", "-u", user, "mailbox", "INBOX", "subject", fmt.Sprintf("letter #%d", old))
			p.messages[old].isOptional = true
			p.runRoundWith(fmt.Sprintf("/usr/bin/doveadm -c %s mailbox list -u %s | grep -q spare && exit 75", b.config(), user))
			isShown := func(n int, folder string) bool {
				return slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == n && strings.HasPrefix(m.folder, folder) })
			}
			if isShown(kept, "INBOX") || !isShown(kept, "Mailraft-spare-") {
				t.Fatalf("the reseed wasn't interrupted: %v", p.list(1))
			}

			unreplicated := upload()
			p.failOver(func(int) {})
			if recovered := p.settle(); recovered > 0 || !isShown(kept, "INBOX") || !isShown(unreplicated, "INBOX") {
				t.Errorf("after %d recoveries, users have %v", recovered, p.list(1))
			}
			p.checkUIDs()
		})
	}
}

func TestDovecotSyncKeepsFolderSettingsInAReseed(t *testing.T) {
	t.Parallel()
	settings := "mail_plugins = acl quota\nnamespace inbox {\n separator = /\n}\n" + attributeSettings() + byVersion(
		"plugin {\n acl = vfile\n quota = count\n quota_vsizes = yes\n quota_rule = *:messages=7\n}\n"+lockedShared23,
		"acl_driver = vfile\nquota_message_count = 7\nquota user {\n}\n"+lockedShared24)

	for _, format := range []string{"maildir", "sdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format, hasOwnIndex: true, settings: strings.ReplaceAll(settings, "FORMAT", format)})
			folders := []string{"INBOX", "Team", "Team/Gelöscht"}
			a.doveadm("keep;\n", "sieve", "put", "-u", "ann", "-a", "rules")
			for n, folder := range folders {
				a.save(folder, 2*n+1, firstDelivery, "\nold\n")
				a.save(folder, 2*n+2, firstDelivery, "\nnew\n")
				a.doveadm("", "flags", "add", "-u", "ann", "Important", "mailbox", folder)
				a.doveadm("", "mailbox", "subscribe", "-u", "ann", folder)
				a.doveadm("", "mailbox", "metadata", "set", "-u", "ann", folder, "/private/comment", "note")
			}

			// The subfolder is private, but would inherit its parent's ACL if it were created now.
			a.doveadm("", "acl", "set", "-u", "ann", "INBOX", "user=bob", "lookup", "read")
			a.doveadm("", "acl", "set", "-u", "ann", "Team", "user=bob", "lookup", "read")
			a.mustSync(b)

			describe := func(d syncPeer) []string {
				lines := []string{d.doveadm("", "sieve", "list", "-u", "ann"), fmt.Sprint(d.readTable("quota", "get", "-u", "ann"))}
				for _, folder := range folders {
					note := d.doveadm("", "mailbox", "metadata", "get", "-u", "ann", folder, "/private/comment")
					lines = append(lines, fmt.Sprint(folder, d.readTable("acl", "get", "-u", "ann", folder), note))
				}
				return lines
			}
			want := describe(a)
			expectSettings := func(step string) {
				for _, d := range []syncPeer{a, b} {
					if got := describe(d); !slices.Equal(got, want) {
						t.Errorf("after %s, got\n%q\nwant\n%q", step, got, want)
					}
				}
			}
			expectSettings("the first copy")

			for _, folder := range folders[:2] {
				b.doveadm("", "expunge", "-u", "ann", "mailbox", folder, "body", "old")
			}
			a.expectFolderReseed(b)
			expectSettings("reseeding the shared folders")

			b.doveadm("", "expunge", "-u", "ann", "mailbox", folders[2], "body", "old")
			_, _ = a.sync(b, "") // this round may only schedule the reseed
			a.mustSync(b)
			expectSettings("reseeding the private folder")

			b.imap("SELECT INBOX", `STORE 1 +FLAGS \Seen`)
			a.mustSync(b)
			expectSettings("a merge")
		})
	}
}
