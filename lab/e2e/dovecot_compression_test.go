//go:build e2e

package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// These tests cover a site that compresses mail. Unless doveadm loads the plugin
// too, it replicates the compressed bytes as if they were the message.

func compressionPlugin() string { return byVersion("zlib", "mail_compress") }

// compressIn returns the settings that make a protocol compress mail.
func compressIn(protocol string) string {
	return "protocol " + protocol + " {\n" + byVersion("mail_plugins = $mail_plugins zlib\nplugin {\nzlib_save = gz\n}\n",
		"mail_plugins {\nmail_compress = yes\n}\nmail_compress_write_method = gz\n") + "}\n"
}

func TestDovecotPluginsMustMatchAtSetup(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"imap", "!doveadm"} {
		d := startForSelfTest(t, "", compressIn(protocol), "")
		want := fmt.Sprintf(`add %s to mail_plugins in "protocol doveadm"`, compressionPlugin())
		if out, err := d.setUp(); err == nil || !strings.Contains(out, want) {
			t.Errorf("protocol %s: want an error with %q, got %v:\n%s", protocol, want, err, out)
		}
	}
	startForSelfTest(t, "", compressIn("imap")+compressIn("pop3")+compressIn("doveadm"), "").mustSetUp()
}

// This test follows "Rebuild unreadable replicas" in docs/pair/plugins.md.
func TestDovecotPluginsThatStopMatchingStopReplication(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			s := startSwitchSite(t, dovecotSite{format: format})
			s.copyCompressedMailUnnoticed()

			s.a.insertSettings(compressIn("imap"))
			s.awaitMismatch("active")
			s.appendIncompressible("while stopped")
			s.a.insertSettings(compressIn("pop3") + compressIn("doveadm"))
			s.b.insertSettings(compressIn("imap"))
			s.a.doveadm("", "reload")
			s.awaitMismatch("passive")
			if found := s.b.doveadm("", "search", "-u", bobAddress, "mailbox", "INBOX", "all"); strings.Count(found, "\n") != 2 {
				t.Errorf("mail was replicated despite the mismatch:\n%s", found)
			}

			s.b.insertSettings(compressIn("pop3") + compressIn("doveadm"))
			s.b.doveadm("", "reload")
			s.awaitReplication("replication resumes", 0, hasOnlyTheAlias)
			want := s.a.readBobsMail()
			if s.b.readBobsMail() == want {
				t.Fatal("the replica doesn't need rebuilding")
			}

			config := " " + s.a.config() + " "
			guide := page.Read(t, "pair/plugins").Replace("2026-10-01", time.Now().AddDate(0, 0, -1).Format(time.DateOnly),
				"doveadm ", "doveadm -c"+config, "mailraft dovecot reseed ", exe+" dovecot reseed --dovecot-config"+config)
			out, _ := s.a.command("sh", "-c", guide.Section("Rebuild unreadable replicas")[0]).CombinedOutput() // fails for the alias
			if !strings.Contains(string(out), bobAddress+": reseed scheduled") {
				t.Fatalf("the guide's commands printed:\n%s", out)
			}

			s.eventually("the mailbox is rebuilt", func() error { return errorUnless(s.b.readBobsMail() == want) })
			s.awaitReplication("the copy is in sync", 0, hasOnlyTheAlias)
			s.expectSubjects(s.b, annAddress, "old")
			if s.a.readBobsMail() != want {
				t.Error("the active mailbox changed")
			}
		})
	}
}

func TestDovecotSyncReseedsMailThatCannotBeDecompressed(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "mdbox", settings: compressIn("imap") + compressIn("pop3") + compressIn("doveadm")})
	a.save("INBOX", 1, firstDelivery, "\n"+strings.Repeat(intactBody+"\n", 100))
	a.mustSync(b)

	path := filepath.Join(b.home("ann"), "Maildir/storage/m.1")
	file, err := os.ReadFile(path)
	start := bytes.Index(file, []byte("\x1f\x8b\x08"))
	if err != nil || start < 0 {
		t.Fatalf("the replica has no gzip stream: %v", err)
	}
	const gzipHeaderSize, invalidBlockType = 10, 0xff // RFC 1952, section 2.3, and RFC 1951, section 3.2.3
	file[start+gzipHeaderSize] = invalidBlockType
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}

	a.decideWithService(b, "reseed", "ann")
	b.expectIntact(1)
}

// copyCompressedMailUnnoticed replicates a message while only the running
// Dovecot, and not its configuration files, has the mismatch.
func (s *exceptionSite) copyCompressedMailUnnoticed() {
	s.service.kill()
	s.a.addSettings(compressIn("imap"))
	s.a.replaceSettings(compressIn("imap"), "")
	s.appendIncompressible("unnoticed")

	s.service = s.a.startService(s.command)
	s.awaitReplication("the message is copied", 0, hasOnlyTheAlias)
}

// appendIncompressible gives Bob a message that's large even when compressed, so
// that its file is sure to contain line endings for dsync to convert.
func (s *exceptionSite) appendIncompressible(subject string) {
	lines := []string{"Subject: " + subject, ""}
	for range 20_000 {
		lines = append(lines, rand.Text())
	}
	text := strings.Join(lines, "\r\n") + "\r\n"
	s.a.runIMAP(bobAddress, fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(text), text))
}

// awaitMismatch waits for status to report a mismatch on the server with the given role.
func (s *exceptionSite) awaitMismatch(role string) {
	s.t.Helper()
	want := fmt.Sprintf("on the %s server, imap loads the %s plugin", role, compressionPlugin())
	s.eventually("status reports the mismatch", func() error {
		out, _ := s.a.command(exe, "status", "--socket", s.Members[0].Socket).CombinedOutput()
		text := strings.Join(strings.Fields(string(out)), " ")
		if !strings.Contains(text, want) || !strings.Contains(text, `"Rebuild unreadable replicas" in docs/pair/plugins.md`) {
			return fmt.Errorf("%w: %s", errNotYet, out)
		}
		return nil
	})

	r := s.readCopy("DB2", "b").Replication
	if out := s.cli("database", "show", "DB2"); r.Failures == 0 || strings.Contains(out, "in sync") {
		s.t.Errorf("the copy is shown as:\n%s", out)
	}
}

// insertSettings is like addSettings, but doesn't make Dovecot load them.
func (d syncPeer) insertSettings(lines string) {
	d.replaceSettings("!include_try mailraft/", lines+"!include_try mailraft/")
}

// replaceSettings edits dovecot.conf atomically, and leaves Dovecot running.
func (d syncPeer) replaceSettings(old, text string) {
	writeText(d.t, d.config()+".new", strings.Replace(d.runScript("cat dovecot.conf"), old, text, 1), 0o644)
	d.runScript("mv dovecot.conf.new dovecot.conf")
}

// readBobsMail returns the text of Bob's inbox, including any errors.
func (d syncPeer) readBobsMail() string {
	out, _ := d.command("doveadm", "-c", d.config(), "fetch", "-u", bobAddress, "text", "mailbox", "INBOX").CombinedOutput()
	return string(out)
}
