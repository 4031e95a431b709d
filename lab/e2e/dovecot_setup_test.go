//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/lab/internal/page"
)

// The Sieve check must only discard a delivery if it's marked as repeated and
// the user already has the message.
func TestDovecotDiscardsOnlyWhatTheMailboxHas(t *testing.T) {
	t.Parallel()
	d := startWithSettings(t, "namespace inbox {\n inbox = yes\n separator = /\n}\n"+
		"namespace team {\n type = public\n separator = /\n prefix = Team/\n location = maildir:DIR/mail/team\n}\n")
	d.mustSetUp()
	anna, bert := pageUsers[0], pageUsers[1]
	stamp := func(n int, repeated bool) string {
		return string(mail.Stamp{ID: mail.NewID(mail.At(d.created), 1, n), Activation: 1, Repeated: repeated}.Field())
	}
	save := func(user, folder, header string) {
		cmd := exec.Command("doveadm", "-c", d.config(), "save", "-u", user, "-m", folder)
		cmd.Stdin = strings.NewReader(header + "Subject: old\r\n\r\nbody\r\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("doveadm save: %v\n%s", err, out)
		}
	}
	d.doveadm("mailbox", "create", "-u", anna, "Archive/2026", "Expunged", "Team/all")
	save(anna, "INBOX", stamp(1, false))
	save(anna, "Archive/2026", stamp(2, false))
	save(anna, "Expunged", stamp(3, true))
	save(anna, "Team/all", stamp(4, false))
	save(bert, "INBOX", stamp(5, false))
	save(anna, "INBOX", stamp(0, false)+stamp(6, false))
	quoted := strings.TrimSpace(strings.TrimPrefix(stamp(7, false), mail.StampField+":"))
	save(anna, "INBOX", stamp(0, false)+mail.StampField+`: "},{"hdr.x-mailraft-id":"`+quoted+"\r\n")
	save(anna, "INBOX", "Received: by mx1 with ESMTP id "+quoted+"\r\nMessage-ID: <"+quoted+">\r\n")
	save(anna, "Expunged", stamp(8, false))
	d.doveadm("flags", "add", "-u", anna, mail.DuplicateKeyword, "mailbox", "Expunged", "uid", "2")

	check := func(name, header string, wantStored bool) {
		d.deliver(anna, header+"Subject: "+name+"\r\n\r\nbody\r\n")
		if isStored := d.doveadm("search", "-u", anna, "subject", name) != ""; isStored != wantStored {
			t.Errorf("%s: stored is %v, want %v", name, isStored, wantStored)
		}
	}
	check("in the inbox", stamp(1, true), false)
	check("in a subfolder", stamp(2, true), false)
	check("deleted by the user", stamp(3, true), false)
	check("not marked as repeated", stamp(1, false), true)
	check("repeated only in a lower field", stamp(9, false)+stamp(1, true), true)
	check("in a public folder", stamp(4, true), true)
	check("with another user", stamp(5, true), true)
	check("in a lower field of another message", stamp(6, true), true)
	check("quoted in other fields", stamp(7, true), true)
	check("removed as a duplicate", stamp(8, true), true)

	wrapDoveadm(t, d.dir, `[ -e has-failed ] || { : >has-failed; kill -9 $PPID; }`)
	check("one call fails", stamp(2, true), false)
	wrapDoveadm(t, d.dir, "exit 75")
	check("doveadm fails", stamp(2, true), true)
}

// After one duplicate check, Dovecot caches the stamp of each new message too.
func TestDovecotFindsAStampOnlyIfItsFileExists(t *testing.T) {
	t.Parallel()
	for format, files := range map[string]string{"sdbox": "mailboxes/INBOX/dbox-Mails/u.*", "mdbox": "storage/m.*"} {
		d := startSyncPeer(t, dovecotSite{format: format, settings: "mdbox_rotate_size = 1\n"})
		d.deliverStamped("ann", 1, 1)
		d.deliverStamped("ann", 1, 2)
		d.deliverStamped("ann", 2, 1)

		findFile := "grep -l '^Subject: 2' mail/ann/Maildir/" + files
		d.runScript("rm $(" + findFile + ")")
		d.deliverStamped("ann", 2, 2)
		d.runScript(findFile)
		d.expectVisible("1 INBOX", "2 INBOX")
	}
}

// Resubmission happens just when a server is busiest. By default, Dovecot would
// abort the check after ten seconds and store the message.
func TestDovecotWaitsForASlowCheck(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, dovecotSite{})
	stamp := mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 1, 1), Activation: 1}
	d.deliverByLMTP("ann", "1\r\n"+strings.TrimSpace(string(stamp.Field())))
	wrapDoveadm(t, d.dir, `case " $* " in *" fetch "*) sleep 12;; esac`)
	stamp.Repeated = true
	d.deliverByLMTP("ann", "1\r\n"+strings.TrimSpace(string(stamp.Field())))
	d.expectVisible("1 INBOX")
}

// doveadm searches folders one at a time. Here the user deletes the message
// between two of those searches.
func TestDovecotFindsAMessageThatMovesDuringTheCheck(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, dovecotSite{})
	stamp := mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 1, 1), Activation: 1}
	d.deliverByLMTP("ann", "1\r\n"+strings.TrimSpace(string(stamp.Field())))
	d.doveadm("", "mailbox", "create", "-u", "ann", "Work", "Expunged")
	d.doveadm("", "move", "-u", "ann", "Work", "mailbox", "INBOX", "all")
	program, _ := exec.LookPath("doveadm")
	wrapDoveadm(t, d.dir, `case " $* " in *" fetch "*"*"*) if [ ! -e moved ]; then
		: >moved
		`+program+` -c dovecot.conf move -u ann Expunged mailbox Work all
		exec `+program+` "$@" not mailbox Expunged
		fi;; esac`)
	stamp.Repeated = true
	d.deliverByLMTP("ann", "1\r\n"+strings.TrimSpace(string(stamp.Field())))
	d.expectVisible()
}

// ownSettings is a site configuration that already uses every feature that setup needs.
const ownSettings = `
doveadm_password = their-own-long-secret
mail_plugins = quota
namespace mine {
  inbox = yes
  prefix = INBOX.
}
protocol imap {
  mail_plugins = $mail_plugins imap_quota
}
plugin {
  quota = maildir
  quota_rule = *:storage=1G
  quota_rule2 = INBOX.Trash:storage=+100M
  sieve_before = DIR/etc/spam.sieve
  sieve_plugins = sieve_imapsieve
  sieve_global_extensions = +editheader
  sieve_execute_bin_dir = DIR/etc
  sieve_execute_exec_timeout = 30s
}
`

func TestDovecotSetupKeepsOwnSettings(t *testing.T) {
	t.Parallel()
	d := startWithSettings(t, ownSettings)
	_, port, _ := net.SplitHostPort(d.sync)
	before := d.readSettings()
	if out := d.mustSetUp("--dry-run", "--doveadm-port", port); !strings.Contains(out, "+!include_try") || d.readSettings() != before {
		t.Fatalf("the dry run changed the settings, or did not show the change:\n%s", out)
	}
	if out := d.mustSetUp("--doveadm-port", port); strings.Contains(out, "their-own-long-secret") {
		t.Errorf("the output contains the password:\n%s", out)
	}
	for _, c := range []struct{ protocol, name, want string }{
		{"doveadm", "doveadm_password", "their-own-long-secret"},
		{"doveadm", "mail_plugins", "quota lazy_expunge"},
		{"imap", "mail_plugins", "quota imap_quota lazy_expunge acl"},
		{"imap", "plugin/lazy_expunge", "INBOX.Expunged"},
		{"imap", "plugin/quota_rule2", "INBOX.Trash:storage=+100M"},
		{"imap", "plugin/quota_rule3", "INBOX.Expunged:ignore"},
		{"lmtp", "mail_plugins", "quota lazy_expunge acl sieve"},
		{"lmtp", "plugin/sieve_before", d.dir + "/mailraft/mailraft.sieve"},
		{"lmtp", "plugin/sieve_before2", d.dir + "/etc/spam.sieve"},
		{"lda", "plugin/sieve_before", d.dir + "/etc/spam.sieve"},
		{"lmtp", "plugin/sieve_plugins", "sieve_imapsieve sieve_extprograms"},
		{"lmtp", "plugin/sieve_global_extensions", "+editheader +vnd.dovecot.execute"},
		{"lmtp", "plugin/sieve_execute_bin_dir", d.dir + "/etc"},
		{"lmtp", "plugin/sieve_execute_exec_timeout", "30s"},
	} {
		got := strings.TrimSpace(runCommand(t, "doveconf", "-c", d.config(), "-f", "protocol="+c.protocol, "-hP", c.name))
		if got != c.want {
			t.Errorf("%s for %s is %q, want %q", c.name, c.protocol, got, c.want)
		}
	}
	if out := d.mustSetUp(); !strings.Contains(out, "0 files to change") {
		t.Errorf("a second run without flags made changes:\n%s", out)
	}
}

func TestDovecotSetupRefusesToDoHarm(t *testing.T) {
	t.Parallel()
	d := startWithSettings(t, "")
	checkRefusal := func(want string, flags ...string) {
		t.Helper()
		before := d.readSettings()
		if out, err := d.setUp("", flags...); err == nil || !strings.Contains(out, want) || d.readSettings() != before {
			t.Errorf("setup %v: %v; want an error with %q and no changes:\n%s", flags, err, want, out)
		}
	}
	_, imap, _ := net.SplitHostPort(d.imap)
	checkRefusal("address already in use", "--doveadm-port", imap)

	_, port, _ := net.SplitHostPort(d.sync)
	failures := map[string]string{
		"doveadm backup":            "mail_location = mbox:~/mail\n",
		"old has its own location":  "namespace inbox {\n inbox = yes\n}\nnamespace old {\n prefix = Old.\n location = maildir:~/old\n}\n",
		"more has its own location": "namespace more {\n prefix = More.\n location = maildir:~/more\n}\n",
		"lazy_expunge settings":     "protocol pop3 {\n plugin {\n lazy_expunge = Downloaded\n }\n}\n",
		"to run script-login":       "service imap {\n executable = imap theirs\n}\nservice theirs {\n executable = /bin/true\n}\n",
		"is incompatible with ACLs": "mail_full_filesystem_access = yes\n",
	}
	writeText(t, d.dir+"/etc/local.conf", strings.Join(slices.Sorted(maps.Values(failures)), ""), 0o644)
	for want := range failures { // each run reports all failures
		checkRefusal(want, "--doveadm-port", port)
	}
	writeText(t, d.dir+"/etc/local.conf", "", 0o644)

	d.doveadm("mailbox", "create", "-u", pageUsers[1], "Expunged")
	d.deliver(pageUsers[1], "Subject: keep this\r\n\r\nbody\r\n")
	d.doveadm("move", "-u", pageUsers[1], "Expunged", "mailbox", "INBOX", "all")
	checkRefusal(pageUsers[1] + " already has mail in folder Expunged")

	writeText(t, d.dir+"/etc/local.conf", "plugin {\n sieve_extensions = fileinto\n}\n", 0o644) // the script cannot be compiled
	checkRefusal("files were restored", "--confirm", "Expunged")
	if files := runCommand(t, "find", d.dir+"/mailraft", "-type", "f"); files != "" {
		t.Errorf("leftover files: %q", files)
	}
}

// This test runs the command under "Convert mbox" in docs/pair/dovecot.md.
func TestDovecotSetupAcceptsConvertedMbox(t *testing.T) {
	t.Parallel()
	const namespace = "namespace inbox {\n inbox = yes\n separator = /\n}\n"
	d := startWithSettings(t, namespace+"mail_location = mbox:~/mail\n")
	d.deliver("ann", "Subject: from the mbox\r\n\r\nbody\r\n")
	block := page.Read(t, "pair/dovecot").Replace("anna@example.org", "ann", "doveadm ", "doveadm -c "+d.config()+" ").
		Section("Convert mbox")[0]
	runCommand(t, "bash", "-ec", block)
	writeText(t, d.dir+"/etc/local.conf", namespace+"mail_location = maildir:~/Maildir\n", 0o644)
	d.mustSetUp("--doveadm-port", portOfAddress(d.sync))
	if d.doveadm("search", "-u", "ann", "mailbox", "INBOX", "subject", "mbox") == "" {
		t.Error("the message is missing from the converted mailbox")
	}
}

func TestDovecotSetupSharesTheSecret(t *testing.T) {
	t.Parallel()
	first, second := startWithSettings(t, ""), startWithSettings(t, "")
	_, port, _ := net.SplitHostPort(second.sync)
	words := strings.Fields(second.mustSetUp("--doveadm-port", port))
	secret := words[len(words)-1]
	if info, err := os.Stat(second.dir + "/mailraft/secret.conf"); err != nil || info.Mode() != 0o600 {
		t.Fatalf("secret file: %v, %v", info, err)
	}
	second.stop()
	second.start() // writes dovecot.conf without our line, as an upgrade of Dovecot may
	if out := second.mustSetUp(); !strings.HasSuffix(out, secret+"\n") {
		t.Errorf("the secret changed:\n%s", out)
	}

	service := exec.CommandContext(t.Context(), exe, "host", "serve", "--dovecot-config", second.dir+"/dovecot.conf")
	if err := service.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = service.Wait() })

	flags := []string{"--peer", second.sync, "--database", "DB1", "--copy", "a", "--peer-copy", "b", "--addr", "127.0.0.1:1", "--identity", t.TempDir()}
	flags = append(flags, "--doveadm-port", portOfAddress(first.sync))
	before := first.readSettings()
	retry(t, func() error { // until the second server has opened its port
		if out, _ := first.setUp("wrong\n", flags...); !strings.Contains(out, "shared secret mismatch") {
			return fmt.Errorf("with a wrong secret: %s", out)
		}
		return nil
	})
	if out, _ := first.setUp(secret+"\nno token\n", flags...); !strings.Contains(out, "not a join token") {
		t.Fatalf("with the right secret, the token is not read:\n%s", out)
	}
	if first.readSettings() != before {
		t.Error("a failed setup changed the settings")
	}
}

// unpreparedDovecot is a running Dovecot on which a test runs "mailraft dovecot setup".
type unpreparedDovecot struct {
	*dovecot
	created time.Time
}

func startWithSettings(t *testing.T, settings string) unpreparedDovecot {
	t.Helper()
	d := newDovecot(t)
	d.users = slices.Clone(pageUsers)
	writeText(t, d.dir+"/etc/local.conf", strings.ReplaceAll(settings, "DIR", d.dir), 0o644)
	d.start()
	return unpreparedDovecot{dovecot: d, created: time.Now()}
}

func (d unpreparedDovecot) config() string { return d.dir + "/dovecot.conf" }

func (d unpreparedDovecot) readSettings() string {
	return runCommand(d.t, "doveconf", "-c", d.config(), "-nP")
}

func (d unpreparedDovecot) doveadm(args ...string) string {
	d.t.Helper()
	return runCommand(d.t, "doveadm", append([]string{"-c", d.config()}, args...)...)
}

func (d unpreparedDovecot) setUp(input string, flags ...string) (string, error) {
	_, port, _ := net.SplitHostPort(d.addr)
	cmd := exec.Command(exe, append([]string{"dovecot", "setup", "--dovecot-config", d.config(), "--lmtp-port", port}, flags...)...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// mustSetUp runs setup and waits until Dovecot is using the new settings.
func (d unpreparedDovecot) mustSetUp(flags ...string) string {
	d.t.Helper()
	countReloads := func() int {
		log, _ := os.ReadFile(d.dir + "/dovecot.log") // no log means no reload
		return strings.Count(string(log), "reloading configuration")
	}
	before := countReloads()
	out, err := d.setUp("", flags...)
	if err != nil {
		d.t.Fatalf("setup: %v\n%s", err, out)
	}
	retry(d.t, func() error {
		if !slices.Contains(flags, "--dry-run") && countReloads() == before {
			return fmt.Errorf("%w: Dovecot has not reloaded", errNotYet)
		}
		return nil
	})
	return out
}

func (d unpreparedDovecot) deliver(user, message string) {
	d.t.Helper()
	deliverTo(d.t, d.addr, user, message)
}

// deliverTo delivers a message over LMTP.
func deliverTo(t *testing.T, addr, user, message string) {
	t.Helper()
	c, err := textproto.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _, err = c.ReadResponse(220)
	for _, line := range []string{"LHLO test", "MAIL FROM:<a@example.test>", "RCPT TO:<" + user + ">", "DATA", message + "."} {
		if err == nil {
			err = c.PrintfLine("%s", line)
		}
		code, text := 0, ""
		if err == nil {
			code, text, err = c.ReadResponse(0)
		}
		if err != nil || code >= 400 {
			t.Fatalf("%s: %d %s, %v", line, code, text, err)
		}
	}
}
