//go:build e2e

package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// These tests run "mailraft dovecot setup" on existing sites whose settings
// would cause a pair to lose mail.

func TestDovecotSetupRefusesAPairThatCannotListItsUsers(t *testing.T) {
	t.Parallel()
	static := byVersion("userdb {\n driver = static\n args = uid=65534\n}\n", "userdb static {\n fields {\n uid = 65534\n }\n}\n")
	system := byVersion("userdb {\n driver = passwd\n}\n", "userdb passwd {\n}\n")
	byDomain := byVersion("userdb {\n driver = passwd-file\n args = /etc/%d/users\n}\n",
		"userdb passwd-file {\n passwd_file_path = /etc/%{user | domain}/users\n}\n")
	empty := byVersion("userdb {\n driver = passwd-file\n args = /dev/null\n}\n", "userdb passwd-file {\n passwd_file_path = /dev/null\n}\n")

	for name, userdb := range map[string]string{
		"static": static, "static beside system users": system + static, "static beside a short file": byVersion(userdb23, userdb24) + static,
		"a file for each domain": byDomain, "empty list": empty,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startUnprepared(limitScenario(t), t, dovecotSite{userdb: userdb})
			writeText(t, d.dir+"/users", "ann::65534:65534::/nonexistent::\n", 0o644)

			if out, err := d.setUp(); err == nil || !strings.Contains(out, "using a single file for all users") {
				t.Errorf("want an error that mentions the missing setting, got %v:\n%s", err, out)
			}
		})
	}
}

func TestDovecotSetupRefusesAPairWithIncompatibleSettings(t *testing.T) {
	t.Parallel()
	const public23, public24 = " type = public\n location = maildir:DIR/team\n}\n", " type = public\n mail_driver = maildir\n mail_path = DIR/team\n}\n"
	public := byVersion(public23, public24)

	for want, c := range map[string]struct {
		settings, fields string
		isOnlyFor23      bool
	}{
		"with prefix Mail.":          {settings: "namespace inbox {\n prefix = Mail.\n}\n"},
		"has no prefix, so it":       {settings: "namespace inbox {\n prefix = INBOX.\n}\nnamespace team {\n prefix =\n" + public},
		"hidden = no or list = no":   {settings: "namespace team {\n prefix = Team.\n hidden = yes\n" + public},
		"to fixed directories":       {settings: inPluginSection("sieve_execute_socket_dir = ~/bin\n")},
		"sets namespace/inbox/":      {fields: "userdb_namespace/inbox/prefix=INBOX."},
		"settings: doveadm_port":     {settings: "doveadm_port = 12345\n"},
		"sets sieve_before2":         {fields: "userdb_sieve_before2=/etc/rules", isOnlyFor23: true},
		"as an alias: alias_for":     {settings: "namespace old {\n prefix = mail.\n hidden = yes\n list = no\n}\n", isOnlyFor23: true},
		"override mailraft's script": {settings: "protocol !imap {\n plugin {\n sieve_before = /etc/rules\n }\n}\n", isOnlyFor23: true},
	} {
		if c.isOnlyFor23 && *dovecot24Tree != "" {
			continue
		}
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			d := startUnprepared(limitScenario(t), t, dovecotSite{settings: c.settings})
			writeText(t, d.dir+"/users", "ann::65534:65534::/nonexistent::"+c.fields+"\n", 0o644)

			if out, err := d.setUp(); err == nil || !strings.Contains(out, want) {
				t.Errorf("want an error with %q, got %v:\n%s", want, err, out)
			}
		})
	}
}

func TestDovecotSetupRefusesAPairWhoseMailboxesShareAHome(t *testing.T) {
	t.Parallel()
	byUser := byVersion("mail_location = maildir:~/%n\n", "mail_path = ~/%{user | username}\n")

	for name, c := range map[string]struct {
		settings  string
		domains   int // each has two users who share a home
		isRefused bool
	}{
		"a home for each domain":    {settings: byUser, domains: 20, isRefused: true},
		"two names for one mailbox": {domains: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startForSelfTest(t, "", c.settings, "")
			var users string
			for i := range 2 * c.domains {
				domain := fmt.Sprintf("d%d.test", i/2)
				users += fmt.Sprintf("u%d@%s::65534:65534::%s::\n", i, domain, d.home(domain))
			}
			d.editFile("users", "ann:", users+"ann:")

			out, err := d.setUp()
			if (err != nil) != c.isRefused || strings.Contains(out, "but share the home") != c.isRefused {
				t.Errorf("want an error: %v; got %v:\n%s", c.isRefused, err, out)
			}
		})
	}
}

// Listing users starts to fail after setup. Each round runs in a new process,
// as if the replication service had restarted.
func TestDovecotCopyIsEmptyUntilTheListedUsersAreSynced(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, "", "\ntext\n")
	members := startBoundary(t, slowTakeover)
	members.cli("database", "add", "DB2", "--copy", "a=lmtp://"+a.lmtp, "--copy", "b=lmtp://"+b.lmtp)

	isUnseededAfterRound := func(list string) bool {
		reports := []string{"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--socket", members.Members[0].Socket}
		out, _ := a.sync(b, `case " $* " in *" user * "*) `+list+`;; esac`, reports...)
		t.Log(out)
		return strings.Contains(members.cli("database", "show", "DB2", "-o", "json"), `"unseeded"`)
	}

	if !isUnseededAfterRound("exit 75") {
		t.Error("the copy was reported as seeded without a user list")
	}
	if !isUnseededAfterRound("echo disabled; exit") {
		t.Error("the copy was reported as seeded, but Dovecot knows none of the listed users")
	}
	if isUnseededAfterRound("printf '%s\\n' ann disabled retired; exit") {
		t.Error("the copy was reported as empty, but the only missing users are those that Dovecot denies")
	}
	if isUnseededAfterRound("exit 75") {
		t.Error("the seeded copy was reported as empty after listing users failed")
	}
}

// replicatorSettings comes from the Dovecot 2.3 manual.
const replicatorSettings = `
mail_plugins = $mail_plugins notify replication
service aggregator {
  fifo_listener replication-notify-fifo {
    user = nobody
  }
  unix_listener replication-notify {
    user = nobody
  }
}
service replicator {
  process_min_avail = 1
  unix_listener replicator-doveadm {
    mode = 0600
    user = nobody
  }
}
service doveadm {
  inet_listener {
    port = %s
  }
}
plugin {
  mail_replica = tcp:%s
}
`

// This test follows "Replace the Dovecot replicator" in
// docs/pair/dovecot.md while a user keeps working.
func TestDovecotMovesFromTheReplicatorWithoutCopyingAgain(t *testing.T) {
	t.Parallel()
	if *dovecot24Tree != "" {
		t.Skip("Dovecot 2.4 has no replicator")
	}
	site := dovecotSite{settings: "!include_try DIR/replicator.conf\n"}
	a, b := syncPeer{startUnprepared(limitScenario(t), t, site)}, syncPeer{startUnprepared(limitScenario(t), t, site)}
	setReplicator := func(d syncPeer, settings string) {
		writeText(t, d.dir+"/replicator.conf", settings, 0o644)
		d.kill()
		d.launch()
		d.awaitPort(d.shippedDovecot.imap)
	}
	for d, other := range map[syncPeer]syncPeer{a: b, b: a} {
		d.addUsers(map[string]string{"ann": ""})
		setReplicator(d, fmt.Sprintf(replicatorSettings, portOfAddress(d.shippedDovecot.doveadm), other.shippedDovecot.doveadm))
	}

	for n := 1; n <= 6; n++ {
		a.save("INBOX", n, "", "\ntext\n")
	}
	a.imap("CREATE Old", "SELECT INBOX", "MOVE 1 Old")

	// A replicator's first run can start before its peer is listening, or collide
	// with the peer's own run, which leaves work undone for a long time. An
	// established site is past that stage, so rerun the replicator's command here.
	a.await("the replicator has copied the mail", func() error {
		if err := a.command("doveadm", "-c", a.config(), "sync", "-u", "ann", "-f", "-d", "-l", "30").Run(); err != nil {
			return err
		}
		if files := b.listFiles(); len(files) != 6 || !strings.Contains(files["1"].path, "/.Old/") {
			return errNotYet
		}
		return nil
	})
	before := b.listFiles()

	if out, err := a.setUp(); err == nil || !strings.Contains(out, "mail_replica, replication in mail_plugins, service replicator") {
		t.Fatalf("want an error that mentions the settings, got %v:\n%s", err, out)
	}

	setReplicator(a, "")
	setReplicator(b, "")
	a.imap("SELECT INBOX", `UID STORE 2 +FLAGS \Deleted`, "CLOSE", "SELECT INBOX", "UID MOVE 3 Old")
	b.mustSetUp()
	a.mustSetUp()

	a.imap("SELECT INBOX", `UID STORE 6 +FLAGS \Deleted`, "CLOSE")
	a.save("INBOX", 7, "", "\ntext\n")

	a.mustSync(b)
	for _, d := range []syncPeer{a, b} {
		d.expectVisible("1 Old", "3 Old", "4 INBOX", "5 INBOX", "7 INBOX")
	}
	after := b.listFiles()
	for _, unchanged := range []string{"1", "4", "5"} {
		if after[unchanged].inode != before[unchanged].inode {
			t.Errorf("message %s was copied again", unchanged)
		}
	}
	if archived, _ := filepath.Glob(b.home("ann") + "/*.mailraft-*"); len(archived) > 0 {
		t.Errorf("the mailbox was archived: %q", archived)
	}
}

type mailFile struct {
	path  string
	inode uint64
}

// listFiles returns the message files in Ann's Maildir, by subject.
func (d syncPeer) listFiles() map[string]mailFile {
	files := map[string]mailFile{}
	_ = filepath.Walk(d.home("ann")+"/Maildir", func(path string, info fs.FileInfo, _ error) error { // Dovecot may be renaming files
		text, _ := os.ReadFile(path)
		if rest, isMail := strings.CutPrefix(string(text), "Subject: "); isMail && info != nil {
			files[rest[:1]] = mailFile{path: path, inode: info.Sys().(*syscall.Stat_t).Ino}
		}
		return nil
	})
	return files
}
