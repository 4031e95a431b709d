//go:build e2e

package e2e

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
)

// OpenDKIM signs mail, and a filter using Python's libmilter binding modifies
// or rejects it. Every recipient must see the modified headers, and the
// signature must remain valid after mailraft and Dovecot add their trace
// headers.
func TestMilters(t *testing.T) {
	t.Parallel()
	f := newFilters(t)
	f.start(f.opendkim())
	policy := f.start(f.policyFilter())
	b := startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: func(_ int, text string) string { return text + f.toml() }})
	d := newDovecot(t)
	d.start()
	b.deliverToDovecot(d)

	for _, c := range []struct{ from, to, text, want string }{
		{"spammer@sender.example", "a@example.test", "x", "554 5.7.1 No mail from spammers, 100% sure"},
		{"ann@sender.example", "greylisted@example.test", "x", "451 4.7.1 "},
		{"ann@sender.example", "a@example.test", "Subject: x\r\n\r\n" + strings.Repeat("body\r\n", 40_000) + "EICAR\r\n", "550 5.7.1 "},
		{"ann@sender.example", "a@example.test", "Subject: discard\r\n\r\nx\r\n", ""},
	} {
		if got := send(b.Members[0].SMTP, c.from, c.text, c.to); !strings.HasPrefix(got, c.want) || got != "" && c.want == "" {
			t.Errorf("from %s to %s: got %q, want %q", c.from, c.to, got, c.want)
		}
	}
	signed := f.text("archive", "X-Old: 1\r\nX-Old: 2\r\n") // the policy filter removes X-Old
	for i, to := range [][]string{{"maildir@example.test", "dave@dovecot.test"}, {"folded@example.test"}} {
		if got := send(b.Members[i].SMTP, "ann@sender.example", signed, to...); got != "" {
			t.Fatal(got)
		}
	}
	for _, who := range []string{"maildir", "folded"} {
		f.checkMessage(b.awaitMessage(who))
	}
	b.eventually("the archive has two copies", func() error {
		files, err := filepath.Glob(filepath.Join(b.mailDir(), "DB1", "a", "archive", "new", "*"))
		if len(files) == 2 {
			return err
		}
		return errors.Join(errNotYet, err)
	})
	b.eventually("Dovecot has the message", func() error {
		files, err := filepath.Glob(filepath.Join(d.mailDir(), "dave*", "*", "new", "*"))
		if len(files) == 0 {
			files, err = filepath.Glob(filepath.Join(d.mailDir(), "dave*", "new", "*"))
		}
		if len(files) != 1 {
			return errors.Join(errNotYet, err)
		}
		text, err := os.ReadFile(files[0])
		f.checkMessage(string(text))
		return err
	})
	// libmilter closes the connection on a 64 KiB header, so the header is
	// truncated.
	many := "Cc: " + strings.Repeat("a.recipient@a-long-domain.example.org,\r\n ", 2000) + "last@example.org\r\n"
	if got := send(b.Members[0].SMTP, "ann@sender.example", f.text("wide", many), "wide@example.test"); got != "" {
		t.Fatal(got)
	}
	f.checkMessage(b.awaitMessage("wide"))
	f.checkTakeover(b)
	f.checkWithoutFilter(b, policy)
	b.checkSameState()
}

// checkTakeover quarantines a message, kills its primary server and releases
// the message. The shadow server must deliver it with the filters' header
// changes.
func (f *filters) checkTakeover(b *boundary) {
	f.t.Helper()
	primary := b.Members[1]
	if got := send(primary.SMTP, "ann@sender.example", f.text("quarantine", ""), "held@example.test"); got != "" {
		f.t.Fatal(got)
	}
	id := strings.TrimSpace(b.cli("message", "list", "--state", "suspended", "--error-match", "quarantine", "-o", "id"))
	if show := b.cli("message", "show", id); !strings.Contains(show, "suspicious: quarantine") || !strings.Contains(show, "QUARANTINE") {
		f.t.Errorf("the quarantine is not shown:\n%s", show)
	}
	b.kill(primary)
	b.eventually("another member takes over the message", func() error {
		if out := b.cli("message", "list", "--member", primary.Name, "--state", "active", "-o", "id"); strings.Contains(out, id) &&
			!strings.Contains(b.cli("message", "show", id), "TAKEOVER") {
			return errNotYet
		}
		return nil
	})
	b.cli("message", "resume", id)
	f.checkMessage(b.awaitMessage("held"))
	b.startMember(primary)
	b.awaitReady()
}

// checkWithoutFilter stops a filter. Clients must get a temporary error, and
// status must identify the filter.
func (f *filters) checkWithoutFilter(b *boundary, policy *exec.Cmd) {
	f.t.Helper()
	f.stop(policy)
	if got := send(b.Members[0].SMTP, "ann@sender.example", f.text("x", ""), "a@example.test"); !strings.HasPrefix(got, "451 4.7.1 ") && !strings.HasPrefix(got, "421 4.7.1 ") {
		f.t.Errorf("without a filter: %q", got)
	}
	out, err := b.CLI(b.ctx, "status")
	if want := "m1: mail filter policy (inet:" + f.addr + ") is not responding"; err == nil || !strings.Contains(out+err.Error(), want) {
		f.t.Errorf("status does not report the filter: %v:\n%s", err, out)
	}
	f.start(f.policyFilter())
	b.eventually("mail is accepted again", func() error {
		if got := send(b.Members[0].SMTP, "ann@sender.example", f.text("back", ""), "back@example.test"); got != "" {
			return errors.New(got)
		}
		return nil
	})
	f.checkMessage(b.awaitMessage("back"))
}

// debianPython is the interpreter that Debian packages install their modules for.
const debianPython = "/usr/bin/python3"

// filters runs a test's mail filters.
type filters struct {
	t      *testing.T
	dir    string
	addr   string // policy filter address
	public string // DKIM public key
}

func newFilters(t *testing.T) *filters {
	t.Helper()
	dir, err := os.MkdirTemp("", "milter-") // short, because it will contain a Unix socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	addr, err := fixedport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	private := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	if err := os.WriteFile(filepath.Join(dir, "key"), private, 0o600); err != nil {
		t.Fatal(err)
	}
	return &filters{t: t, dir: dir, addr: addr, public: base64.StdEncoding.EncodeToString(der)}
}

func (f *filters) toml() string {
	return fmt.Sprintf("\n[[smtp.milter]]\nname = \"policy\"\naddress = \"inet:%s\"\n\n[[smtp.milter]]\nname = \"opendkim\"\naddress = \"unix:%s/s\"\n", f.addr, f.dir)
}

// opendkim returns a command that signs mail from sender.example, and its address.
func (f *filters) opendkim() (*exec.Cmd, string, string) {
	conf := filepath.Join(f.dir, "opendkim.conf")
	text := strings.ReplaceAll("Socket local:DIR/s\nPidFile DIR/pid\nBackground no\nMode s\nDomain sender.example\nSelector s1\nKeyFile DIR/key\n"+
		"RequireSafeKeys no\nCanonicalization relaxed/simple\nOversignHeaders From\nUMask 0\nSyslog no\n", "DIR", f.dir)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return exec.Command("opendkim", "-f", "-x", conf), "unix", filepath.Join(f.dir, "s")
}

func (f *filters) policyFilter() (*exec.Cmd, string, string) {
	_, port, _ := net.SplitHostPort(f.addr)
	return exec.Command(debianPython, "testdata/filter.py", port), "tcp", f.addr
}

// startupTimeout limits how long a program may take to start. Rspamd takes
// several seconds even on an idle machine.
const startupTimeout = 3 * time.Minute

// start launches a filter and waits for it to accept connections. It runs until
// the test ends.
func (f *filters) start(cmd *exec.Cmd, network, address string) *exec.Cmd {
	f.t.Helper()
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		f.stop(cmd)
		if f.t.Failed() {
			f.t.Logf("%s:\n%s", cmd, &out)
		}
	})
	for end := time.Now().Add(startupTimeout); ; time.Sleep(50 * time.Millisecond) {
		c, err := net.Dial(network, address)
		if err == nil {
			c.Close()
			return cmd
		}
		if time.Now().After(end) {
			f.t.Fatalf("%s is not responding: %v", cmd, err)
		}
	}
}

func (f *filters) stop(cmd *exec.Cmd) {
	if cmd.ProcessState == nil {
		_ = cmd.Process.Kill() // it may have exited already
		_ = cmd.Wait()         // reports that it was killed
	}
}

// text returns a message that OpenDKIM will sign. The subject determines what
// the policy filter does.
func (f *filters) text(subject, more string) string {
	return "From: Ann <ann@sender.example>\r\nTo: somebody@example.test\r\nSubject: " + subject + "\r\nMessage-ID: <" + subject + "@sender.example>\r\n" + more +
		"Date: Thu, 1 Jan 2026 10:00:00 +0000\r\nMIME-Version: 1.0\r\n\r\nHello,\r\n.\r\n  there  \r\n\r\n"
}

var checked = regexp.MustCompile(`(?m)^X-Checked: <ann@sender\.example> from 127\.0\.0\.1,\r?\n\tid [0-9a-f]{16}\.\d+, \d+ bytes\r?$`)

// checkMessage checks that both filters modified the message and that its
// signature is valid.
func (f *filters) checkMessage(text string) {
	f.t.Helper()
	if !checked.MatchString(text) || strings.Contains(text, "X-Old") || !strings.Contains(text, "\nDKIM-Signature: ") {
		f.t.Errorf("the filters did not modify the message:\n%s", text)
	}
	if received := strings.Index(text, "Received: from "); received < 0 || received > strings.Index(text, "DKIM-Signature: ") {
		f.t.Errorf("the Received field is not above the signature:\n%s", text)
	}
	cmd := exec.Command(debianPython, "testdata/verify.py", "s1", "sender.example", f.public)
	cmd.Stdin = strings.NewReader(text)
	if out, err := cmd.CombinedOutput(); err != nil {
		f.t.Errorf("%v: %s", err, out)
	}
}

// send submits a message, and returns the error reply, or "" if it was accepted.
func send(addr, from, text string, to ...string) string {
	err := smtp.SendMail(addr, nil, from, to, []byte(text))
	if said := (*textproto.Error)(nil); errors.As(err, &said) {
		return fmt.Sprintf("%d %s", said.Code, said.Msg)
	}
	if err != nil {
		return err.Error()
	}
	return ""
}
