//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// These tests check which of Ann's folders are exempt from loss detection
// because Bob may delete from them, and what happens to the mail that he does.

const globalRules23 = `*GlobalGrant user=bob lre
*GlobalRead anyone lr
*GlobalRead owner lrwstipekxa
*GlobalDeny -user=bob e
`

// Dovecot 2.4 merges its configured rules with a folder's own, so they can't
// override them as the last three rules for 2.3 do.
const globalRules24 = `
mailbox grant {
  name = *GlobalGrant
  acl user=bob {
    rights = lre
  }
}
`

// Dovecot itself is asked for Bob's rights, so this also checks how we combine entries.
func TestDovecotSyncOnlyExemptsFoldersThatOthersMayExpunge(t *testing.T) {
	t.Parallel()
	namespace := strings.ReplaceAll(byVersion(lockedShared23, lockedShared24), "FORMAT", "maildir")
	settings := "mail_plugins = acl\nnamespace inbox {\n separator = /\n}\n" + namespace +
		byVersion("plugin {\n acl = vfile:DIR/acl\n acl_groups = staff\n}\n", "acl_driver = vfile\nacl_groups = staff\n"+globalRules24)
	hasGlobalFile := byVersion(globalRules23, "") != ""
	a, b := startSyncPair(t, dovecotSite{settings: settings})
	for _, d := range []syncPeer{a, b} {
		d.addUsers(map[string]string{"bob": ""})
		if hasGlobalFile {
			writeText(t, filepath.Join(d.dir, "acl"), globalRules23, 0o644)
			d.mustSetUp() // adds its rules to that file
		}
	}
	dryRun := a.run(exe, "dovecot", "setup", "--dovecot-config", a.config(), "--dry-run")
	if !strings.Contains(dryRun, "expunge mail (user=bob in ") {
		t.Errorf("setup doesn't mention Bob's global right:\n%s", dryRun)
	}

	folders := []struct {
		name     string
		entries  []string
		isExempt bool
	}{
		{name: "Owner", entries: []string{"owner all", "user=ann all"}},
		{name: "Read", entries: []string{"user=bob lookup read"}},
		{name: "Denied", entries: []string{"user=bob lookup read expunge -expunge"}},
		{name: "AllDenied", entries: []string{"anyone -expunge", "user=bob lookup read expunge"}},
		{name: "GlobalRead", entries: []string{"user=bob lookup read expunge"}, isExempt: !hasGlobalFile},
		{name: "GlobalDeny", entries: []string{"user=bob lookup read expunge"}, isExempt: !hasGlobalFile},
		{name: "User", entries: []string{"user=bob lookup read expunge"}, isExempt: true},
		{name: "Group", entries: []string{"group=staff lookup read expunge"}, isExempt: true},
		{name: "Anyone", entries: []string{"anyone lookup read expunge", "user=cyd -expunge"}, isExempt: true},
		{name: "Authenticated", entries: []string{"authenticated lookup read expunge"}, isExempt: true},
		{name: "GlobalGrant", isExempt: true},
	}
	var want []string
	for n, f := range folders {
		a.save(f.name, n, firstDelivery, "\ntext\n")
		for _, entry := range f.entries {
			a.changeACL("set " + f.name + " " + entry)
		}

		// Dovecot 2.4 lists a rule for a named folder like any other entry, but
		// doesn't apply it in the shared namespace.
		isListedOnly := f.name == "GlobalGrant" && !hasGlobalFile
		rights, _ := a.command("doveadm", "-c", a.config(), "acl", "rights", "-u", "bob", "Shared/ann/"+f.name).CombinedOutput()
		if slices.Contains(strings.Fields(string(rights)), "expunge") != f.isExempt && !isListedOnly {
			t.Errorf("Bob's rights in %s are %q, and its ACL is %q", f.name, rights, a.readTable("acl", "get", "-u", "ann", f.name))
		}
		if !f.isExempt {
			want = append(want, fmt.Sprint(n))
		}
	}
	a.mustSync(b)

	for _, f := range folders {
		a.expungeWithoutTombstones("mailbox", f.name, "all")
	}
	a.expectSmallLoss(b)
	b.expectHidden("quarantine-*", want...)
}

func TestDovecotSyncKeepsMailWhenAColleagueEmptiesAFolder(t *testing.T) {
	testSharingPair(t, dovecotSite{}, func(t *testing.T, a, b syncPeer) {
		const grant = "set Team user=bob lookup read write-deleted expunge"
		a.changeACL(grant)
		want := a.appendMany(10, 14)
		a.imap("SELECT INBOX", "MOVE 2:* Team")
		a.mustSync(b)

		a.runIMAP("bob", "SELECT Shared/ann/Team", `STORE 1 +FLAGS \Deleted`, "EXPUNGE", "MOVE 1:2 INBOX")
		a.changeACL("delete Team user=bob")
		a.mustSync(b)
		a.expectQuarantine()

		a.changeACL(grant)
		a.runIMAP("bob", "SELECT Shared/ann/Team", `STORE 1:* +FLAGS \Deleted`, "EXPUNGE")
		a.mustSync(b)
		a.expectQuietAudit(b)
		b.expectVisible("0 INBOX")
		a.expectQuarantine("ann running 0 12")

		a.decideWithService(b, "recover", "--accepted", "ann")
		for i := range want {
			want[i] = strings.Replace(want[i], "INBOX", "Team", 1)
		}
		b.expectVisible(append(want[2:], "0 INBOX")...)
	})
}
