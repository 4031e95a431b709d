//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// TestDovecotSyncRepairsWithPlugins reseeds and then recovers a mailbox on each
// plugin site. The mailbox fills over half of its quota, so it would stop
// accepting mail if a repair counted it twice.
func TestDovecotSyncRepairsWithPlugins(t *testing.T) {
	t.Parallel()
	for name, site := range pluginSites() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := &repairedPair{a: site.start(t), b: site.start(t)}
			for _, d := range []pluginServer{p.a, p.b} {
				d.addUser("ann")
				d.mustSetUp()
			}
			p.fill()

			p.a.decideWithService(p.b.syncPeer, "reseed", "ann")
			p.b.runScript("ls -d mail/ann/Maildir.mailraft-*")
			p.expectRepaired("reseeded")

			p.a.runScript("rm -r mail/ann/Maildir")
			if out, _ := p.a.sync(p.b.syncPeer, ""); !strings.Contains(out, "mailraft dovecot recover ann") {
				t.Fatalf("the mailbox wasn't suspended:\n%s", out)
			}
			p.a.decideWithService(p.b.syncPeer, "recover", "ann")
			p.expectRepaired("recovered")
		})
	}
}

// repairedPair has the same plugins on both servers, and a is active.
type repairedPair struct {
	a, b pluginServer
	mail []string // what Ann should have, as "FOLDER SUBJECT"
}

func (p *repairedPair) fill() {
	for n := range 13 {
		p.deliver(fmt.Sprintf("m%02d", n))
	}

	// The mail_log plugin quotes this Message-ID whenever it's copied.
	const text = "Message-ID: <Error: 1@example.org>\r\n doveadm(ann): Error: folded\r\nSubject: quoted\r\n\r\nhello\r\n"
	work := p.a.prefix + "Work"
	p.a.imap("CREATE "+work, fmt.Sprintf("APPEND %s {%d+}\r\n%s", work, len(text), text))
	p.mail = append(p.mail, work+" quoted")

	p.a.imap("SELECT INBOX", `STORE 1 +FLAGS (\Deleted)`, "CLOSE")
	p.mail = p.mail[1:]
	p.a.mustSync(p.b.syncPeer)
}

func (p *repairedPair) deliver(subject string) {
	s := &recordedSession{pluginServer: p.a, user: "ann"}
	s.deliver(subject)
	if reply := s.transcript.String(); !strings.Contains(reply, "250 "+subject) {
		p.a.t.Errorf("a delivery was refused: %s", reply)
	}
	p.mail = append(p.mail, "INBOX "+subject)
}

// expectRepaired checks that Ann can receive mail, and that both servers have
// each message once and count it once.
func (p *repairedPair) expectRepaired(subject string) {
	t := p.a.t
	t.Helper()
	p.deliver(subject)
	p.a.mustSync(p.b.syncPeer)
	p.a.expectQuarantine()

	slices.Sort(p.mail)
	for role, d := range map[string]pluginServer{"active": p.a, "passive": p.b} {
		found, size := d.listMail()
		if !slices.Equal(found, p.mail) {
			t.Errorf("%s: the %s server has %q, want %q", subject, role, found, p.mail)
		}
		if !strings.Contains(d.plugins, "quota") {
			continue
		}

		// Some backends count a line ending as one byte, and others as two.
		usage := d.readQuotaUsage()
		if kib := usage["STORAGE"]; usage["MESSAGE"] != len(found) || kib < size*98/100>>10 || kib > size>>10+1 {
			t.Errorf("%s: the %s server has %d messages of %d KiB, but its quota usage is %v", subject, role, len(found), size>>10, usage)
		}
	}
}

// listMail returns Ann's undeleted mail as "FOLDER SUBJECT", and its size in bytes.
func (d pluginServer) listMail() (found []string, size int) {
	query := []string{"fetch", "-u", "ann", "mailbox hdr.subject size.virtual", "all"}
	if d.hasVirtualFolder {
		query = append([]string{"-o", "namespace/virtual/disabled=yes"}, query...)
	}

	for _, m := range d.readTable(query...) {
		if folder := m["mailbox"]; folder != d.prefix+"Expunged" {
			bytes, _ := strconv.Atoi(m["size.virtual"]) // zero would fail the comparison
			found, size = append(found, folder+" "+m["hdr.subject"]), size+bytes
		}
	}
	slices.Sort(found)
	return found, size
}

// readQuotaUsage returns Ann's recorded usage by resource. STORAGE is in KiB.
func (d pluginServer) readQuotaUsage() map[string]int {
	usage := map[string]int{}
	for _, row := range d.readTable("quota", "get", "-u", "ann") {
		usage[row["type"]], _ = strconv.Atoi(row["value"]) // zero would fail the comparison
	}
	return usage
}

// readTable runs doveadm and returns its rows, with numbers formatted as strings.
func (d pluginServer) readTable(args ...string) (table []map[string]string) {
	var rows []map[string]any
	if err := json.Unmarshal([]byte(d.doveadm("", append([]string{"-f", "json"}, args...)...)), &rows); err != nil {
		d.t.Fatal(err)
	}
	for _, row := range rows {
		texts := map[string]string{}
		for column, value := range row {
			texts[column] = fmt.Sprint(value)
		}
		table = append(table, texts)
	}
	return table
}

// Dovecot fails on the missing file, but keeps the other copies.
func TestDovecotSyncDoesNotRepeatAPartialCopy(t *testing.T) {
	t.Parallel()
	if *dovecot24Tree != "" {
		t.Skip("runs the doveadm in PATH")
	}
	d := startSyncPeer(t, dovecotSite{format: "sdbox"})
	for n := range 5 {
		d.save("Work", n, "", "\ntext\n")
	}
	d.loseFile("ann", "4")
	d.createFolder("Target")

	client := mailbox.Client{Server: doveadm.Server{Config: d.config()}.Execute, User: "ann"}
	err := client.Transfer(t.Context(), mailbox.Transfer{}, mailbox.InFolders("Work").All(), "Target")
	if copies := strings.Count(d.doveadm("", "search", "-u", "ann", "mailbox", "Target"), "\n"); copies != 4 || err == nil {
		t.Errorf("got %d copies and error %v, want 4 and an error", copies, err)
	}
}
