//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/lab/internal/page"
)

// formerFiles returns the files and directories that removed users left in a
// home directory.
func (d syncPeer) formerFiles(user string) []string {
	inHome, _ := filepath.Glob(d.home(user) + "/*.mailraft-former-*")
	below, _ := filepath.Glob(d.home(user) + "/*/*.mailraft-former-*")
	return append(inHome, below...)
}

// removedList returns the path of the replication service's list of removed
// users' mailboxes.
func (s *exceptionSite) removedList() string {
	stateDir := strings.TrimSpace(s.a.run("doveconf", "-c", s.a.config(), "-hx", "state_dir"))
	return filepath.Join(stateDir, "mailraft", "mailboxes", "removed")
}

// runOnService runs a "mailraft dovecot" subcommand on the host that runs the
// replication service.
func (s *exceptionSite) runOnService(subcommand string, args ...string) string {
	s.t.Helper()
	return s.a.run(append([]string{exe, "dovecot", subcommand, "--dovecot-config", s.a.config()}, args...)...)
}

// awaitListed waits until Bob is listed as a removed user, and returns the path
// of his mailbox.
func (s *exceptionSite) awaitListed() (path string) {
	s.t.Helper()
	s.eventually("the mailbox is listed", func() error {
		found := regexp.MustCompile(bobAddress + ` .* (/\S+)`).FindStringSubmatch(s.runOnService("quarantine"))
		if found == nil {
			return errNotYet
		}
		path = found[1]
		return nil
	})
	return path
}

func TestDovecotRemovedUsersMailDoesNotReachTheNextOwner(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			s := startExceptionSiteWith(t, dovecotSite{format: format, hasOwnIndex: format == "maildir"})
			s.a.doveadm("redirect \"bob@private.example\";\n", "sieve", "put", "-u", bobAddress, "-a", "forward")
			s.a.doveadm("Subject: secret\n\n", "save", "-u", bobAddress)
			s.awaitReplication("the message is copied", 0, hasOnlyTheAlias)
			s.a.doveadm("", "expunge", "-u", bobAddress, "mailbox", "INBOX", "subject", "secret")
			s.awaitReplication("its removal is copied", 0, hasOnlyTheAlias)
			s.b.doveadm("redirect \"bob@private.example\";\n", "sieve", "put", "-u", bobAddress, "-a", "forward")
			writeText(t, filepath.Join(s.b.home(bobAddress), "thesis.txt"), "no mail\n", 0o644)

			s.disable(s.a, bobAddress)
			s.disable(s.b, bobAddress)
			runCommand(t, "rm", "-rf", s.a.home(bobAddress), s.a.indexDir(bobAddress))
			path := s.awaitListed()
			s.awaitReplication("the user is no exception", 0, hasOnlyTheAlias)

			// The new owner is added after a service restart, and uses the server that had
			// the old mail.
			s.service.kill()
			for _, d := range []syncPeer{s.a, s.b} {
				d.addUsers(map[string]string{bobAddress: ""})
			}
			s.send("welcome", bobAddress)
			s.service = s.a.startService(s.command)
			s.awaitReplication("the new mailbox is copied", 0, hasOnlyTheAlias)
			s.awaitHealthyCopy("DB2", "b")
			s.expectSubjects(s.a, bobAddress, "welcome")
			s.expectSubjects(s.b, bobAddress, "welcome")
			if out := s.b.doveadm("", "search", "-u", bobAddress, "mailbox", "Mailraft//Removed/*"); out != "" {
				t.Errorf("the hidden folders have mail: %s", out)
			}
			if out := s.b.doveadm("", "sieve", "list", "-u", bobAddress); out != "" {
				t.Errorf("the new owner has the rules %q", out)
			}

			// A failover resubmits mail, but only the new owner's may be stored.
			s.a.resubmit(bobAddress, "former", time.Now().Add(-time.Hour))
			s.a.resubmit(bobAddress, "present", time.Now())
			s.expectSubjects(s.a, bobAddress, "present", "welcome")
			s.awaitReplication("the resent message is copied", 0, hasOnlyTheAlias)

			s.importFormerMail(format, path)
			s.expectSubjects(s.a, annAddress, "old", "old")

			s.expireRemoved()
			if left := s.b.formerFiles(bobAddress); len(left) > 0 {
				t.Errorf("after 30 days, these files are left: %q", left)
			}
			if _, err := os.Stat(filepath.Join(s.b.home(bobAddress), "thesis.txt")); err != nil {
				t.Error(err)
			}
			s.b.resubmit(bobAddress, "former", time.Now().Add(-time.Hour))
			s.expectSubjects(s.b, bobAddress, "present", "welcome")
		})
	}
}

// resubmit delivers a message as if the Safety Net were resubmitting it.
// accepted is when the cluster originally accepted it.
func (d syncPeer) resubmit(user, subject string, accepted time.Time) {
	d.t.Helper()
	stamp := mail.Stamp{ID: mail.NewID(mail.At(accepted), 1, 0), Activation: 1, Repeated: true}
	deliverTo(d.t, d.lmtp, user, fmt.Sprintf("%sSubject: %s\r\n\r\ntext\r\n", stamp.Field(), subject))
}

// importFormerMail follows the guide to import the mail from a directory on
// copy b into Ann's mailbox.
func (s *exceptionSite) importFormerMail(format, path string) {
	s.t.Helper()
	copied := filepath.Join(s.a.dir, "former")
	runCommand(s.t, "cp", "-a", path, copied)

	command := page.Read(s.t, "pair/routine").Replace("anna@example.org", annAddress, "maildir:/var/tmp/former", format+":"+copied,
		"doveadm import", "doveadm -c "+s.a.config()+" import").Section("Remove a user")[0]
	s.a.run("sh", "-ec", command)
}

// expireRemoved backdates the listed mailboxes' deletion times, and waits until
// the list is empty.
func (s *exceptionSite) expireRemoved() {
	s.t.Helper()
	s.service.kill()
	list := s.removedList()
	text, _ := os.ReadFile(list)
	writeText(s.t, list, regexp.MustCompile(`"DeleteAt":"\d+`).ReplaceAllString(string(text), `"DeleteAt":"2020`), 0o600)

	s.service = s.a.startService(s.command)
	s.eventually("the list is empty", func() error {
		return errorUnless(!strings.Contains(s.runOnService("quarantine"), bobAddress))
	})
}

// The replication service creates an empty mailbox if the administrator deletes
// the files first, or if Dovecot still has the user cached.
func TestDovecotDetectsARemovedUserWhoseFilesWereDeletedFirst(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	runCommand(t, "rm", "-r", s.a.home(bobAddress))
	s.awaitReplication("the mailbox is suspended", 0, func(r *api.Replication) bool { return r.Failures == 1 })
	s.expectSubjects(s.b, bobAddress, "old")

	s.disable(s.a, bobAddress)
	s.disable(s.b, bobAddress)
	path := s.awaitListed()
	s.awaitReplication("the user is no exception", 0, hasOnlyTheAlias)

	// The mailbox could just as well have been lost.
	s.expectKept()
	s.importFormerMail("maildir", path)
	s.expectSubjects(s.a, annAddress, "old", "old")
	s.deleteKept()
}

func TestDovecotKeepsARemovedUsersQuarantinedMail(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.send("lost", bobAddress)
	s.awaitReplication("the message is copied", 0, hasOnlyTheAlias)
	s.a.doveadm("", "-o", byVersion("plugin/lazy_expunge=", "*/lazy_expunge_mailbox="), "expunge", "-u", bobAddress,
		"mailbox", "INBOX", "subject", "lost")
	s.eventually("the message is quarantined", func() error {
		return errorUnless(strings.Contains(s.runOnService("quarantine"), bobAddress))
	})

	s.disable(s.a, bobAddress)
	s.disable(s.b, bobAddress)
	runCommand(t, "rm", "-rf", s.a.home(bobAddress))
	path := s.awaitListed()
	s.expectKept()
	s.importFormerMail("maildir", strings.Replace(path, "/Maildir.", "/mailraft-removed.", 1))
	s.expectSubjects(s.a, annAddress, "lost", "old")

	for _, d := range []syncPeer{s.b, s.a} {
		d.addUsers(map[string]string{bobAddress: ""})
	}
	s.send("welcome", bobAddress)
	s.eventually("the new mailbox is copied", func() error {
		return exec.Command("grep", "-rq", "Subject: welcome", s.b.home(bobAddress)+"/Maildir").Run()
	})
	if out, err := s.a.decide("accept-loss", "--confirm", bobAddress, bobAddress); err == nil {
		t.Errorf("the new owner has missing mail:\n%s", out)
	}
	s.deleteKept()
	s.expectSubjects(s.b, bobAddress, "welcome")
}

// expectKept checks that Bob's archive is listed without an expiry date.
func (s *exceptionSite) expectKept() {
	s.t.Helper()
	if out := s.runOnService("quarantine"); !strings.Contains(out, "you delete it") || !strings.Contains(out, "accept-loss --removed") {
		s.t.Errorf("the archive isn't listed as kept:\n%s", out)
	}
}

// deleteKept deletes Bob's archive, which must take a confirmation.
func (s *exceptionSite) deleteKept() {
	s.t.Helper()
	if out, err := s.a.decide("accept-loss", "--removed", bobAddress); err == nil || !strings.Contains(out, "--removed --confirm") {
		s.t.Errorf("want a request for confirmation, got %v:\n%s", err, out)
	}
	s.expectKept()

	s.runOnService("accept-loss", "--removed", "--confirm", bobAddress, bobAddress)
	s.eventually("the list is empty", func() error {
		return errorUnless(!strings.Contains(s.runOnService("quarantine"), bobAddress))
	})
	if left := s.b.formerFiles(bobAddress); len(left) > 0 {
		s.t.Errorf("these files are left: %q", left)
	}
}

func TestDovecotAcceptLossHidesOldMailFromAnUndetectedNewOwner(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.service.kill()
	runCommand(t, "rm", "-r", s.a.home(bobAddress))
	s.send("welcome", bobAddress)

	s.service = s.a.startService(s.command)
	s.awaitReplication("the mailbox is suspended", 0, func(r *api.Replication) bool { return r.Failures == 1 })
	s.runOnService("accept-loss", "--confirm", bobAddress, bobAddress)
	s.awaitReplication("the new mailbox is copied", 0, hasOnlyTheAlias)
	s.expectSubjects(s.a, bobAddress, "welcome")
	s.expectSubjects(s.b, bobAddress, "welcome")
}
