//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// migration runs the commands in docs/queue/from-postfix.md
// against a private Postfix, changing only addresses and paths.
type migration struct {
	*page.Page
	*boundary
	t   *testing.T
	old *nextHop
}

func newMigration(t *testing.T, edit func(p *page.Page, member string) string) *migration {
	t.Helper()
	m := &migration{t: t, Page: page.Read(t, "queue/from-postfix"), old: newNextHop(t)}
	m.boundary = startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: func(_ int, text string) string { return edit(m.Page, text) }})
	host, port, err := net.SplitHostPort(m.Members[1].SMTP)
	if err != nil {
		t.Fatal(err)
	}
	m.Replace("[mailraft.example.org]:25", "["+host+"]:"+port, "/etc/postfix/", m.old.dir+"/etc/", "/etc/aliases", m.old.dir+"/etc/aliases")
	return m
}

// startOld starts the Postfix that mailraft replaces.
func (m *migration) startOld(main string) {
	m.t.Helper()
	m.old.startPostfix(m.boundary, main, `smtp unix - - n - - smtp
relay unix - - n - - smtp
verify unix - - n - 1 verify
flush unix - n n 1000? 0 flush
showq unix n - n - - showq
tlsmgr unix - - n 1000? 1 tlsmgr
`)
}

// play runs all the commands in a section.
func (m *migration) play(heading string) string {
	m.t.Helper()
	return m.shell(strings.Join(m.Section(heading), ""))
}

func (m *migration) shell(commands string) string {
	m.t.Helper()
	cmd := exec.CommandContext(m.ctx, "bash", "-c", "set -e\nmailraft() { \"$EXE\" \"$@\"; }\n"+commands)
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin", "EXE="+exe, "MAILRAFT_SOCKET="+m.Members[0].Socket, "MAIL_CONFIG="+m.old.dir+"/etc")
	out, err := cmd.CombinedOutput()
	if err != nil {
		m.t.Fatalf("%v\n%s\n%s", err, commands, out)
	}
	return string(out)
}

// send sends a message through the old Postfix.
func (m *migration) send(to string) (string, error) {
	out, err := exec.Command("swaks", "--server", m.old.Addr, "--from", "sender@far.test", "--to", to, "--body", "through Postfix").CombinedOutput()
	return string(out), err
}

// flushUntilGone reruns "postqueue -f", as the guide advises, until no address
// in the Postfix queue contains text.
func (m *migration) flushUntilGone(text string) {
	m.t.Helper()
	m.eventually("Postfix has passed on the mail with "+text, func() error {
		list := m.shell("postqueue -p")
		if !strings.Contains(list, text) {
			return nil
		}
		m.shell("postqueue -f")
		return fmt.Errorf("%w: %s", errNotYet, list)
	})
}

// mustSend sends a message, and waits until Postfix has tried to deliver it.
func (m *migration) mustSend(to string) {
	m.t.Helper()
	if out, err := m.send(to); err != nil {
		m.t.Fatalf("%v\n%s", err, out)
	}
	m.eventually("Postfix cannot deliver to "+to, func() error {
		if list := m.shell("postqueue -p"); !strings.Contains(strings.Join(strings.Fields(list), " "), "Connection refused) "+to) {
			return fmt.Errorf("%w: %s", errNotYet, list)
		}
		return nil
	})
}

// Postfix has queued mail because the mailbox server and the relay aren't
// responding. mailraft takes over one domain, then the rest of the queue, and
// finally hands the domain back.
func TestMoveFromPostfix(t *testing.T) {
	t.Parallel()
	m := newMigration(t, func(p *page.Page, member string) string {
		_, addr, _ := strings.Cut(member, "\n[smtp]\nlisten = \"")
		addr, _, _ = strings.Cut(addr, "\"")
		listener := strings.NewReplacer("192.0.2.11:25", addr, "192.0.2.9/32", "127.0.0.1/32").Replace(p.Block("relay-networks"))
		return strings.Replace(member, "listen = \""+addr+"\"\n", "", 1) + "\n" + listener
	})
	closed := freePort(t)
	host, port, err := net.SplitHostPort(closed)
	if err != nil {
		t.Fatal(err)
	}
	nowhere := "[" + host + "]:" + port
	m.startOld("mynetworks = 127.0.0.0/8\nmydestination =\nrelay_domains = example.org\nrelay_recipient_maps =\nsmtpd_relay_restrictions = permit_mynetworks, reject\n" +
		"transport_maps = inline:{example.org=smtp:" + nowhere + "}\nrelayhost = " + nowhere + "\n")
	for name, text := range map[string]string{"relay_recipients": "# our users\nann@example.org OK\nbob@example.org OK\n", "virtual": "sales@example.org ann@example.org, bob@example.org\n",
		"aliases": "postmaster: ann\n"} {
		writeText(t, filepath.Join(m.old.dir, "etc", name), text, 0o644)
	}
	m.mustSend("ann@example.org")
	m.mustSend("cy@elsewhere.test")
	m.cli("directory", "domain", "add", "*", "--next-hop", "smtp://"+closed)

	m.play("Add the domain and its recipients")
	m.play("Migrate one domain")
	m.flushUntilGone("ann@example.org")
	if text := m.awaitMessage("ann"); !strings.Contains(text, "through Postfix") {
		t.Errorf("ann got:\n%s", text)
	}
	m.play("Complete the migration")
	m.flushUntilGone("@")
	if list := m.cli("message", "list", "--recipient", "cy@elsewhere.test"); !strings.Contains(list, "\n1 message") {
		t.Errorf("mailraft did not take over the mail for another domain:\n%s", list)
	}
	id := strings.TrimSpace(m.cli("message", "list", "--recipient", "cy@elsewhere.test", "-o", "id"))
	if !strings.Contains(m.cli("message", "show", id), "Previous ID") {
		t.Error("Postfix did not use XFORWARD, so its mail counts as submitted")
	}
	m.play("Roll back to Postfix")
	m.mustSend("bob@example.org")
}

// With the guide's settings, Postfix relays mail to mailraft and rejects
// recipients that mailraft doesn't know.
func TestPostfixInFront(t *testing.T) {
	t.Parallel()
	m := newMigration(t, func(_ *page.Page, member string) string { return member })
	m.cli("directory", "domain", "add", "example.org", "--database", "DB1")
	m.cli("directory", "mailbox", "add", "ann@example.org", "--database", "DB1")
	m.startOld("mynetworks =\n")
	m.play("Keep Postfix in front as a filter")
	if out, err := m.send("nobody@example.org"); err == nil || !strings.Contains(out, "550 5.1.1") {
		t.Errorf("nobody: %v\n%s", err, out)
	}
	if out, err := m.send("ann@example.org"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if text := m.awaitMessage("ann"); !strings.Contains(text, "through Postfix") {
		t.Errorf("ann got:\n%s", text)
	}
}
