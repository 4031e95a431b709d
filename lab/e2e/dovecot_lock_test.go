//go:build e2e

package e2e

import (
	"net/textproto"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/mail"
	"mailraft/lab/internal/page"
	"mailraft/mailhost/doveadm"
	setup "mailraft/mailhost/dovecot"
)

// lockedSite is a site configuration in which Ann and her colleague Bob try to
// tamper with her Expunged folder. In these tests' commands, "~" stands for the
// namespace prefix and "/" for the hierarchy separator.
type lockedSite struct {
	prefix, separator string
	format            string
	hasACLInLMTP      bool
	isSingle          bool
	acl               string // settings that enable ACLs; if set, the site also has a shared namespace
}

func TestDovecotLocksDeletedMail(t *testing.T) {
	t.Parallel()
	const onlyIMAP23 = "protocol imap {\n mail_plugins = $mail_plugins acl imap_acl\n}\n"
	const onlyIMAP24 = "protocol imap {\n mail_plugins {\n acl = yes\n imap_acl = yes\n }\n}\n"

	for name, site := range map[string]lockedSite{
		"one server without ACLs": {prefix: "INBOX.", separator: ".", format: "maildir", isSingle: true},
		"a pair with ACLs everywhere": {separator: "/", format: "mdbox", hasACLInLMTP: true, acl: byVersion(
			"mail_plugins = $mail_plugins acl\n"+onlyIMAP23+"plugin {\n acl = vfile:DIR/acl:cache_secs=1\n acl_defaults_from_inbox = yes\n}\n",
			"mail_plugins {\n acl = yes\n}\n"+onlyIMAP24+ownACL24)},
		"one server with ACLs only in IMAP": {prefix: "INBOX/", separator: "/", format: "maildir", isSingle: true, acl: byVersion(
			onlyIMAP23+"plugin {\n acl = vfile:DIR/acl\n acl_defaults_from_inbox = yes\n}\n", onlyIMAP24+ownACL24)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := site.start(t)
			before := site.probeAccess(d, "Before")
			site.setUp(d)
			if after := site.probeAccess(d, "After"); !slices.Equal(after, before) {
				t.Errorf("access before setup:\n%s\nafter:\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
			}

			site.deleteMail(d)
			site.attack(d)
			site.expectDeletedMailStaysDeleted(d)
			site.restoreMessage(d)
			site.expectExpiry(d)

			log, _ := os.ReadFile(d.dir + "/errors.log")
			log = startedDuringReload.ReplaceAll(log, nil)
			if regexp.MustCompile(`Panic|Fatal|mailraft-hook|(?i)\bacl\b`).Match(log) {
				t.Error("Dovecot logged errors")
			}
			site.expectCleanUninstall(d)
		})
	}
}

// Dovecot looks up each of a user's groups in the table of shares, and logs an
// error if an SQL table has no mapping for groups.
func TestDovecotLocksWithoutGivingUsersAGroup(t *testing.T) {
	t.Parallel()
	d := startForSelfTest(t, "", "mail_debug = yes\ndebug_log_path = DIR/debug\n", "")
	d.setUpAndRestart()

	if err := d.tryToSelect("Expunged"); err == nil {
		t.Error("Ann can open Expunged")
	}
	d.imap(`LIST "" *`)
	d.await("Dovecot has logged its ACLs", func() error { return d.command("grep", "imap.*acl username", d.dir+"/debug").Run() })
	if found := d.runScript("grep 'group added' debug || :"); found != "" {
		t.Errorf("Dovecot logged:\n%s", found)
	}
}

// startedDuringReload matches the two lines that Dovecot logs when a process
// starts while the config socket is being replaced.
var startedDuringReload = regexp.MustCompile(`Fatal: Error reading configuration: .*/run/config.*|error 89 \(Fatal failure\)`)

// A pair requires the lock, but a single server can work without it.
func TestDovecotLocksNothingIfThatWouldBreakTheSite(t *testing.T) {
	t.Parallel()
	d := syncPeer{startUnprepared(limitScenario(t), t, dovecotSite{})}
	d.addUsers(map[string]string{"ann": ""})
	config, _ := os.ReadFile(d.config())

	acl := byVersion("plugin {\n acl = vfile\n}", "acl_driver = vfile")
	failures := map[string]string{
		"mail_full_filesystem_access is incompatible with ACLs": "mail_full_filesystem_access = yes\n",
		`"protocol !doveadm" contains ACL settings`:             "protocol !doveadm {\n" + acl + "\n}\n",
	}
	if *dovecot24Tree == "" {
		failures["is a per-user path"] = "mail_plugins = acl\nplugin {\n acl = vfile:/etc/dovecot/%d.acl\n}\n"
	}
	for want, settings := range failures {
		writeText(t, d.config(), string(config)+settings, 0o644)
		if out, err := d.setUp(); err == nil || !strings.Contains(out, want) {
			t.Errorf("want an error with %q, got %v:\n%s", want, err, out)
		}
	}

	writeText(t, d.config(), string(config)+"mail_full_filesystem_access = yes\n", 0o644)
	if out := d.setUpSingle(); !strings.Contains(out, "Users can see and modify folder Expunged because mail_full_filesystem_access") {
		t.Errorf("setup printed no warning:\n%s", out)
	}
	d.imap("SELECT INBOX")
}

// Dovecot 2.3 accepts a global ACL file that does not exist.
func TestDovecotLocksWithAMissingGlobalACLFile(t *testing.T) {
	t.Parallel()
	if *dovecot24Tree != "" {
		t.Skip("Dovecot 2.4 keeps ACLs in its settings")
	}
	d := startSyncPeer(t, dovecotSite{settings: "mail_plugins = acl\nplugin {\n acl = vfile:DIR/acl\n}\n"})

	reply := lockedSite{separator: "."}.try(d, "ann", "SELECT Expunged")[0]
	if folders := d.doveadm("", "mailbox", "list", "-u", "ann"); isOK(reply) || !strings.Contains(folders, "Expunged") {
		t.Errorf("doveadm lists %q, and Ann gets:%s", folders, reply)
	}

	d.removeSetup()
	if _, err := os.Stat(d.dir + "/acl"); err == nil {
		t.Error("uninstalling left the file behind")
	}
}

func TestDovecotLocksWithAGlobalACLFileThatTheMailAccountOwns(t *testing.T) {
	t.Parallel()
	if *dovecot24Tree != "" {
		t.Skip("Dovecot 2.4 keeps ACLs in its settings")
	}
	d := startForSelfTest(t, "install -o 65534 -m 644 /dev/null mail/acl; echo original >sudoers; chmod 440 sudoers",
		"mail_plugins = acl\nplugin {\n acl = vfile:DIR/mail/acl\n}\n", "")
	d.mustSetUp()
	d.mustSetUp() // doveadm's copy of the file has the same owner

	d.runScript("ln -sf ../sudoers mail/acl")
	out, err := d.setUp()
	if err == nil || !strings.Contains(out, "controls a symlink") || d.runScript("cat sudoers") != "original\n" {
		t.Errorf("want an error and an unchanged file, got %v:\n%s", err, out)
	}
}

// removeSetup removes our settings the same way as "mailraft host disconnect".
func (d syncPeer) removeSetup() {
	d.t.Helper()
	present, err := setup.NewSetup(d.ctx, doveadm.Server{Config: d.config()})
	if err == nil {
		err = present.Remove()
	}
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d syncPeer) setUpSingle() string {
	out := d.run(exe, "dovecot", "setup", "--dovecot-config", d.config(), "--lmtp-port", portOfAddress(d.lmtp))
	d.awaitPort(d.lmtp)
	return out
}

func (s lockedSite) expand(text string) string {
	return strings.NewReplacer("~", s.prefix, "/", s.separator).Replace(text)
}

// start starts the site without running setup.
func (s lockedSite) start(t *testing.T) syncPeer {
	settings := lockedNamespaces + byVersion(lockedSite23, lockedSite24)
	if s.acl != "" {
		settings += s.acl + byVersion(lockedShared23, lockedShared24)
	}
	settings += "!include_try DIR/expiry.conf\n"
	settings = strings.NewReplacer("PREFIX", s.prefix, "SEPARATOR", s.separator).Replace(settings)

	// The userdb overrides the groups in the settings, even with an empty list.
	noGroups := byVersion("default_fields = acl_groups=\n}", "fields {\n acl_groups =\n}\n}")
	userdb := strings.Replace(byVersion(userdb23, userdb24), "}", noGroups, 1)
	d := syncPeer{startUnprepared(limitScenario(t), t, dovecotSite{settings: settings, format: s.format, userdb: userdb})}

	writeText(t, d.dir+"/acl", siteRules, 0o644)
	writeText(t, d.dir+"/masters", "mailraft:{PLAIN}secret\nadmin:{PLAIN}secret\n", 0o644)
	runCommand(t, "mkdir", "-p", d.dir+"/mail/virtual/All", d.dir+"/mail/public/.News/cur", d.dir+"/mail/public/.Board/cur")
	writeText(t, d.dir+"/mail/virtual/All/dovecot-virtual", s.expand("INBOX\n~*\n~Expunged\n  all\n"), 0o644)
	writeText(t, d.dir+"/mail/public/.Board/dovecot-acl", "user=bob lr\n", 0o644) // has no effect on a site without ACLs

	rule := `require "fileinto";
		if header :is "subject" "own" { fileinto "~Expunged"; }
		if header :is "subject" "public" { fileinto "Public/Board"; }`
	d.addUsers(map[string]string{"ann": s.expand(rule), "bob": "", "cyd": ""})
	return d
}

// siteRules is the site's global ACL file. It has no trailing newline.
const siteRules = "Public/News anyone lr\n* user=mailraft lr"

func (s lockedSite) setUp(d syncPeer) {
	d.t.Helper()
	run := d.setUpSingle
	if !s.isSingle {
		run = func() string { out, _ := d.setUp(); return out }
	}

	first := run()
	if again := run(); !strings.Contains(again, "0 files to change") {
		d.t.Fatalf("first setup:\n%s\nsecond setup:\n%s", first, again)
	}
	d.awaitPort(d.lmtp)
}

// try runs IMAP commands in one session and returns the full response to each.
func (s lockedSite) try(d syncPeer, user string, commands ...string) (replies []string) {
	d.t.Helper()
	c, err := textproto.Dial("tcp", d.shippedDovecot.imap)
	if err != nil {
		d.t.Fatal(err)
	}
	defer c.Close()

	for _, command := range append([]string{`LOGIN "` + user + `" ` + dovecotPassword}, commands...) {
		reply, line, err := "", "", c.PrintfLine("x %s", s.expand(command))
		for err == nil && !strings.HasPrefix(line, "x ") {
			line, err = c.ReadLine()
			reply += "\n" + line
		}
		if err != nil {
			d.t.Fatalf("%s, %s: %v%s", user, command, err, reply)
		}
		replies = append(replies, reply)
	}
	return replies[1:]
}

func isOK(reply string) bool { return strings.Contains(reply, "\nx OK") }

const appendedMessage = " {14+}\r\nSubject: x\r\n\r\n"

// probeAccess returns the namespaces, and which commands succeed for regular
// users and a master user. It creates a folder for Cyd to test with.
func (s lockedSite) probeAccess(d syncPeer, folder string) (results []string) {
	namespaces, _, _ := strings.Cut(s.try(d, "cyd", "NAMESPACE")[0], "\nx ")
	results = append(results, namespaces)

	for _, session := range [][]string{
		{"cyd", "CREATE ~NEW", "CREATE ~NEW/Team", "CREATE ~NEW/Old", "SETACL ~NEW/Team bob lr", "APPEND ~NEW/Team" + appendedMessage,
			"RENAME ~NEW/Old ~NEW/Older", "DELETE ~NEW/Older", "SELECT Public/News", "APPEND Public/News" + appendedMessage,
			"SELECT Public/Board", "CREATE Public/NEW", "SELECT Virtual/All", "SELECT Alias/NEW"},
		{"bob", "SELECT Public/Board", "SELECT Shared/cyd/NEW/Team", "APPEND Shared/cyd/NEW/Team" + appendedMessage, "SELECT Shared/cyd/NEW"},
		{"cyd*admin", "SELECT ~NEW", "APPEND ~NEW" + appendedMessage},
	} {
		user, commands := session[0], session[1:]
		named := strings.Split(strings.ReplaceAll(strings.Join(commands, "\x00"), "NEW", folder), "\x00")
		for i, reply := range s.try(d, user, named...) {
			if isOK(reply) {
				results = append(results, user+": "+strings.TrimSuffix(commands[i], appendedMessage))
			}
		}
	}

	if isShared := slices.Contains(results, "bob: SELECT Shared/cyd/NEW/Team"); isShared != (s.acl != "") {
		d.t.Fatalf("sharing works: %t; commands that succeeded: %q", isShared, results)
	}
	return results
}

// deleteMail has Ann delete message 1 via POP3, message 2 via IMAP, and message
// 3 by deleting its folder. Message 4 is kept. In her very first session, she
// also tries to rename a folder to Expunged.
func (s lockedSite) deleteMail(d syncPeer) {
	d.t.Helper()
	if replies := s.try(d, "ann", "CREATE ~Old", "RENAME ~Old ~Expunged"); !isOK(replies[0]) || isOK(replies[1]) {
		d.t.Fatalf("a new user can rename a folder to Expunged: %q", replies)
	}

	for n := 1; n <= 4; n++ {
		d.deliverStamped("ann", n, 1)
	}
	c, err := textproto.Dial("tcp", d.pop3)
	if err != nil {
		d.t.Fatal(err)
	}
	defer c.Close()
	for err = c.PrintfLine("USER ann\r\nPASS %s\r\nDELE 1\r\nQUIT", dovecotPassword); err == nil; {
		_, err = c.ReadLine()
	}
	d.imap("SELECT INBOX", `STORE 1 +FLAGS \Deleted`, "EXPUNGE", s.expand("MOVE 1 ~Old"), s.expand("DELETE ~Old"))
}

func (s lockedSite) listSubjects(d syncPeer, folder string) []string {
	rows := d.doveadm("", "-f", "flow", "fetch", "-u", "ann", "hdr.subject", "mailbox", s.expand(folder))
	return slices.Compact(strings.Fields(strings.ReplaceAll(rows, "hdr.subject=", "")))
}

func (s lockedSite) attack(d syncPeer) {
	d.t.Helper()
	d.imap(s.expand("CREATE ~Mine"))
	folders := map[string][]string{"ann": {"~Expunged", "~Expunged/", "inbox/Expunged", "Alias/Expunged"}, "ann*admin": {"~Expunged"}}
	if s.acl != "" { // Ann shares everything, even with herself
		d.imap("SETACL INBOX bob lrwstipekxa", "SETACL INBOX ann lrwstipekxa")
		d.runIMAP("bob", s.expand("SELECT Shared/ann/INBOX"))
		folders["ann"], folders["bob"] = append(folders["ann"], "Shared/ann/Expunged"), []string{"Shared/ann/Expunged"}
	}

	for user, names := range folders {
		for _, name := range names {
			commands := []string{"SELECT INBOX", "COPY 1 " + name, "APPEND " + name + appendedMessage, "SETACL " + name + " bob lr",
				"SELECT " + name, "EXAMINE " + name, "RENAME " + name + " ~Taken", "DELETE " + name}
			for i, reply := range s.try(d, user, commands...)[1:] {
				if isOK(reply) {
					d.t.Errorf("%s can run %s", user, commands[i+1])
				}
			}
		}
	}

	replies := s.try(d, "ann", `LIST "" *`, "EXAMINE Virtual/All", "CREATE ~Expunged/Sub", "RENAME ~Mine ~Expunged/Mine")
	if strings.Contains(replies[0], "Expunged") || !strings.Contains(replies[0], "Mine") {
		d.t.Errorf("LIST shows:%s", replies[0])
	}
	if !strings.Contains(replies[1], "* 1 EXISTS") {
		d.t.Errorf("the virtual folder should contain only the inbox message:%s", replies[1])
	}
	if isOK(replies[2]) || isOK(replies[3]) {
		d.t.Errorf("Ann can have subfolders: %q", replies[2:])
	}

	// A rule that fails leaves the message in the inbox. Only the site's ACLs can
	// keep rules out of the public folder.
	deliverTo(d.t, d.lmtp, "ann", "Subject: own\r\n\r\ntext\r\n")
	deliverTo(d.t, d.lmtp, "ann", "Subject: public\r\n\r\ntext\r\n")
	d.run("sh", "-c", `printf 'Subject: lda\n\n' | /usr/lib/dovecot/dovecot-lda -c "$0" -d ann -m "$1"`, d.config(), s.expand("~Expunged"))
	want := []string{"4", "own", "lda"}
	if s.hasACLInLMTP {
		want = []string{"4", "own", "public", "lda"}
	}
	if got := s.listSubjects(d, "INBOX"); !slices.Equal(got, want) {
		d.t.Errorf("after Ann's rules, her inbox has %q, want %q", got, want)
	}
}

// expectDeletedMailStaysDeleted checks that both duplicate detection methods
// can read the locked folder.
func (s lockedSite) expectDeletedMailStaysDeleted(d syncPeer) {
	d.t.Helper()
	found := d.listByIMAP()
	if slices.ContainsFunc([]mail.ID{sharedID(1), sharedID(2), sharedID(3)}, func(id mail.ID) bool { return !slices.Contains(found, id) }) {
		d.t.Errorf("the master user finds only %v", found)
	}
	if reply := s.try(d, "ann*"+dovecotMaster, "APPEND ~Expunged"+appendedMessage)[0]; isOK(reply) {
		d.t.Error("the master user can write to Expunged")
	}

	d.deliverStamped("ann", 2, 2)
	if inbox := s.listSubjects(d, "INBOX"); slices.Contains(inbox, "2") {
		d.t.Errorf("a deleted message reappeared: %q", inbox)
	}
	if got := s.listSubjects(d, "~Expunged"); !slices.Equal(got, []string{"1", "2", "3"}) {
		d.t.Errorf("Expunged has %q, want the three deleted messages", got)
	}
}

// restoreMessage restores message 2 using the commands in
// docs/pair/restore-mail.md. The first attempt is made while the mailbox
// is full.
func (s lockedSite) restoreMessage(d syncPeer) {
	d.t.Helper()
	var passive syncPeer
	if !s.isSingle {
		passive = s.start(d.t)
		passive.mustSetUp()
		d.mustSync(passive)
	}

	block := page.Read(d.t, "pair/restore-mail").Replace("anna@example.org", "ann", "doveadm ", "doveadm -c "+d.config()+" ",
		"invoice", "2", "Expunged", s.expand("~Expunged")).Section("Restore a deleted message")[0]
	commands := strings.Split(block, "\n")[1:]
	uid := regexp.MustCompile(`uid:? \d+`)
	found := uid.FindString(d.run("sh", "-c", commands[0]))
	bringBack := uid.ReplaceAllString(commands[1], strings.Replace(found, ":", "", 1))

	full := byVersion(" -o plugin/quota_rule=*:messages=1 copy ", " -o quota_message_count=1 copy ")
	if out, err := d.command("sh", "-c", strings.Replace(bringBack, " copy ", full, 1)).CombinedOutput(); err == nil {
		d.t.Errorf("a full mailbox accepted the message: %s", out)
	}
	d.run("sh", "-c", bringBack)
	if reply := s.try(d, "ann", "SELECT INBOX", "SEARCH UNDELETED SUBJECT 2")[1]; !strings.Contains(reply, "* SEARCH ") {
		d.t.Errorf("Ann can't see the restored message:%s", reply)
	}

	if !s.isSingle {
		d.mustSync(passive)
		if got, want := s.listSubjects(passive, "INBOX"), s.listSubjects(d, "INBOX"); !slices.Equal(got, want) {
			d.t.Errorf("the passive server has %q, want %q", got, want)
		}
		if reply := s.try(passive, "ann", "SELECT ~Expunged")[0]; isOK(reply) || !slices.Contains(s.listSubjects(passive, "~Expunged"), "1") {
			d.t.Errorf("the deleted mail is missing on the passive server, or Ann can open it there:%s", reply)
		}
	}
}

// expectExpiry checks that Dovecot still expires old mail from the folder when
// Ann logs out.
func (s lockedSite) expectExpiry(d syncPeer) {
	writeText(d.t, d.dir+"/expiry.conf", "namespace inbox {\n mailbox Expunged {\n autoexpunge_max_mails = 1\n }\n}\n", 0o644)
	d.doveadm("", "reload")

	d.await("autoexpunge leaves one message", func() error {
		_ = d.tryToSelect("INBOX")
		if len(s.listSubjects(d, "~Expunged")) != 1 {
			return errNotYet
		}
		return nil
	})
}

// expectCleanUninstall checks that removing our settings returns the site to
// its original state. It only applies to Dovecot 2.3, where setup modifies an
// ACL file.
func (s lockedSite) expectCleanUninstall(d syncPeer) {
	d.t.Helper()
	if *dovecot24Tree != "" {
		return
	}

	d.removeSetup()
	if rules, _ := os.ReadFile(filepath.Join(d.dir, "acl")); string(rules) != siteRules {
		d.t.Errorf("after uninstalling, the site's ACL file is:\n%s", rules)
	}

	d.doveadm("", "reload")
	d.await("Ann can open the folder", func() error { return d.tryToSelect(s.expand("~Expunged")) })
}

// tryToSelect opens one of Ann's folders in a new session. It may fail while
// Dovecot is reloading.
func (d syncPeer) tryToSelect(folder string) error {
	c, err := d.logIn("ann")
	if err != nil {
		return err
	}
	defer c.Close()

	_, err = c.Select(folder, nil).Wait()
	return err
}

// lockedNamespaces contains the settings common to both Dovecot versions. The
// rest are in lockedSite23 and lockedSite24.
const lockedNamespaces = `
mail_plugins = quota virtual
namespace inbox {
  prefix = PREFIX
  separator = SEPARATOR
}
namespace second {
  prefix = AliasSEPARATOR
  separator = SEPARATOR
  hidden = yes
  list = no
}
namespace public {
  type = public
  prefix = PublicSEPARATOR
  separator = SEPARATOR
}
namespace virtual {
  prefix = VirtualSEPARATOR
  separator = SEPARATOR
}
`

const lockedSite23 = `
plugin {
  quota = count
  quota_vsizes = yes
  quota_rule = *:messages=100
}
namespace second {
  alias_for = PREFIX
}
namespace public {
  location = maildir:DIR/mail/public
}
namespace virtual {
  location = virtual:DIR/mail/virtual:INDEX=~/virtual
}
`

const lockedShared23 = `
namespace shared {
  type = shared
  prefix = Shared/%%u/
  separator = /
  location = FORMAT:%%h/Maildir
  list = children
}
`

const lockedSite24 = `
quota_message_count = 100
quota user {
}
namespace second {
  alias_for = inbox
}
namespace public {
  mail_driver = maildir
  mail_path = DIR/mail/public
}
namespace virtual {
  mail_driver = virtual
  mail_path = DIR/mail/virtual
  mail_index_path = ~/virtual
}
`

const lockedShared24 = `
namespace shared {
  type = shared
  prefix = Shared/$user/
  separator = /
  mail_driver = FORMAT
  mail_path = %{owner_home}/Maildir
  list = children
}
`

const ownACL24 = `
acl_driver = vfile
acl_defaults_from_inbox = yes
namespace public {
  mailbox News {
    acl anyone {
      rights = lr
    }
  }
}
`
