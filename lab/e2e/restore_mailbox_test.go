//go:build e2e

package e2e

import (
	"fmt"
	"io/fs"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// This test follows the IMAP and verify sections of docs/queue/mailbox-servers.md,
// and "Resubmit recent mail to a mailbox" in docs/pair/restore-mail.md.
// The mailbox is lost twice, to check that an earlier resubmission doesn't
// prevent a later one from sending mail.
func TestRestoreOneMailbox(t *testing.T) {
	t.Parallel()
	s := startInventorySite(t)
	for n := range 3 {
		s.send(fmt.Sprint("letter ", n))
	}
	s.awaitEmptyQueue()
	s.wantMessages(3)
	s.wantOutput(s.Block("database verify"), "6 messages present, 0 deleted by users, 0 not found")

	// The shared folder also has all of the user's messages, but it must not count.
	s.doveadm("copy", "-u", "ann", "Team/All", "mailbox", "INBOX", "all")
	for range 2 {
		s.loseMailbox()
		s.wantOutput(s.Block("database verify"), "ann@example.org: 3 of 3 messages not found")
		s.wantMessages(0)
		s.restore(s.Block("resubmit add --recipient"), "3 stored, 0 already in the mailbox")
		s.wantMessages(3)
	}
	s.doveadm("expunge", "-u", "ann", "mailbox", "INBOX", "subject", "letter 1")
	s.restore(s.Block("--restore"), "1 stored")
	s.wantMessages(3)

	writeText(t, s.password, "wrong\n", 0o600)
	s.wantOutput(s.Block("database verify"), "Could not read or check 2 other mailboxes")
	s.loseMailbox()
	s.wantOutput(s.Block("resubmit add --recipient"), "was added")
	s.send("new mail")
	s.eventually("status names the password", func() error {
		if out := s.run("mailraft status"); !strings.Contains(out, "cannot check copy a of DB2") {
			return fmt.Errorf("%w: %s", errNotYet, out)
		}
		return nil
	})
	s.eventually("new mail does not wait", func() error { return s.checkMessages(1) })
	writeText(t, s.password, masterPassword+"\n", 0o600)
	s.cli("queue", "retry", "resubmit/DB2")
	s.awaitRequests()
	s.wantMessages(4)

	// The password is only sent to a server with a certificate from the configured
	// CA.
	writeCertificates(t, s.d.dir, "localhost")
	s.wantOutput(s.Block("database verify"), "failed to verify certificate")
}

const masterPassword = "long secret"

// inventorySite is a cluster that queries its single Dovecot server over IMAP with TLS.
type inventorySite struct {
	*boundary
	*page.Page
	d        *dovecot
	password string // path of the members' password file
}

const inventorySiteSettings = `
ssl = yes
ssl_cert = <DIR/server.pem
ssl_key = <DIR/server.key
auth_failure_delay = 0
service anvil {
  unix_listener anvil-auth-penalty {
    mode = 0
  }
}
service imap-login {
  inet_listener imaps {
    port = IMAPS
  }
}
namespace inbox {
  inbox = yes
  separator = /
}
namespace team {
  type = public
  prefix = Team/
  separator = /
  location = maildir:DIR/mail/team
  mailbox All {
    auto = create
  }
}
`

func startInventorySite(t *testing.T) *inventorySite {
	t.Helper()
	d, imaps := newDovecot(t), portOf(t, freePort(t))
	d.users = pageUsers
	s := &inventorySite{d: d, password: filepath.Join(d.dir, "password")}
	s.Page = page.Read(t, "queue/mailbox-servers", "pair/restore-mail").Replace("DB1", "DB2", "anna@", "ann@",
		"imaps://mbx1.example.org", "imaps://localhost:"+imaps,
		"mailraft database copy set DB1 b --imap imaps://mbx2.example.org\n", "", `"mbx1.example.org"`, `"localhost"`,
		"/etc/mailraft/imap.password", s.password, `# ca-file = "/etc/mailraft/mailbox-ca.pem"`, `ca-file = "`+d.dir+`/ca.pem"`,
		"/etc/dovecot/mailraft-", d.dir+"/etc/mailraft-", "192.0.2.11", "127.0.0.1", "PASSWORD", masterPassword, "chown root:dovecot", "chown nobody")
	writeCertificates(t, d.dir, "localhost")
	writeText(t, s.password, masterPassword+"\n", 0o600)
	settings := strings.NewReplacer("DIR", d.dir, "IMAPS", imaps).Replace(inventorySiteSettings)
	writeText(t, filepath.Join(d.dir, "etc", "local.conf"), settings+s.Block("master = yes"), 0o644)
	addLogin := func(_ int, text string) string { return text + "\n" + s.Block("[[deliver.imap]]") }
	s.boundary = startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: addLogin})
	d.writePrograms()
	d.start()
	s.wantOutput(s.Block("doveadm pw"), "")
	s.cli("database", "add", "DB2", "--copy", "a=lmtp://localhost:"+portOf(t, d.addr))
	s.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	s.wantOutput(s.Block("--imap"), "imap=")
	return s
}

// run runs commands from the guide and returns their output, followed by any error.
func (s *inventorySite) run(commands string) string {
	cmd := exec.CommandContext(s.ctx, "bash", "-ec", commands)
	cmd.Env = append(os.Environ(), "PATH="+s.d.dir+"/bin:"+os.Getenv("PATH"), "MAILRAFT_SOCKET="+s.Members[0].Socket)
	out, err := cmd.CombinedOutput()
	return fmt.Sprintf("%s\nerror: %v", out, err)
}

func (s *inventorySite) wantOutput(commands, want string) {
	s.t.Helper()
	if out := s.run(commands); !strings.Contains(out, want) {
		s.t.Fatalf("%s\nprinted %s\nwant %q", commands, out, want)
	}
}

// restore runs a command that adds a resubmit request, and checks that the
// request's result contains want.
func (s *inventorySite) restore(command, want string) {
	s.t.Helper()
	s.wantOutput(command, "was added")
	requests := s.awaitRequests()
	s.wantOutput("mailraft resubmit show "+requests[len(requests)-1].ID, want)
}

func (s *inventorySite) send(subject string) {
	s.t.Helper()
	s.eventually("the message is accepted", func() error {
		to := []string{"ann@example.org", "bob@example.org"}
		return smtp.SendMail(s.Members[0].SMTP, nil, "eve@client.example", to, []byte("Subject: "+subject+"\r\n\r\ntext\r\n"))
	})
}

func (s *inventorySite) doveadm(words ...string) {
	s.t.Helper()
	runCommand(s.t, filepath.Join(s.d.dir, "bin", "doveadm"), words...)
}

func (s *inventorySite) loseMailbox() {
	s.t.Helper()
	s.eventually("the mailbox is removed", func() error { return os.RemoveAll(filepath.Join(s.d.mailDir(), "ann")) })
}

func (s *inventorySite) wantMessages(want int) {
	s.t.Helper()
	if err := s.checkMessages(want); err != nil {
		s.t.Fatal(err)
	}
}

// checkMessages returns an error unless the user's Maildir contains want messages.
func (s *inventorySite) checkMessages(want int) error {
	files, err := fs.Glob(os.DirFS(s.d.mailDir()), "ann/Maildir/[nc][eu][wr]/*")
	if err != nil || len(files) != want {
		return fmt.Errorf("the mailbox has %d messages, want %d (%v)", len(files), want, err)
	}
	return nil
}

func TestRestoreOneMailboxIncludesSubaddresses(t *testing.T) {
	t.Parallel()
	s := startInventorySite(t)
	for _, to := range []string{"ann@example.org", "ann+shop@example.org", "bob+ann@example.org"} {
		s.eventually("the message is accepted", func() error {
			return smtp.SendMail(s.Members[0].SMTP, nil, "eve@client.example", []string{to}, []byte("Subject: hello\r\n\r\ntext\r\n"))
		})
	}
	s.awaitEmptyQueue()
	s.wantMessages(2)

	s.loseMailbox()
	s.restore(s.Block("resubmit add --recipient"), "2 sent, 2 delivered")
	s.wantMessages(2)
}
