//go:build e2e

package e2e

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/postfix"
)

// Five mail clients send the same 200 messages to mailraft, which delivers each
// one to Postfix, Exim, Dovecot and a Maildir. Every message must arrive
// exactly once in each mailbox, with its subject, text and attachments intact
// and a valid signature.
func TestMatrix(t *testing.T) {
	b := startWithOptions(t, loopback.Options{Params: slowTakeover})
	m := newMatrix(t, b)
	var wg sync.WaitGroup
	for _, name := range m.clients {
		wg.Go(func() {
			began := time.Now()
			if err := m.send(name, name+"@example.test", name+"@postfix.test", name+"@exim.test", name+"@dovecot.test"); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			t.Logf("%s finished sending after %v", name, time.Since(began).Round(time.Second))
		})
	}
	wg.Wait()
	b.eventually("all messages arrive", m.countMessages)
	b.awaitEmptyQueue()
	m.check()
}

// matrix runs the servers for TestMatrix.
type matrix struct {
	b        *boundary
	clients  []string // each has its own mailboxes
	dir      string   // contains the messages
	postfix  *postfix.Postfix
	relay    string // Postfix port that relays all mail to mailraft
	exim     *exim
	dovecot  *dovecot
	public   string   // DKIM public key
	messages []string // paths
}

func newMatrix(t *testing.T, b *boundary) *matrix {
	t.Helper()
	f := newFilters(t) // for its DKIM key
	m := &matrix{b: b, clients: []string{"postfix", "exim", "msmtp", "python"}, dir: t.TempDir(), relay: freePort(t), public: f.public}
	if _, err := os.Stat("/usr/share/nodejs/nodemailer"); err == nil {
		m.clients = append(m.clients, "nodemailer")
	} else {
		t.Logf("NOT TESTED: Nodemailer, because the package node-nodemailer is not installed: %v", err)
	}
	runCommand(t, debianPython, "testdata/matrix/messages.py", m.dir, filepath.Join(f.dir, "key"))
	var err error
	if m.messages, err = filepath.Glob(filepath.Join(m.dir, "*.eml")); err != nil || len(m.messages) != 200 {
		t.Fatalf("%d messages, %v", len(m.messages), err)
	}
	m.startPostfix()
	m.exim = startExim(t, b.Members[1].SMTP, m.clients...)
	m.dovecot = newDovecot(t)
	m.dovecot.start()
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+m.dovecot.addr)
	b.cli("directory", "domain", "add", "dovecot.test", "--any-mailbox", "--database", "DB2")
	b.cli("directory", "domain", "add", "postfix.test", "--next-hop", "smtp://"+m.postfix.Addr)
	b.cli("directory", "domain", "add", "exim.test", "--next-hop", "smtp://"+m.exim.addr)
	return m
}

// startPostfix runs a Postfix that delivers mail for postfix.test to Maildirs.
// Mail received on a second port is relayed to mailraft.
func (m *matrix) startPostfix() {
	t := m.b.t
	t.Helper()
	dir, err := os.MkdirTemp("", "postfix-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	uid, gid := lookupIDs(t, "nobody")
	if err := os.Mkdir(filepath.Join(dir, "mail"), 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chown(filepath.Join(dir, "mail"), uid, gid); err != nil {
		t.Fatal(err)
	}
	var mailboxes strings.Builder
	for _, name := range m.clients {
		fmt.Fprintf(&mailboxes, "{%[1]s@postfix.test=%[1]s/} ", name)
	}
	main := fmt.Sprintf(matrixMain, dir, uid, gid, mailboxes.String())
	services := fmt.Sprintf("virtual unix - n n - - virtual\nsmtp unix - - n - - smtp\n%s inet n - n - - smtpd\n -o content_filter=smtp:[127.0.0.1]:%s\n",
		m.relay, portOf(t, m.b.Members[0].SMTP))
	if m.postfix, err = postfix.Start(m.b.ctx, postfix.Options{Dir: dir, Main: main, Services: services}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		m.postfix.Stop()
		if t.Failed() {
			log := m.postfix.Log()
			t.Logf("Postfix:\n%s", log[max(0, len(log)-5000):])
		}
	})
}

// send sends all the messages to the recipients using the named mail client.
func (m *matrix) send(client string, to ...string) error {
	members := m.b.Members
	switch client {
	case "nodemailer":
		return runClient("node", append([]string{"testdata/matrix/send.js", members[0].SMTP, m.dir}, to...), "")
	case "msmtp":
		args := append([]string{"--file=/dev/null", "--host=127.0.0.1", "--port=" + portOf(m.b.t, members[1].SMTP), "--from=ann@sender.example", "--"}, to...)
		for _, path := range m.messages {
			if err := runClient("msmtp", args, path); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
		return nil
	}
	addr := map[string]string{"python": members[2].SMTP, "postfix": m.relay, "exim": m.exim.relay}[client]
	return runClient(debianPython, append([]string{"testdata/matrix/send.py", addr, m.dir}, to...), "")
}

// runClient runs a program with its standard input read from the file stdin, or
// with no input if stdin is "".
func runClient(name string, args []string, stdin string) error {
	cmd := exec.Command(name, args...)
	if stdin != "" {
		text, err := os.ReadFile(stdin)
		if err != nil {
			return err
		}
		cmd.Stdin = bytes.NewReader(text)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// maildirs returns the mailboxes of all clients.
func (m *matrix) maildirs() []string {
	var all []string
	for _, name := range m.clients {
		all = append(all, filepath.Join(m.b.mailDir(), "DB1", "a", name), filepath.Join(m.postfix.Dir, "mail", name),
			filepath.Join(m.exim.dir, "mail", name), filepath.Join(m.dovecot.mailDir(), name, "Maildir"))
	}
	return all
}

// countMessages returns an error if a mailbox has fewer messages than were sent.
func (m *matrix) countMessages() error {
	for _, dir := range m.maildirs() {
		if files, err := filepath.Glob(filepath.Join(dir, "new", "*")); err != nil || len(files) < len(m.messages) {
			return fmt.Errorf("%w: %s has %d of %d messages", errNotYet, dir, len(files), len(m.messages))
		}
	}
	return nil
}

// check compares the messages in every mailbox with the originals. Dovecot's
// mailboxes are read over IMAP.
func (m *matrix) check() {
	m.b.t.Helper()
	args := []string{"testdata/matrix/check.py", m.dir, m.public}
	for _, dir := range m.maildirs() {
		if strings.HasPrefix(dir, m.dovecot.dir) {
			dir = "imap://" + m.dovecot.imap + "/" + filepath.Base(filepath.Dir(dir))
		}
		args = append(args, dir)
	}
	if err := runClient(debianPython, args, ""); err != nil {
		m.b.t.Error(err)
	}
}

// matrixMain is a main.cf template that takes the directory, user ID, group ID
// and mailboxes.
const matrixMain = `mynetworks = 127.0.0.0/8
mydestination =
local_recipient_maps =
local_header_rewrite_clients =
smtpd_relay_restrictions = permit_mynetworks, reject
virtual_mailbox_domains = postfix.test
virtual_mailbox_base = %s/mail
virtual_uid_maps = static:%d
virtual_gid_maps = static:%d
virtual_minimum_uid = 1
virtual_mailbox_maps = inline:{ %s}
`
