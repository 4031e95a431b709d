//go:build e2e

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// These tests check that ACLs, other users' changes to shared folders,
// subscriptions and Sieve scripts reach the other server.

// testSharingPair runs test with Maildir and mdbox, on a pair where Ann shares
// the Team folder with Bob. It contains message 1, and has been replicated.
func testSharingPair(t *testing.T, site dovecotSite, test func(t *testing.T, a, b syncPeer)) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			namespace := strings.ReplaceAll(byVersion(lockedShared23, lockedShared24), "FORMAT", format)
			if format == "maildir" { // dbox doesn't work with an index for each user
				index := byVersion("/Maildir:INDEX=~/shared/%%u", "/Maildir\n mail_index_path = ~/shared/%{owner_user}")
				namespace = strings.Replace(namespace, "/Maildir", index, 1)
			}
			settings := "mail_plugins = acl\nnamespace inbox {\n separator = /\n}\n" + namespace +
				byVersion("plugin {\n acl = vfile\n}\n", "acl_driver = vfile\n")

			a, b := startSyncPair(t, dovecotSite{format: format, hasOwnIndex: site.hasOwnIndex, settings: settings})
			a.addUsers(map[string]string{"bob": ""})
			b.addUsers(map[string]string{"bob": ""})
			a.save("INBOX", 0, firstDelivery, "\ntext\n")
			a.save("Team", 1, firstDelivery, "\ntext\n")
			a.changeACL("set Team user=bob insert lookup read")
			a.mustSync(b)
			test(t, a, b)
		})
	}
}

// bobsRights is how expectACLs describes the initial ACL of the Team folder.
const bobsRights = "user=bob insert lookup read"

// changeACL runs "doveadm acl" commands, such as "delete Team user=bob", for Ann.
func (d syncPeer) changeACL(commands ...string) {
	d.t.Helper()
	for _, command := range commands {
		words := strings.Fields(command)
		d.doveadm("", slices.Concat([]string{"acl", words[0], "-u", "ann", "--"}, words[1:])...)
	}
}

// expectACLs checks the ACLs of Ann's folders. Entries are separated by commas.
func (d syncPeer) expectACLs(want map[string]string) {
	d.t.Helper()
	for folder, acl := range want {
		got := strings.Join(strings.Fields(strings.Join(d.readTable("acl", "get", "-u", "ann", folder), ", ")), " ")
		if got != acl {
			d.t.Errorf("the ACL of %s in %s is %q, want %q", folder, d.dir, got, acl)
		}
	}
}

// Bob's session doesn't touch the indexes of Ann's Maildir.
func TestDovecotSyncNoticesMailMovedToASharedFolder(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		// Search the files, because reading a mailbox with Dovecot could cause a job.
		awaitFile := func(user, subject string) {
			b.await(user+" has "+subject, func() error { return exec.Command("grep", "-rq", "Subject: "+subject, b.home(user)).Run() })
		}
		service := a.startService(a.syncCommand(b))
		for n := range 5 { // each takes a round, by the end of which Ann's mailbox is idle
			a.doveadm(fmt.Sprintf("Subject: contract%d\n\ntext\n", n), "save", "-u", "bob")
			awaitFile("bob", fmt.Sprint("contract", n))
		}

		a.runIMAP("bob", "SELECT INBOX", "MOVE 1 Shared/ann/Team")
		awaitFile("ann", "contract0")
		service.kill()
		a.mustSync(b)
		b.expectVisible("0 INBOX", "1 Team", "contract0 Team")
	})
}

// createSubfolders creates subfolders of Team whose ACLs differ from the one
// they inherit, and returns those ACLs. Their names start with name.
func (d syncPeer) createSubfolders(name string) map[string]string {
	d.t.Helper()
	prefix := "Team/" + name
	for _, folder := range []string{prefix + "Private", prefix + "Reduced", prefix + "Denied", prefix + "Shared", name + "Moved"} {
		d.save(folder, 2, "", "\ntext\n")
	}
	d.doveadm("", "mailbox", "rename", "-u", "ann", name+"Moved", prefix+"Moved")
	d.changeACL("delete "+prefix+"Private user=bob", "set "+prefix+"Reduced user=bob lookup", "set "+prefix+"Denied user=bob lookup -read")

	return map[string]string{
		"Team": bobsRights, prefix + "Shared": bobsRights, prefix + "Private": "", prefix + "Moved": "",
		prefix + "Reduced": "user=bob lookup", prefix + "Denied": "user=bob lookup -read",
	}
}

func TestDovecotSyncKeepsANewSubfolderPrivate(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		want := a.createSubfolders("A")
		a.createFolder("Team/Nothing")
		a.changeACL("remove Team/Nothing user=bob insert lookup read")
		want["Team/Nothing"] = "user=bob"
		a.mustSync(b)
		a.expectACLs(want)
		b.expectACLs(want)

		// Our corrections mustn't take precedence over later changes.
		a.changeACL("set Team/APrivate user=bob read", "delete Team/AReduced user=bob", "delete Team user=bob")
		a.createFolder("Team/Later")
		a.mustSync(b)
		b.expectACLs(map[string]string{"Team": "", "Team/Later": "", "Team/APrivate": "user=bob read", "Team/AReduced": ""})
	})
}

func TestDovecotSyncKeepsNewSubfoldersPrivateInAMerge(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		onA, onB := a.createSubfolders("A"), b.createSubfolders("B")
		b.markUsed()
		a.mustSync(b)
		for _, d := range []syncPeer{a, b} {
			d.expectACLs(onA)
			d.expectACLs(onB)
		}
	})
}

func TestDovecotSyncCorrectsACLsInTheDailyScan(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		dir := strings.TrimSpace(b.doveadm("", "mailbox", "path", "-u", "ann", "Team"))
		writeText(t, filepath.Join(dir, "dovecot-acl"), "anyone lr\n", 0o644)

		runCommand(t, "find", a.dir, "-name", "ann.json", "-exec", "sed", "-i", `s/"ReadAt":"[^"]*"/"ReadAt":null/`, "{}", "+")
		a.mustSync(b)
		b.expectACLs(map[string]string{"Team": bobsRights})
	})
}

// longScript is long enough for a character to straddle doveadm's read buffer.
var longScript = strings.Repeat("# привет мир\r\n", 3000) + "keep;\r\n"

func (d syncPeer) expectSettings(subscribed []string, scripts ...string) {
	d.t.Helper()
	got := slices.Sorted(strings.FieldsSeq(d.doveadm("", "mailbox", "list", "-s", "-u", "ann")))
	if !slices.Equal(got, subscribed) {
		d.t.Errorf("the subscriptions are %q, want %q", got, subscribed)
	}
	if got := d.readTable("sieve", "list", "-u", "ann"); !slices.Equal(got, scripts) {
		d.t.Errorf("the scripts are %q, want %q", got, scripts)
	}
	if got := d.doveadm("", "sieve", "get", "-u", "ann", "rules"); got != "sieve script:\n"+longScript {
		d.t.Errorf("the script changed, and is now %d bytes", len(got))
	}
}

func TestDovecotSyncRecoversTheSettingsOfALostHome(t *testing.T) {
	for name, site := range map[string]dovecotSite{"indexes lost": {}, "indexes survive": {hasOwnIndex: true}} {
		t.Run(name, func(t *testing.T) {
			testSharingPair(t, site, func(t *testing.T, a, b syncPeer) {
				a.save("Team/Private", 2, firstDelivery, "\ntext\n")
				many := a.appendMany(10, 12) // if the indexes survive, a smaller loss is only quarantined
				a.imap("CREATE Empty", "SUBSCRIBE Empty", "SUBSCRIBE Team")
				a.changeACL("delete Team/Private user=bob", "set INBOX user=bob lookup")
				a.doveadm(longScript, "sieve", "put", "-u", "ann", "-a", "rules")
				a.doveadm("stop;\n", "sieve", "put", "-u", "ann", "spare")
				a.mustSync(b)

				runCommand(t, "mv", a.home("ann"), a.dir+"/lost") // rm would race with the end of the session
				a.doveadm("", "force-resync", "-u", "ann", "INBOX")
				a.save("INBOX", 3, firstDelivery, "\ntext\n")
				a.expectSuspension(b)
				a.decideWithService(b, "recover", "ann")

				for _, d := range []syncPeer{a, b} {
					d.expectVisible(append([]string{"0 INBOX", "1 Team", "2 Team/Private", "3 INBOX"}, many...)...)
					d.expectACLs(map[string]string{"INBOX": "user=bob lookup", "Team": bobsRights, "Team/Private": "", "Empty": ""})
					d.expectSettings([]string{"Empty", "Team"}, "rules\tACTIVE", "spare\t")
				}
			})
		})
	}
}

// The passive server doesn't learn of changes made during a suspension.
func TestDovecotSyncRecoveryGrantsNoRevokedAccess(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		a.imap("CREATE Old", "SUBSCRIBE Old")
		a.changeACL("set Old user=bob lookup")
		a.doveadm(longScript, "sieve", "put", "-u", "ann", "-a", "rules")
		a.mustSync(b)
		b.save("Team/Private", 2, "", "\ntext\n")
		b.changeACL("delete Team/Private user=bob")
		a.expectSuspension(b)

		a.imap("RENAME Old New", "UNSUBSCRIBE Old", "SUBSCRIBE New")
		a.changeACL("delete New user=bob")
		a.doveadm("", "sieve", "delete", "-u", "ann", "-a", "rules")
		a.decideWithService(b, "recover", "ann")

		a.expectVisible("0 INBOX", "1 Team", "2 Team/Private")
		a.expectACLs(map[string]string{"Team": bobsRights, "Team/Private": "", "New": ""})
		a.expectSettings([]string{"New"}, "rules\t")
	})
}

func TestDovecotSyncRecoversMailDespiteABrokenScript(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	b.save("INBOX", 2, "", "\ntext\n")
	writeText(t, filepath.Join(b.home("ann"), "sieve", "broken.sieve"), "nonsense\n", 0o644)
	a.expectSuspension(b)

	service := a.startService(a.syncCommand(b))
	if out, err := a.decide("recover", "ann"); err == nil || !strings.Contains(out, `cannot copy Sieve script "broken"`) {
		t.Errorf("the script is not reported: %v\n%s", err, out)
	}
	service.kill()
	a.mustSync(b)
	a.expectVisible("1 INBOX", "2 INBOX")
}
