//go:build e2e

package member

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/smtp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/member/config"
)

// bounce sends a message, bounces it as an operator would, and returns the DSN
// once it arrives.
func (h *testBoundary) bounce(c command.MessageChange) (report string) {
	h.t.Helper()
	before := h.messages()
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	text := fmt.Sprintf("Message-ID: <%d@example.test>\r\n\r\nhello\r\n", len(before))
	if err := smtp.SendMail(h.configs[0].SMTP.Listen, nil, "sender@example.test", []string{"u@example.test"}, []byte(text)); err != nil {
		h.t.Fatal(err)
	}
	v := h.members[0].fsm.View()
	defer v.Close()
	for m := range v.Messages(mail.ID{}) {
		c.IDs = []mail.ID{m.ID} // the newest one is last
	}
	c.Op = "bounce"
	h.propose(command.KindMessage, c)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.until("the report arrives", func() bool {
		for name, text := range h.messages() {
			if _, old := before[name]; !old {
				report = text
			}
		}
		return report != ""
	})
	return report
}

// When an operator bounces a message, the DSN must not reveal who did it or
// why, because the sender may be an outsider.
func TestBounceDoesNotRevealOperatorReason(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	report := h.bounce(command.MessageChange{By: "alice-login", Reason: "suspected fraud"})
	if !strings.Contains(report, "Message bounced by the administrator") {
		t.Errorf("DSN doesn't say what happened:\n%s", report)
	}
	for _, internal := range []string{"alice-login", "suspected fraud"} {
		if strings.Contains(report, internal) {
			t.Errorf("DSN leaks %q:\n%s", internal, report)
		}
	}
}

// Receivers that enforce DMARC reject DSNs without a valid signature for the
// domain. If there's no usable key, the DSN is sent unsigned and the member
// reports the problem.
func TestDSNsAreSigned(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.configs[0].Hostname = "mx1.example.org"
	file := filepath.Join(t.TempDir(), "dkim.pem")
	h.useFile(fmt.Sprintf("[[deliver.dkim]]\ndomain = \"example.org\"\nselector = \"s1\"\nkey-file = %q\n", file))
	h.ready()

	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	_, edKey, _ := ed25519.GenerateKey(rand.Reader)
	ecKey, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	for _, tt := range []struct {
		name  string
		text  []byte
		mode  os.FileMode
		fault string // empty if the DSN should be signed
	}{
		{"no file", nil, 0, "no such file"},
		{"RSA", encodePKCS8(t, rsaKey), 0o640, ""},
		{"RSA in PKCS #1", pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(rsaKey)}), 0o600, ""},
		{"Ed25519", encodePKCS8(t, edKey), 0o600, ""},
		{"another kind", encodePKCS8(t, ecKey), 0o600, "use RSA or Ed25519"},
		{"readable by all", encodePKCS8(t, edKey), 0o644, "world-readable"},
		{"damaged", []byte("-----BEGIN"), 0o600, "no PEM-encoded key found"},
	} {
		if tt.text != nil {
			h.writeConfig(file, string(tt.text))
			if err := os.Chmod(file, tt.mode); err != nil {
				t.Fatal(err)
			}
		}
		if got := h.faults(); !strings.Contains(got, tt.fault) || (got == "") != (tt.fault == "") {
			t.Errorf("%s: reported %q, want %q", tt.name, got, tt.fault)
		}
		report := h.bounce(command.MessageChange{})
		if signed := strings.Contains(report, "DKIM-Signature:"); signed != (tt.fault == "") {
			t.Errorf("%s: signed: %t", tt.name, signed)
		}
		if tt.fault == "" {
			verifySignature(t, &h.configs[0], report)
		}
	}
}

func encodePKCS8(t *testing.T, key any) []byte {
	b, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: b})
}

// verifySignature verifies the signature against the DNS record that mailraft
// prints, and checks that adding a header invalidates it.
func verifySignature(t *testing.T, c *config.Config, text string) {
	t.Helper()
	key, err := c.SigningKey()
	if err != nil {
		t.Fatal(err)
	}
	record, err := config.FormatRecord(key)
	if err != nil {
		t.Fatal(err)
	}
	name, value, _ := strings.Cut(record, ". TXT ")
	options := &dkim.VerifyOptions{LookupTXT: func(domain string) ([]string, error) {
		if domain != name {
			return nil, fmt.Errorf("no record for %s", domain)
		}
		return []string{strings.ReplaceAll(strings.Trim(value, `"`), `" "`, "")}, nil
	}}
	for _, field := range []string{"Subject", "To", "Reply-To", "Cc", "Content-Type"} {
		found, _ := dkim.VerifyWithOptions(strings.NewReader(field+": forged\r\n"+text), options)
		if len(found) == 1 && found[0].Err == nil {
			t.Errorf("signature is still valid after adding header %s", field)
		}
	}
	found, err := dkim.VerifyWithOptions(strings.NewReader(text), options)
	if err != nil || len(found) != 1 || found[0].Err != nil || found[0].Domain != "example.org" {
		t.Errorf("got signatures %+v, %v; want a valid one for example.org in:\n%s", found, err, text)
	}
}
