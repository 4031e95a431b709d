package config

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/BurntSushi/toml"

	"mailraft/deliver/oauth"
)

func TestCredentialCombinations(t *testing.T) {
	const (
		user   = "user = 'u'\n"
		cert   = "tls-cert = 'c'\ntls-key = 'k'\n"
		client = "client-id = 'i'\nclient-secret-file = 's'\n"
		url    = "token-url = 'https://login.test/'\n"
	)
	for text, want := range map[string]string{
		cert:                                "",
		cert + user + "password-file = 'p'": "",
		user + client + url + "scope = 's'": "",
		"":                                  "requires user",
		cert + user:                         "exactly one",
		client + url:                        "requires user",
		"tls-cert = 'c'":                    "together",
		user + client:                       "OAuth requires",
		cert + "scope = 's'":                "OAuth requires",

		user + "password-file = 'p'\nmechanism = 'login'":    "",
		user + "token-file = 't'\nmechanism = 'OAUTHBEARER'": "",
		user + "password-file = 'p'\nmechanism = 'ntlm'":     "must be CRAM-MD5 or LOGIN or PLAIN",
		user + client + url + "mechanism = 'plain'":          "must be OAUTHBEARER or XOAUTH2",
		cert + "mechanism = 'plain'":                         "mechanism requires user",

		user + client + url + "password-file = 'p'":       "exactly one",
		user + client + "token-url = 'http://login.test'": "must use https",
	} {
		var c Credential
		if _, err := toml.Decode(text, &c); err != nil {
			t.Fatal(err)
		}
		if err := c.validate(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestClientSecretIsLoaded(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	c := Credential{
		Hosts: []string{"relay.test"}, User: "u",
		TokenURL: "https://login.test", ClientID: "i", ClientSecretFile: file, Scope: "s",
	}
	d := Deliver{Credentials: map[string]Credential{"cloud": c}}
	if d.Check() == nil {
		t.Error("a missing client secret wasn't reported")
	}
	if err := os.WriteFile(file, []byte("s3cret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	want := oauth.Client{TokenURL: "https://login.test", ID: "i", Secret: "s3cret", Scope: "s"}
	if got, err := d.Login("cloud", "relay.test:587"); err != nil || got.OAuth != want || !got.IsToken {
		t.Errorf("got %+v, %v; want %+v", got.OAuth, err, want)
	}
}

func TestClientCertificateIsReadAtEachLogin(t *testing.T) {
	file := filepath.Join(t.TempDir(), "relay.pem")
	d := Deliver{Credentials: map[string]Credential{"connector": {Hosts: []string{"relay.test"}, TLSCert: file, TLSKey: file}}}
	if d.Check() == nil {
		t.Error("a missing certificate wasn't reported")
	}

	const day = 24 * time.Hour
	for _, tt := range []struct {
		age, left time.Duration
		warnings  int
	}{{90 * day, -day, 0}, {80 * day, 10 * day, 1}, {300 * day, 20 * day, 0}, {day, 5 * day, 0}} {
		public, private, _ := ed25519.GenerateKey(nil)
		template := &x509.Certificate{NotBefore: time.Now().Add(-tt.age), NotAfter: time.Now().Add(tt.left)}
		cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
		key, keyErr := x509.MarshalPKCS8PrivateKey(private)
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
		if err := errors.Join(certErr, keyErr, os.WriteFile(file, text, 0o600)); err != nil {
			t.Fatal(err)
		}

		isExpired := tt.left < 0
		got, err := d.Login("connector", "relay.test:25")
		if (err != nil) != isExpired || err == nil && !private.Equal(got.Certificate.PrivateKey) {
			t.Errorf("with %v left: Login = %v, or it didn't return the current certificate", tt.left, err)
		}
		if err := d.Check(); (err != nil) != isExpired {
			t.Errorf("with %v left: Check = %v", tt.left, err)
		}
		if got := d.ExpiryWarnings(); len(got) != tt.warnings {
			t.Errorf("with %v left: got warnings %q, want %d", tt.left, got, tt.warnings)
		}
	}
	if got, err := d.Login("connector", "thief.test:25"); err == nil || got.Certificate != nil {
		t.Error("Login returned the certificate for an unlisted server")
	}
}
