package frontend

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net/smtp"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail/reply"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/users"
)

// The right to relay belongs to one client. The next client on the same stream must not
// inherit it.
func TestOnlyAuthenticatedClientMayRelay(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "users")
	if err := users.Add(file, users.User{Name: "anna@b1.example"}, "s3cret"); err != nil {
		t.Fatal(err)
	}
	tb := newTestbed(t, 1, func(c *Config) {
		c.SMTP.TLSCert, c.SMTP.TLSKey = writeCertificate(t, dir)
		c.SMTP.Auth.Users = file
		c.SMTP.Listeners = []ingress.Listener{{Listen: "127.0.0.1:0", Role: "submission"}}
	})
	if _, err := tb.logIn("guess"); err == nil || !strings.Contains(err.Error(), reply.AuthDenied.Text) {
		t.Errorf("login with a wrong password: %v", err)
	}
	anna, err := tb.logIn("s3cret")
	if err != nil {
		t.Fatal(err)
	}
	if err := anna.Mail("boss@b1.example"); err == nil || !strings.Contains(err.Error(), reply.SenderDenied.Text) {
		t.Errorf("the sender address of another user: %v", err)
	}
	if err := errors.Join(anna.Mail("anna@b1.example"), anna.Rcpt("x@far.example")); err != nil {
		t.Fatal(err)
	}
	w, err := anna.Data()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write([]byte(messageText)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	got := tb.boundary.takeOne(t)
	if !got.env.Relay {
		t.Error("the member does not know that anna may relay")
	}
	if got.trace.User != "anna@b1.example" || got.trace.Protocol != "UTF8SMTPSA" {
		t.Errorf("the member does not know the user: %+v", got.trace)
	}

	c := tb.greet()
	expect(t, c.send("MAIL FROM:<anna@b1.example>\r\nRCPT TO:<x@far.example>\r\nRCPT TO:<bob@b1.example>\r\nDATA\r\n", 4), "250", "550 5.7.1", "250", "354")
	expect(t, c.send(dottedMessage, 1), "250")
	got = tb.boundary.takeOne(t)
	if got.env.Relay || got.trace.User != "" {
		t.Errorf("the next client has the identity of the previous one: %+v", got)
	}
	if _, idle := countStreams(tb.firstMember()); idle != 1 {
		t.Errorf("there are %d idle streams, want 1 for both clients", idle)
	}
}

// logIn authenticates anna at the submission port.
func (tb *testbed) logIn(password string) (*smtp.Client, error) {
	tb.t.Helper()
	c, err := smtp.Dial(tb.frontend.ports.Addrs()[1])
	if err != nil {
		tb.t.Fatal(err)
	}
	tb.t.Cleanup(func() { c.Close() })
	if err := c.StartTLS(&tls.Config{InsecureSkipVerify: true}); err != nil {
		tb.t.Fatal(err)
	}
	return c, c.Auth(smtp.PlainAuth("", "anna@b1.example", password, "127.0.0.1"))
}

// writeCertificate writes a self-signed certificate for the SMTP listeners.
func writeCertificate(t *testing.T, dir string) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "fe1.example"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(dir, "mx.pem"), filepath.Join(dir, "mx.key")
	err = errors.Join(os.WriteFile(cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600),
		os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return cert, key
}

// The front end enforces the limits for each client. A client that exceeds them must not
// affect the next one on the same stream.
func TestLimitsApplyToEachClient(t *testing.T) {
	tb := newTestbed(t, 1, func(c *Config) {
		l := &c.SMTP.Limits
		l.SessionsPerClient, l.MessagesPerSession, l.RecipientsMax, l.ErrorsMax = 2, 2, 2, 3
	})
	c := tb.greet()
	expect(t, c.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<a@b1.example>\r\nRCPT TO:<b@b1.example>\r\nRCPT TO:<c@b1.example>\r\nRSET\r\n", 5),
		"250", "250", "250", textOf(reply.TooManyRecipients), "250")
	expect(t, c.send("MAIL FROM:<a@b.example>\r\nRSET\r\nMAIL FROM:<a@b.example>\r\n", 3), "250", "250", textOf(reply.TooManyMessages))

	guesser := tb.greet()
	expect(t, guesser.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<no1@b1.example>\r\nRCPT TO:<no2@b1.example>\r\nRCPT TO:<no3@b1.example>\r\nRCPT TO:<no4@b1.example>\r\n", 6),
		"250", "550", "550", "550", "550", textOf(reply.TooManyErrors))
	m := tb.firstMember()
	tb.waitUntil("the session has ended and its stream is idle", func() bool {
		busy, _ := countStreams(m)
		return tb.frontend.smtp.Counts().Open < 2 && busy == 0
	})

	expect(t, tb.greet().send(envelope, 2), "250", "250")
	tb.greet() // the second session of this address
	expect(t, []string{tb.connect().readReply()}, textOf(reply.BusyClient))
	if busy, idle := countStreams(m); busy+idle != 1 {
		t.Errorf("there are %d streams, want 1", busy+idle)
	}
}
