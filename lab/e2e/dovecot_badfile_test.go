//go:build e2e

package e2e

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"
)

// writeOldMail writes a message directly into a directory of Ann's Maildir,
// bypassing Dovecot.
func (d syncPeer) writeOldMail(dir, name, text string) {
	dir = d.home("ann") + "/Maildir/" + dir
	runCommand(d.t, "mkdir", "-p", dir+"/cur", dir+"/new", dir+"/tmp")
	writeText(d.t, dir+"/cur/"+name+":2,", text, 0o600)
	runCommand(d.t, "chown", "-R", "65534:65534", d.home("ann"))
}

// writeManyMessages makes Ann's Maildir large enough that the initial sync is
// started from the passive server.
func (d syncPeer) writeManyMessages() {
	d.writeOldMail(".Many", "0.many", "Subject: 100\n\n")
	for n := range 500 {
		writeText(d.t, fmt.Sprintf("%s/Maildir/.Many/cur/%d.many:2,", d.home("ann"), n+1), "Subject: 100\n\n", 0o644)
	}
}

// describeFolders returns the identifiers and counters of Ann's folders.
func (d syncPeer) describeFolders() string {
	out, _ := d.command("sh", "-c", `doveadm -c "$0" mailbox status -u ann 'messages uidnext uidvalidity guid' '*' | sort`, d.config()).Output()
	return string(out)
}

func TestDovecotSyncCopiesOddOldFiles(t *testing.T) {
	t.Parallel()
	limit := byVersion("plugin {\n quota = maildir\n quota_max_mail_size = 1k\n}\n", "quota user {\n}\nquota_mail_size = 1k\n")
	a, b := startSyncPair(t, dovecotSite{settings: "mail_plugins = quota\n" + limit})
	a.writeOldMail("", "1.empty,S=20,W=23", "")
	a.writeOldMail("", "2.wrong,S=5,W=8", "Subject: 2\n\ntext\n")
	a.writeOldMail(".Old", "3.large", "Subject: 3\n\n"+strings.Repeat("text\n", 1000))
	a.describeFolders()
	a.run("cp", "-a", a.home("ann")+"/Maildir/.Old", a.home("ann")+"/Maildir/.Copy") // with its GUID

	a.mustSync(b)
	b.expectVisible("INBOX", "2 INBOX", "3 Old", "3 Copy")
}

func TestDovecotSyncReportsABadFileAndHowToFixIt(t *testing.T) {
	t.Parallel()
	text := "Subject: 2\n\n" + strings.Repeat("text\n", 100_000)
	var packed bytes.Buffer
	packer := gzip.NewWriter(&packed)
	fmt.Fprint(packer, text)
	packer.Close()

	for name, c := range map[string]struct{ fault, advice, remedy string }{
		"link":             {fault: "ln -s .Old '.Old Mail'", advice: `/.Old Mail" is a symbolic link`, remedy: "unlink '.Old Mail'"},
		"file of root":     {fault: "chown 0 cur/2.*", advice: `/cur/2.packed:2,"; fix it with chown`, remedy: "chown 65534 cur/2.*"},
		"truncated":        {fault: "truncate -s -20 cur/2.*", advice: `/cur/2.packed:2," is corrupt`, remedy: "mv cur/2.* .."},
		"large, root":      {fault: "chown 0 cur/2.*", advice: `/cur/2.packed:2,"; fix it with chown`, remedy: "chown 65534 cur/2.*"},
		"large, truncated": {fault: "truncate -s -20 cur/2.*", advice: `/cur/2.packed:2," is corrupt`, remedy: "mv cur/2.* .."},
		"invalid name":     {fault: "mv .Old .a..b", advice: `"a..b" has an invalid name`, remedy: "mv .a..b .a.b"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{settings: "mail_plugins = " + byVersion("zlib\n", "mail_compress\n")})
			a.writeOldMail("", "1.plain", "Subject: 1\n\ntext\n")
			a.writeOldMail("", "2.packed", packed.String())
			a.writeOldMail("", "3.plain", "Subject: 3\n\ntext\n")
			a.writeOldMail(".Old", "4.plain", "Subject: 4\n\ntext\n")
			if strings.HasPrefix(name, "large") {
				a.writeManyMessages()
			}
			runInMaildir := func(command string) { a.run("sh", "-ec", `cd "$0/Maildir"; `+command, a.home("ann")) }

			runInMaildir(c.fault)
			before := a.describeFolders()
			for range 2 {
				out, err := a.sync(b, "")
				if err == nil || !strings.Contains(out, "mailbox ann: on the active server") || !strings.Contains(out, c.advice) {
					t.Errorf("want the advice %s, got %v:\n%s", c.advice, err, out)
				}
			}
			if after := a.describeFolders(); after != before {
				t.Errorf("the attempts changed the active folders from\n%sto\n%s", before, after)
			}

			runInMaildir(c.remedy)
			a.mustSync(b)
			a.expectQuarantine()
			b.expectVisible(a.listVisible()...)
		})
	}
}
