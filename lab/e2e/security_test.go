//go:build e2e

package e2e

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
)

// This test checks the claims that docs/queue/security.md makes about
// tokens, certificates, files and listeners against a running cluster.
func TestUnauthorizedAccess(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, slowTakeover)
	secrets := b.checkTokens()
	secrets = append(secrets, b.checkClientRights()...)
	b.checkCertificates()
	b.checkFileModes()
	b.checkHealthPort()
	b.checkSilentClients()
	b.checkLocalParts()
	b.checkLogs(append(secrets, "the-secret-of-the-test"))
}

// tryJoin runs "boundary join" for a new host.
func (b *boundary) tryJoin(name, token string) (string, error) {
	b.t.Helper()
	dir := filepath.Join(b.t.TempDir(), name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		b.t.Fatal(err)
	}
	config := filepath.Join(dir, "mailraft.toml")
	text := fmt.Sprintf("name = %q\ndir = %q\n[cluster]\nlisten = \"127.0.0.1:1\"\n", name, filepath.Join(dir, "data"))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		b.t.Fatal(err)
	}
	cmd := exec.CommandContext(b.ctx, b.Exe, "boundary", "join", "--config", config, "--token", "-", b.clusterAddr(b.Members[0]))
	cmd.Stdin = strings.NewReader(token)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (b *boundary) checkTokenRejected(what, name, token, text string) {
	b.t.Helper()
	if out, err := b.tryJoin(name, token); err == nil || !strings.Contains(err.Error()+out, text) {
		b.t.Errorf("%s: %v, %s; want %q", what, err, out, text)
	}
}

// checkTokens checks that only valid tokens are accepted, and only once. It
// returns the tokens so the caller can check that they aren't logged.
func (b *boundary) checkTokens() []string {
	b.t.Helper()
	good := strings.TrimSpace(b.cli("boundary", "token", "-o", "id"))
	known, err := pki.ParseToken(good)
	if err != nil {
		b.t.Fatal(err)
	}
	invented, err := pki.NewToken(known.Pin(), rand.Reader)
	if err != nil {
		b.t.Fatal(err)
	}
	b.checkTokenRejected("an invented token", "x1", invented.String(), "unknown or has already been used")
	b.checkTokenRejected("a token with a typing error", "x1", good[:len(good)-1]+"!", "check for typos")
	foreign, err := pki.NewCA("dev", time.Now())
	if err != nil {
		b.t.Fatal(err)
	}
	elsewhere, err := pki.NewToken(pki.Pin(foreign.Cert()), rand.Reader)
	if err != nil {
		b.t.Fatal(err)
	}
	b.checkTokenRejected("a token of another boundary", "x1", elsewhere.String(), "CA does not match the token")

	// A valid token works once.
	if out, err := b.tryJoin("x1", good); err != nil {
		b.t.Fatalf("a good token: %v, %s", err, out)
	}
	b.checkTokenRejected("a used token", "x2", good, "already been used")
	b.cli("boundary", "remove", "x1", "--dead", "--confirm", "x1", "--reason", "never started")
	return []string{good, invented.String()}
}

// dialCluster returns nil if the cluster port accepts a connection with the
// given protocol and certificates.
func (b *boundary) dialCluster(proto string, certs ...tls.Certificate) error {
	b.t.Helper()
	c, err := b.openCluster(proto, certs...)
	if err == nil {
		c.Close()
	}
	return err
}

// openCluster connects to the cluster port. The connection times out after five
// seconds.
func (b *boundary) openCluster(proto string, certs ...tls.Certificate) (*tls.Conn, error) {
	b.t.Helper()
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: 5 * time.Second}, "tcp", b.clusterAddr(b.Members[0]),
		&tls.Config{InsecureSkipVerify: true, NextProtos: []string{proto}, Certificates: certs, MinVersion: tls.VersionTLS12})
	if err != nil {
		return nil, err
	}
	if err := c.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		b.t.Fatal(err)
	}
	// The port sends 0 if it accepts the connection, and otherwise an error code.
	var word [1]byte
	if _, err = io.ReadFull(c, word[:]); err == nil && word[0] != 0 {
		err = fmt.Errorf("rejected with %d", word[0])
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (b *boundary) checkCertificates() {
	b.t.Helper()
	m := b.Members[1]
	own, err := tls.LoadX509KeyPair(filepath.Join(m.Dir, "identity", "cert.pem"), filepath.Join(m.Dir, "identity", "key.pem"))
	if err != nil {
		b.t.Fatal(err)
	}
	protocols := []string{port.Raft, port.Link, port.Content}
	for _, proto := range protocols {
		if err := b.dialCluster(proto, own); err != nil {
			b.t.Errorf("a member's certificate for %s: %v", proto, err)
		}
		if err := b.dialCluster(proto); err == nil {
			b.t.Errorf("%s is accessible without a certificate", proto)
		}
		if err := b.dialCluster(proto, b.foreignCertificate(own.Leaf)); err == nil {
			b.t.Errorf("%s is accessible with a certificate from another CA with the same name", proto)
		}
	}
	if err := b.dialCluster("h2", own); err == nil {
		b.t.Error("an unknown protocol was accepted")
	}

	// A replaced member's old certificate must be rejected immediately. Only the
	// Raft protocol accepts the connection, because that's how the member learns
	// why it's rejected.
	if err := b.Replace(b.ctx, m); err != nil {
		b.t.Fatal(err)
	}
	b.awaitVoters("m1", "m2", "m3")
	b.awaitReady()
	for _, proto := range []string{port.Link, port.Content, port.API} {
		// The API waits for a request after it has accepted a connection.
		if err := b.dialCluster(proto, own); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			b.t.Errorf("%s is accessible with a replaced member's certificate", proto)
		}
	}
	b.eventually("a replaced member learns why it is refused", func() error { return b.greetReplaced(own) })
}

// greetReplaced opens a Raft connection using the certificate m2 had before it
// was replaced. It returns nil if the greeting is rejected for that reason, and
// fails the test if a subsequent Raft message gets a response.
func (b *boundary) greetReplaced(cert tls.Certificate) error {
	b.t.Helper()
	c, err := b.openCluster(port.Raft, cert)
	if err != nil {
		return err
	}
	defer c.Close()
	greeting := []byte{0, 1, 0xa0} // its length, and an empty CBOR map
	if _, err := c.Write(greeting); err != nil {
		return err
	}
	var size [2]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return err
	}
	answer := make([]byte, binary.BigEndian.Uint16(size[:]))
	if _, err := io.ReadFull(c, answer); err != nil {
		return err
	}
	if !bytes.Contains(answer, []byte("m2 was replaced on ")) {
		return fmt.Errorf("the response is %q", answer)
	}
	verdict, appendEntries := greeting, []byte{0, 0x80} // an accepting verdict, and an empty MessagePack map
	if _, err := c.Write(append(verdict, appendEntries...)); err != nil {
		return err
	}
	if n, _ := c.Read(size[:]); n > 0 {
		b.t.Error("a Raft message from a replaced member got a response")
	}
	return nil
}

// foreignCertificate returns a certificate with the same identity as the given
// one, issued by a different CA with the same name.
func (b *boundary) foreignCertificate(like *x509.Certificate) tls.Certificate {
	b.t.Helper()
	id, err := pki.IdentityOf(like)
	if err != nil {
		b.t.Fatal(err)
	}
	ca, err := pki.NewCA(id.Boundary, time.Now())
	if err != nil {
		b.t.Fatal(err)
	}
	key, csr, err := pki.NewRequest()
	if err != nil {
		b.t.Fatal(err)
	}
	der, err := ca.Issue(csr, id, time.Now(), pki.CertLifetime)
	if err != nil {
		b.t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), key)
	if err != nil {
		b.t.Fatal(err)
	}
	return pair
}

// checkFileModes checks that other users cannot open the socket, directories and keys.
func (b *boundary) checkFileModes() {
	b.t.Helper()
	for _, m := range b.Members {
		if info, err := os.Stat(m.Socket); err != nil || info.Mode().Perm() != 0o600 {
			b.t.Errorf("%s: %v, %v", m.Socket, info.Mode(), err)
		}
		err := filepath.WalkDir(m.Dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if info, err := d.Info(); err == nil && d.IsDir() && info.Mode().Perm()&0o077 != 0 {
				b.t.Errorf("%s: %v", path, info.Mode())
			}
			return nil
		})
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // files can disappear during the walk
			b.t.Error(err)
		}
		for _, secret := range []string{"key.pem", "boundary.secret"} {
			if info, err := os.Stat(filepath.Join(m.Dir, "identity", secret)); err != nil || info.Mode().Perm() != 0o600 {
				b.t.Errorf("%s of %s: %v, %v", secret, m.Name, info.Mode(), err)
			}
		}
	}
}

// checkHealthPort checks that the unauthenticated health port doesn't expose
// the API, profiles or addresses.
func (b *boundary) checkHealthPort() {
	b.t.Helper()
	s := b.newSender(3, 1, 0)
	s.From = "somebody-private@example.org"
	s.Recipient = func(int) string { return "a-private-address@example.test" }
	s.Run(b.ctx)
	b.audit(s.Ledger)
	for _, path := range []string{"/v1/messages", "/v1/status", "/v1/snapshot", "/v1/directory", "/debug/pprof/", "/../v1/messages", "//v1/messages"} {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			if code, _ := b.request(method, path); code < 400 {
				b.t.Errorf("%s %s: %d", method, path, code)
			}
		}
	}
	for _, path := range []string{"/livez", "/readyz", "/metrics"} {
		code, text := b.request(http.MethodGet, path)
		if code != http.StatusOK || strings.Contains(text, "private") {
			b.t.Errorf("%s: status %d, or the page contains an address", path, code)
		}
	}
}

func (b *boundary) request(method, path string) (int, string) {
	b.t.Helper()
	req, err := http.NewRequestWithContext(b.ctx, method, "http://"+b.Members[0].HTTP+path, nil)
	if err != nil {
		b.t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		b.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		b.t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// checkSilentClients checks that hundreds of idle connections on every port do not block
// other clients.
func (b *boundary) checkSilentClients() {
	b.t.Helper()
	m := b.Members[0]
	var open []net.Conn
	defer func() {
		for _, c := range open {
			c.Close()
		}
	}()
	for _, addr := range []string{b.clusterAddr(m), m.HTTP, m.SMTP} {
		for range 300 {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				b.t.Fatalf("%s: %v", addr, err)
			}
			open = append(open, c)
			if _, err := io.WriteString(c, "G"); err != nil {
				b.t.Fatal(err)
			}
		}
	}
	b.request(http.MethodGet, "/livez")
	if out, err := b.CLI(b.ctx, "check"); !strings.Contains(out+fmt.Sprint(err), "too many unauthenticated connections to the cluster port") {
		b.t.Errorf("check does not report the silent connections: %s, %v", out, err)
	}
	s := b.newSender(30, 3, 0)
	s.Targets = []string{m.SMTP}
	s.Run(b.ctx)
	b.audit(s.Ledger)
	b.checkSameState()
}

// checkLocalParts checks that local parts containing path characters can't
// escape the mail directory.
func (b *boundary) checkLocalParts() {
	b.t.Helper()
	s := b.newSender(len(pathTricks), 1, 0)
	s.Recipient = func(n int) string { return pathTricks[n%len(pathTricks)] + "@example.test" }
	s.From = `"the-sender; rm -rf"@example.org`
	s.Run(b.ctx)
	b.checkMailboxPaths(s.Ledger)
}

var pathTricks = []string{`"../../../../escaped"`, `"a/../../escaped"`, `"."`, `".."`, `"new"`, `"~root"`, `"a\\0b"`, `"escaped "`, strings.Repeat("x", 64)}

// checkMailboxPaths checks that no mailbox was created outside the copy's directory.
func (b *boundary) checkMailboxPaths(l *ledger.Ledger) {
	b.t.Helper()
	b.audit(l)
	inside := filepath.Join(b.mailDir(), "DB1", "a")
	err := filepath.WalkDir(b.Dir, func(path string, _ fs.DirEntry, err error) error {
		if err == nil && strings.Contains(filepath.Base(path), "escaped") && !strings.HasPrefix(path, inside+string(filepath.Separator)) {
			b.t.Errorf("%s is outside %s", path, inside)
		}
		return nil
	})
	if err != nil {
		b.t.Error(err)
	}
}

var jsonLine = regexp.MustCompile(`^\{.*\}$`)

// checkLogs checks that clients cannot inject lines or control characters into the logs,
// and that no log contains a secret.
func (b *boundary) checkLogs(secrets []string) {
	b.t.Helper()
	c, err := net.Dial("tcp", b.Members[0].SMTP)
	if err != nil {
		b.t.Fatal(err)
	}
	defer c.Close()
	for _, line := range []string{"EHLO \x1b[2Jx\r\n", "EHLO a\u2028{\"@level\":\"error\"}\r\n", "AUTH PLAIN AHRoZS1zZWNyZXQtb2YtdGhlLXRlc3Q=\r\n",
		"AUTH LOGIN the-secret-of-the-test\r\n", "MAIL FROM:<a@b.test> X=\x1b]0;t\a\r\n", "RCPT TO:<\x7f\x80@example.test>\r\n", "NOSUCH \x00\r\n"} {
		if _, err := io.WriteString(c, line); err != nil {
			break // the member has closed the connection
		}
		time.Sleep(20 * time.Millisecond)
	}
	for _, m := range b.Members {
		text, err := os.ReadFile(filepath.Join(m.Dir, "mailraft.log"))
		if err != nil {
			b.t.Fatal(err)
		}
		for line := range bytes.Lines(text) {
			line = bytes.TrimSuffix(line, []byte("\n"))
			if !jsonLine.Match(line) || bytes.ContainsAny(line, "\x1b\a\x00\x7f") {
				b.t.Errorf("%s has the line %q", m.Name, line)
			}
		}
		for _, s := range append(secrets, "AHRoZS1zZWNyZXQ") {
			if bytes.Contains(text, []byte(s)) {
				b.t.Errorf("the log of %s contains the secret %.20s…", m.Name, s)
			}
		}
	}
	if out := b.cli("config", "show", "-o", "json"); strings.Contains(out, "PRIVATE") || strings.Contains(out, secrets[0]) {
		b.t.Error("config show shows a secret")
	}
}

// clusterAddr returns the address of a member's cluster port.
func (b *boundary) clusterAddr(m *loopback.Member) string {
	b.t.Helper()
	text, err := os.ReadFile(m.Config)
	if err != nil {
		b.t.Fatal(err)
	}
	found := regexp.MustCompile(`(?s)\[cluster\]\nlisten = "([^"]+)"`).FindSubmatch(text)
	if found == nil {
		b.t.Fatalf("no cluster port in %s", text)
	}
	return string(found[1])
}
