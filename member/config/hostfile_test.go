package config

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// secretVolume imitates the volume of a Kubernetes Secret.
type secretVolume struct {
	dir     string
	version int
}

func (s *secretVolume) path(key string) string { return filepath.Join(s.dir, key) }

// update takes the same steps as the kubelet, in the same order.
func (s *secretVolume) update(t *testing.T, keys map[string]string) {
	old, next := fmt.Sprint("..", s.version), fmt.Sprint("..", s.version+1)
	s.version++
	err := os.Mkdir(s.path(next), 0o700)
	for key, value := range keys {
		err = errors.Join(err, os.WriteFile(s.path(next+"/"+key), []byte(value), 0o600))
	}
	err = errors.Join(err, os.Symlink(next, s.path("..tmp")), os.Rename(s.path("..tmp"), s.path("..data")))

	for key := range keys {
		if linkErr := os.Symlink("..data/"+key, s.path(key)); !errors.Is(linkErr, fs.ErrExist) {
			err = errors.Join(err, linkErr)
		}
	}
	if err := errors.Join(err, os.RemoveAll(s.path(old))); err != nil {
		t.Error(err)
	}
}

func newKeyPair(t *testing.T) string {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	key, keyErr := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(certErr, keyErr); err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	return string(text) + string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
}

func withHostFile(c Credential) *Deliver {
	c.Hosts, c.CheckHostFile = []string{"a.test"}, true
	return &Deliver{Credentials: map[string]Credential{"isp": c}}
}

func TestHostFileLimitsEveryKindOfSecret(t *testing.T) {
	s, other := &secretVolume{dir: t.TempDir()}, &secretVolume{dir: t.TempDir()}
	secret, pair := s.path("secret"), newKeyPair(t)
	other.update(t, map[string]string{"secret": pair, "host": "a.test"})
	credentials := map[string]Credential{
		"password":                  {User: "u", PasswordFile: secret},
		"token":                     {User: "u", TokenFile: secret},
		"client secret":             {User: "u", TokenURL: "https://login.test", ClientSecretFile: secret},
		"certificate":               {TLSCert: secret, TLSKey: secret},
		"certificate with password": {TLSCert: secret, TLSKey: secret, User: "u", PasswordFile: other.path("secret")},
		"password with certificate": {TLSCert: other.path("secret"), TLSKey: other.path("secret"), User: "u", PasswordFile: secret},
	}

	const noKey = "none"
	for host, isAllowed := range map[string]bool{
		noKey: true, "a.test": true, "A.Test\n": true, " a.test\r\n": true, "a.test:587": true, "b.test\na.test\n": true,
		"b.test": false, "a.test:25": false, "a.test.example": false, "": false, "smtp://u:hunter2@a.test": false,
	} {
		keys := map[string]string{"secret": pair, "host": host}
		if host == noKey {
			delete(keys, "host")
		}
		s.update(t, keys)

		for kind, c := range credentials {
			login, err := withHostFile(c).Login("isp", "a.test:587")
			hasSecret := login.Password != "" || login.OAuth.Secret != "" || login.Certificate != nil
			if (err == nil) != isAllowed || hasSecret != isAllowed {
				t.Errorf("%s for host %q: got a secret: %t, and error %v", kind, host, hasSecret, err)
			}
			if err != nil && (!strings.Contains(err.Error(), secret+" is for another server") || strings.Contains(err.Error(), "hunter2")) {
				t.Errorf("%s for host %q: got error %v", kind, host, err)
			}
		}
	}
}

func TestHostFileOutsideKubernetes(t *testing.T) {
	dir := t.TempDir()
	password, host := filepath.Join(dir, "password"), filepath.Join(dir, "host")
	c := Credential{Hosts: []string{"a.test"}, User: "u", PasswordFile: password}
	if _, err := withHostFile(c).Login("isp", "a.test:587"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a password: got %v", err)
	}

	if err := errors.Join(os.WriteFile(password, []byte("p"), 0o600), os.Mkdir(host, 0o700)); err != nil {
		t.Fatal(err)
	}
	if _, err := withHostFile(c).Login("isp", "a.test:587"); err == nil {
		t.Error("an unreadable host file was ignored")
	}
	if _, err := (&Deliver{Credentials: map[string]Credential{"isp": c}}).Login("isp", "a.test:587"); err != nil {
		t.Errorf("without check-host-file: got %v", err)
	}
}

// The kubelet only links a new key after it has switched the others.
func TestHostFileAppliesBeforeItIsLinked(t *testing.T) {
	s := &secretVolume{dir: t.TempDir()}
	s.update(t, map[string]string{"password": "b", "host": "b.test"})
	if err := os.Remove(s.path("host")); err != nil {
		t.Fatal(err)
	}
	if _, err := withHostFile(Credential{User: "u", PasswordFile: s.path("password")}).Login("isp", "a.test:587"); err == nil {
		t.Error("got another server's password")
	}
}

func TestPasswordAndHostAreReadTogether(t *testing.T) {
	versions := []map[string]string{
		{"password": "a", "host": "a.test"}, {"password": "b", "host": "b.test"}, {"password": "a"}, {"password": "b", "host": "b.test"},
	}
	s := &secretVolume{dir: t.TempDir()}
	s.update(t, versions[0])
	d := withHostFile(Credential{User: "u", PasswordFile: s.path("password")})

	var isDone atomic.Bool
	var leaks atomic.Int32
	var readers sync.WaitGroup
	for range 4 {
		readers.Go(func() {
			for !isDone.Load() {
				if login, _ := d.Login("isp", "a.test:587"); login.Password == "b" {
					leaks.Add(1)
				}
			}
		})
	}
	for i := range 201 {
		s.update(t, versions[i%len(versions)])
	}
	isDone.Store(true)
	readers.Wait()

	if login, err := d.Login("isp", "a.test:587"); login.Password != "a" || leaks.Load() > 0 {
		t.Errorf("got another server's password %d times, and finally %q (%v)", leaks.Load(), login.Password, err)
	}
}
