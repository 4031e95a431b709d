//go:build e2e

package e2e

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// These tests cover the parts of docs/pair/plugins.md that only apply to a pair.

func TestDovecotPairDoesNotAdvertiseQResync(t *testing.T) {
	sites := map[string]pluginSite{"quota": {plugins: "quota", imapPlugins: "imap_quota"}}
	if *dovecot24Tree == "" { // setup has to reproduce the list
		maps.Copy(sites, map[string]pluginSite{
			"all plugins": {
				plugins:     "quota acl zlib fts fts_xapian",
				imapPlugins: "imap_quota imap_acl imap_zlib imap_sieve imap_filter_sieve",
				settings: imapsieveSettings() + userScriptSettings() + searchSettings() +
					"imap_urlauth_host = *\nplugin {\nacl = vfile\n}\n",
			},
			"other defaults": {settings: "imap_literal_minus = yes\nmailbox_list_index = no\nimap_metadata = yes\n"},
			"addition":       {settings: "protocol imap {\nimap_capability = +XONE XTWO\n}\n"},
			"complete list":  {settings: "imap_capability = IMAP4rev1 QRESYNC CONDSTORE\n"},
		})
	}

	for name, site := range sites {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := site.start(t)
			d.addUser("ann")
			capabilities := func() []string {
				list, _, _ := strings.Cut(lockedSite{}.try(d.syncPeer, "ann", "CAPABILITY")[0], "\nx OK")
				return slices.Sorted(strings.FieldsSeq(list))
			}
			want := slices.DeleteFunc(capabilities(), func(name string) bool { return name == "QRESYNC" })

			d.mustSetUp()
			if got := capabilities(); !slices.Equal(got, want) || !slices.Contains(got, "CONDSTORE") {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestDovecotPairRejectsUserScriptsOnlyOn24(t *testing.T) {
	t.Parallel()
	d := pluginSite{imapPlugins: "imap_sieve", settings: imapsieveSettings() + userScriptSettings()}.start(t)
	d.addUser("ann")

	out, err := d.setUp()
	if isRejected := err != nil && strings.Contains(out, "remove the imapsieve_url"); isRejected != (*dovecot24Tree != "") {
		t.Errorf("setup returned %v:\n%s", err, out)
	}
}

func TestDovecotPairReplicatesSubscriptions(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	expect := func(want ...string) {
		t.Helper()
		for _, d := range []syncPeer{a, b} {
			if got := slices.Sorted(strings.FieldsSeq(d.doveadm("", "mailbox", "list", "-s", "-u", "ann"))); !slices.Equal(got, want) {
				t.Fatalf("subscriptions are %q, want %q", got, want)
			}
		}
	}
	rename := func(d syncPeer, from, to string) {
		time.Sleep(time.Second) // dsync orders changes by their time in seconds
		d.imap("RENAME "+from+" "+to, "SUBSCRIBE "+to, "UNSUBSCRIBE "+from)
	}

	a.save("First", 1, "", "\ntext\n")
	a.imap("SUBSCRIBE First")
	a.mustSync(b)
	a.mustSync(b)
	rename(a, "First", "Second")
	a.mustSync(b)
	expect("Second")

	// The folder is renamed just before a failover, and arrives through a merge.
	rename(b, "Second", "Third")
	a.mustSync(b)
	expect("Third")

	// Losing the file on one server must not erase the other server's subscriptions.
	a.runScript("rm mail/ann/Maildir/subscriptions mail/ann/Maildir/dovecot.mailbox.log")
	a.save("INBOX", 2, "", "\ntext\n")
	a.mustSync(b)
	if got := b.doveadm("", "mailbox", "list", "-s", "-u", "ann"); got != "Third\n" {
		t.Errorf("the passive server's subscriptions are %q", got)
	}
}

func TestDovecotPairWelcomesEachUserOnce(t *testing.T) {
	t.Parallel()
	site := pluginSite{plugins: "welcome", settings: welcomeSettings(), prefix: "INBOX."}
	a, b := site.start(t), site.start(t)
	addUsers := func(names ...string) {
		for _, name := range names {
			a.addUsers(map[string]string{name: ""})
			b.addUsers(map[string]string{name: ""})
		}
	}

	addUsers("ann")
	deliverTo(t, a.ownLMTP, "ann", "Subject: old\r\n\r\n")
	a.mustSetUp()
	b.mustSetUp()
	a.mustSync(b.syncPeer)

	// A login, a delivery or replication can be the first to touch a mailbox.
	addUsers("bob", "cyd", "dan")
	a.runIMAP("bob", "SELECT INBOX")
	a.deliverStamped("cyd", 1, 1)
	a.mustSync(b.syncPeer)
	a.runIMAP("dan", "SELECT INBOX")
	b.runIMAP("dan", "SELECT INBOX")

	want := []string{"welcome ann", "welcome bob", "welcome cyd", "welcome dan"}
	if got := a.awaitCalls(len(want)); !slices.Equal(got, want) {
		t.Errorf("the active server ran %q, want %q", got, want)
	}
	if got := b.awaitCalls(0); len(got) > 0 {
		t.Errorf("the passive server ran %q", got)
	}

	// Replication must also get the plugins that the admin adds later.
	a.editFile("dovecot.conf", byVersion("$mail_plugins welcome", "welcome = yes"), byVersion("welcome quota", "welcome = yes\nquota = yes"))
	if log := a.run("doveadm", "-D", "-c", a.config(), "mailbox", "list", "-u", "ann"); !strings.Contains(log, "lib10_quota_plugin") {
		t.Errorf("doveadm doesn't load the new plugin:\n%s", log)
	}
}

func TestDovecotPairRebuildsCopiedVirtualFolders(t *testing.T) {
	t.Parallel()
	site := pluginSite{plugins: "virtual", settings: virtualNamespace()}
	a, b := site.start(t), site.start(t)
	a.addUser("ann")
	a.save("INBOX", 1, "", "\ntext\n")
	a.imap("SELECT Virtual.All")
	b.addUser("ann")
	runCommand(t, "cp", "-a", a.home("ann"), b.dir+"/mail")

	hasSameValidity := func(folder string) bool {
		status := []string{"mailbox", "status", "-u", "ann", "uidvalidity messages", folder}
		return a.doveadm("", status...) == b.doveadm("", status...)
	}
	if !hasSameValidity("Virtual.All") {
		t.Fatal("the virtual folder's index wasn't copied")
	}

	time.Sleep(time.Second) // a new UIDVALIDITY is the current time
	b.mustSetUp()
	if hasSameValidity("Virtual.All") || !hasSameValidity("INBOX") {
		t.Error("the virtual folder, and only that folder, should have a new UIDVALIDITY")
	}

	// Clients may have cached the new UIDs, so a second setup must keep them.
	status := []string{"mailbox", "status", "-u", "ann", "uidvalidity", "Virtual.All"}
	before := b.doveadm("", status...)
	time.Sleep(time.Second)
	b.mustSetUp()
	if after := b.doveadm("", status...); after != before {
		t.Errorf("a second setup changed %q to %q", before, after)
	}

	// The documented exclusion also applies to doveadm, which can read Expunged.
	b.save("Expunged", 2, "", "\ntext\n")
	b.runScript("sed -i '1a -Expunged' mail/virtual/All/dovecot-virtual")
	if found := b.doveadm("", "search", "-u", "ann", "mailbox", "Virtual.All"); strings.Count(found, "\n") != 1 {
		t.Errorf("want one message in the virtual folder, got:\n%s", found)
	}
}

func TestDovecotPairMergesFoldersWithAGlobalKey(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.runScript("openssl ecparam -name prime256v1 -genkey | openssl pkey -out key; openssl pkey -in key -pubout -out key.pub; chmod 644 key")
	settings := strings.ReplaceAll(byVersion(
		"plugin {\nmail_crypt_save_version = 2\nmail_crypt_global_private_key = <KEY\nmail_crypt_global_public_key = <KEY.pub\n}\n",
		"crypt_global_public_key_file = KEY.pub\ncrypt_global_private_key main {\ncrypt_private_key_file = KEY\n}\n"), "KEY", a.dir+"/key")
	createEncryptedFolders(a, b, settings)

	a.mustSync(b)
	expectReadableProject(a, b)
	a.mustSetUp()
}

func TestDovecotPairDoesNotMergeFoldersWithTheirOwnKeys(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	createEncryptedFolders(a, b, attributeSettings()+byVersion(
		"plugin {\nmail_crypt_save_version = 2\nmail_crypt_curve = prime256v1\n}\n", "crypt_user_key_curve = prime256v1\n"))

	a.expectSuspension(b)
	a.expectSuspension(b)
	a.decideWithService(b, "recover", "ann")
	expectReadableProject(a, b)

	if out, err := a.setUp(); err == nil || !strings.Contains(out, "mail_crypt folder keys") {
		t.Errorf("setup should reject folder keys, got %v:\n%s", err, out)
	}
}

// createEncryptedFolders enables mail_crypt, and then creates the same folder on
// both servers, as a user might before and after a failover.
func createEncryptedFolders(a, b syncPeer, settings string) {
	a.addSettings("mail_plugins = mail_crypt\n" + settings)
	b.addSettings("mail_plugins = mail_crypt\n" + settings)
	a.imap()
	a.save("INBOX", 0, "", "\ntext\n")
	a.mustSync(b)

	b.imap()
	b.save("Project", 1, "", "\nreadable\n")
	a.save("Project", 2, "", "\nreadable\n")
}

func expectReadableProject(servers ...syncPeer) {
	for _, d := range servers {
		d.expectVisible("0 INBOX", "1 Project", "2 Project")
		if bodies := d.doveadm("", "fetch", "-u", "ann", "body", "mailbox", "Project"); strings.Count(bodies, "readable") != 2 {
			d.t.Errorf("want two readable messages, got:\n%s", bodies)
		}
	}
}

func TestDovecotPairSuspendsAMergeThatMultipliesMail(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.imap()
	a.save("Project", 1, "", "\ntext\n")
	a.mustSync(b)
	b.imap()
	b.save("INBOX", 2, "", "\ntext\n")

	// Each sync doubles the folder and fails.
	doveadm := "/usr/bin/doveadm -c " + a.config()
	fault := `case " $* " in *" sync "*) ` + doveadm + " copy -u ann Project mailbox Project; exit 75; esac"
	for range 2 {
		if out, _ := a.sync(b, fault); !strings.Contains(out, "keep duplicating") || !strings.Contains(out, "dovecot recover ann") {
			t.Fatalf("want a suspension, got:\n%s", out)
		}
		a.expectVisible(slices.Repeat([]string{"1 Project"}, 4)...)
	}

	a.decideWithService(b, "recover", "ann")
	guide := page.Read(t, "pair/restore-mail").Replace("anna@example.org", "ann", "doveadm deduplicate", doveadm+" deduplicate")
	a.run("sh", "-ec", guide.Block(" deduplicate "))
	a.mustSync(b)
	a.expectVisible("1 Project", "2 INBOX")
	b.expectVisible("1 Project", "2 INBOX")
	b.expectQuarantine()
}
