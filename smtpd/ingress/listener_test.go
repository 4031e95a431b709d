package ingress

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/internal/files"
	"mailraft/smtpd"

	"github.com/BurntSushi/toml"
	"github.com/hashicorp/go-hclog"
)

// load reads a configuration file.
func load(text string) (Config, error) {
	var file struct {
		SMTP Config `toml:"smtp"`
	}
	meta, err := toml.Decode(text, &file)
	if err != nil {
		return Config{}, err
	}
	if un := meta.Undecoded(); len(un) > 0 {
		return Config{}, fmt.Errorf("unknown key %q", un[0])
	}
	if err := file.SMTP.Complete(); err != nil {
		return Config{}, fmt.Errorf("smtp.%w", err)
	}
	return file.SMTP, nil
}

func TestListenerConfig(t *testing.T) {
	const tls = "\ntls-cert = \"c\"\ntls-key = \"k\"\n"
	const auth = "auth.users = \"/etc/users\"\n"
	listener := func(lines ...string) string {
		return "[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\n" + strings.Join(lines, "\n")
	}
	for _, c := range []struct{ name, smtp, want string }{
		{"nothing", ``, "127.0.0.1:2525 mx off"},
		{"the short form", `listen = "127.0.0.1:25"`, "127.0.0.1:25 mx off"},
		{"with a certificate", `listen = "127.0.0.1:25"` + tls, "127.0.0.1:25 mx may"},
		{"tables alone", tls + auth + "[[smtp.listener]]\nlisten = \"127.0.0.1:587\"\nrole = \"submission\"\n[[smtp.listener]]\nlisten = \"127.0.0.1:465\"\nrole = \"submission\"\ntls = \"implicit\"",
			"127.0.0.1:587 submission required auth required check, 127.0.0.1:465 submission implicit auth required check"},
		{"both", "listen = \"127.0.0.1:25\"\n[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"internal\"", "127.0.0.1:25 mx off, 127.0.0.1:26 internal off"},
		{"its own certificate", "[[smtp.listener]]\nlisten = \"127.0.0.1:25\"\nrole = \"mx\"" + tls, "127.0.0.1:25 mx may"},
		{"no port", `listen = "127.0.0.1"`, `smtp.listener: "127.0.0.1": listen: must be host:port`},
		{"no role", "[[smtp.listener]]\nlisten = \"127.0.0.1:25\"", `smtp.listener: "127.0.0.1:25": role: "" is not a role; must be mx, submission or internal`},
		{"no such policy", "[[smtp.listener]]\nlisten = \"127.0.0.1:25\"\nrole = \"mx\"\ntls = \"maybe\"", `tls: "maybe" is not a TLS policy; must be off, may, required or implicit`},
		{"no certificate", "[[smtp.listener]]\nlisten = \"127.0.0.1:587\"\nrole = \"submission\"", `tls: policy "required" needs tls-cert and tls-key, here or in [smtp]`},
		{"passwords in clear text", tls + "[[smtp.listener]]\nlisten = \"127.0.0.1:587\"\nrole = \"submission\"\ntls = \"may\"", `use required or implicit for submission`},
		{"relay networks", "[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"internal\"\nrelay-networks = [\"192.0.2.1\", \"2001:db8::/64\"]", "127.0.0.1:26 internal off"},
		{"everybody", "[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"internal\"\nrelay-networks = [\"::/0\"]", `"::/0" matches all addresses, which would create an open relay`},
		{"no network", "[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"internal\"\nrelay-networks = [\"example.test\"]", `"example.test" is not a network; use CIDR notation, such as 192.0.2.0/24 or 2001:db8::/64`},
		{"a network with a slip", "[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"internal\"\nrelay-networks = [\"10.1.2.3/16\"]", `"10.1.2.3/16" has host bits set; did you mean 10.1.0.0/16?`},
		{"relay networks for submission", tls + "[[smtp.listener]]\nlisten = \"127.0.0.1:587\"\nrole = \"submission\"\nrelay-networks = [\"10.1.0.0/16\"]", `use a separate listener with the internal role`},
		{"lenient", listener(`role = "mx"`, `relay-networks = ["192.0.2.1"]`, `lenient-relay-networks = true`), "127.0.0.1:26 mx off"},
		{"lenient for nobody", listener(`role = "mx"`, `lenient-relay-networks = true`), "list the devices' addresses there"},
		{"auth for a few", tls + auth + listener(`role = "mx"`, `auth = "may"`, `sender-login-check = true`), "127.0.0.1:26 mx may auth may check"},
		{"senders are not checked", tls + auth + listener(`role = "submission"`, `sender-login-check = false`), "127.0.0.1:26 submission required auth required"},
		{"no users", tls + listener(`role = "submission"`), `auth: policy "required" needs users, passwords-dir or dovecot in [smtp.auth]`},
		{"file and directory", auth + "auth.passwords-dir = \"/run/x\"", "smtp.auth: set only one of users, passwords-dir and dovecot"},
		{"two sorts of users", auth + "auth.dovecot = \"/run/x\"", "smtp.auth: set only one of users, passwords-dir and dovecot"},
		{"submission for anybody", tls + auth + listener(`role = "submission"`, `auth = "may"`), `auth: must be "required" for submission, got "may"`},
		{"auth in clear text", auth + listener(`role = "mx"`, `auth = "may"`), `auth: policy "may" needs TLS, but tls is off`},
		{"no such auth", listener(`role = "mx"`, `auth = "never"`), `auth: "never" is not an AUTH policy; must be off, may or required`},
		{"clients by name", tls + listener(`role = "internal"`, `client-ca = "ca.pem"`, `relay-clients = ["app.example"]`), "127.0.0.1:26 internal may"},
		{"clients without a CA", tls + listener(`role = "internal"`, `relay-clients = ["app.example"]`), "relay-clients: names require client-ca, the CA that issued the client certificates"},
		{"a CA without clients", tls + listener(`role = "internal"`, `client-ca = "ca.pem"`), "client-ca: requires client names in relay-clients"},
		{"clients without TLS", listener(`role = "internal"`, `client-ca = "ca.pem"`, `relay-clients = ["app.example"]`), "relay-clients: client certificates require TLS, but tls is off"},
		{"half a fingerprint", tls + listener(`role = "internal"`, `relay-clients = ["sha256:00ff"]`), `relay-clients: "sha256:00ff": must be sha256: followed by 64 hexadecimal digits`},
		{"clients for submission", tls + auth + listener(`role = "submission"`, `client-ca = "ca.pem"`, `relay-clients = ["app.example"]`), "use a separate listener with the internal role"},
		{"half a certificate", "[[smtp.listener]]\nlisten = \"127.0.0.1:587\"\nrole = \"mx\"\ntls-key = \"k\"", `tls-cert and tls-key: must be set together`},
		{"half a certificate in [smtp]", `tls-key = "k"`, `smtp.tls-cert and smtp.tls-key: must be set together`},
		{"no such key", "[[smtp.listener]]\nlisten = \"127.0.0.1:25\"\nrole = \"mx\"\nport = 3", `unknown key "smtp.listener.port"`},
	} {
		cfg, err := load("[smtp]\n" + c.smtp + "\n")
		var got []string
		if err != nil {
			got = []string{err.Error()}
		}
		for i := 0; err == nil && i < len(cfg.listeners); i++ {
			got = append(got, cfg.listeners[i].summary())
		}
		if s := strings.Join(got, ", "); s != c.want && (err == nil || !strings.HasSuffix(s, c.want)) {
			t.Errorf("%s:\n%s\nwant\n%s", c.name, s, c.want)
		}
	}
}

// summary returns a listener's address, role and policies, omitting AUTH and
// the sender check if they're disabled.
func (l Listener) summary() string {
	s := strings.Join([]string{l.Listen, l.role.String(), l.tls.String()}, " ")
	if l.auth != smtpd.AuthOff {
		s += " auth " + l.auth.String()
	}
	if *l.SenderLoginCheck {
		s += " check"
	}
	return s
}

// writeCertificate writes a certificate and its key.
func writeCertificate(t *testing.T, dir string, serial int64, until time.Time) (certFile, keyFile string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "mx"}, NotBefore: until.Add(-time.Hour), NotAfter: until}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	certFile, keyFile = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	write(t, certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	write(t, keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
	return certFile, keyFile
}

func write(t *testing.T, name string, b []byte) {
	t.Helper()
	if err := os.WriteFile(name+".new", b, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(name+".new", name); err != nil {
		t.Fatal(err)
	}
}

// A certificate is reloaded when it changes. If the new one is invalid, the old
// one remains in use and the error is logged once.
func TestCertificateIsReloaded(t *testing.T) {
	dir, until := t.TempDir(), time.Now().Add(time.Hour).Truncate(time.Second)
	var log bytes.Buffer
	s := &Certificates{Log: hclog.New(&hclog.LoggerOptions{Output: &log})}
	if _, err := s.open(filepath.Join(dir, "none"), filepath.Join(dir, "none"), false); err == nil {
		t.Fatal("a missing certificate was accepted")
	}
	cert, key := writeCertificate(t, dir, 1, until)
	c, err := s.open(cert, key, false)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := s.open(cert, key, false); err != nil || again != c {
		t.Error("the same files were read twice", err)
	}
	wantSerial := func(serial int64) {
		t.Helper()
		if got := c.currentConfig().Certificates[0].Leaf.SerialNumber.Int64(); got != serial {
			t.Errorf("got certificate %d, want %d", got, serial)
		}
	}
	wantSerial(1)
	writeCertificate(t, dir, 2, until.Add(time.Hour))
	wantSerial(2)
	if l := s.Validities(); len(l) != 1 || l[0].File != cert || !l[0].Until.Equal(until.Add(time.Hour)) {
		t.Errorf("got %+v, want one certificate that expires at %v", l, until.Add(time.Hour))
	}
	write(t, cert, []byte("nonsense"))
	wantSerial(2)
	if _, err := c.refresh(); err == nil {
		t.Error("the invalid certificate is not reported")
	}
	if n := strings.Count(log.String(), "cannot read the new SMTP certificate"); n != 1 {
		t.Errorf("the error was logged %d times, want once:\n%s", n, &log)
	}
	os.Remove(key)
	wantSerial(2)
	writeCertificate(t, dir, 3, until)
	wantSerial(3)
	if _, err := c.refresh(); err != nil {
		t.Error("the error is still reported after the certificate was fixed:", err)
	}
}

// The process briefly runs out of file descriptors. The files themselves don't change.
func TestFilesAreReloadedAfterTransientError(t *testing.T) {
	dir := t.TempDir()
	certFile, keyFile := writeCertificate(t, dir, 1, time.Now().Add(time.Hour))
	ca := filepath.Join(dir, "ca.pem")
	write(t, ca, newAuthority(t).pem())
	certificates := &Certificates{Log: hclog.NewNullLogger()}
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	_, certErr := certificates.open(certFile, keyFile, false)
	clients := newRelayClients(ca, []string{"app.example"}, hclog.NewNullLogger())
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(certErr, syscall.EMFILE) || !errors.Is(clients.watch.Err, syscall.EMFILE) {
		t.Errorf("with no file descriptors left, got errors %v and %v, want EMFILE", certErr, clients.watch.Err)
	}
	if _, err := certificates.open(certFile, keyFile, false); err != nil {
		t.Errorf("the certificate error didn't clear: %v", err)
	}
	if _, err := clients.refresh(); err != nil {
		t.Errorf("the CA error didn't clear: %v", err)
	}
}

// countingCache counts the session tickets that a TLS client receives.
type countingCache int

func (c *countingCache) Get(string) (*tls.ClientSessionState, bool) { return nil, false }
func (c *countingCache) Put(string, *tls.ClientSessionState)        { *c++ }

// Microsoft 365 closes the connection if a session ticket arrives before it has
// finished the handshake.
func TestNoSessionTickets(t *testing.T) {
	certFile, keyFile := writeCertificate(t, t.TempDir(), 1, time.Now().Add(time.Hour))
	certs := &Certificates{Log: hclog.NewNullLogger()}
	for _, asksForCertificate := range []bool{false, true} {
		cert, err := certs.open(certFile, keyFile, asksForCertificate)
		if err != nil {
			t.Fatal(err)
		}
		l, err := tls.Listen("tcp", "127.0.0.1:0", cert.currentConfig())
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			if c, err := l.Accept(); err == nil {
				_, _ = c.Write([]byte{'x'}) // if this fails, the client's Read fails too
				c.Close()
			}
		}()
		var tickets countingCache
		client, err := tls.Dial("tcp", l.Addr().String(), &tls.Config{InsecureSkipVerify: true, ClientSessionCache: &tickets})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := client.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		if tickets != 0 {
			t.Errorf("the client received %d session tickets (asked for a certificate: %t)", tickets, asksForCertificate)
		}
	}
}

// A permission change counts as a file change, because the file may have become
// readable.
func TestPermissionsChangeFileState(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key.pem")
	if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	was := statFile(path)
	time.Sleep(20 * time.Millisecond) // the kernel's clock has a granularity of a few milliseconds
	if !files.IsSameVersion(was, statFile(path)) {
		t.Error("an unchanged file was reported as changed")
	}
	if err := os.Chmod(path, 0o640); err != nil {
		t.Fatal(err)
	}
	if files.IsSameVersion(was, statFile(path)) {
		t.Error("chmod was not detected")
	}
}

// statFile returns a file's metadata, or nil if os.Stat fails.
func statFile(name string) os.FileInfo {
	info, _ := os.Stat(name)
	return info
}

func TestRewriteSenderMustBeAnASCIIAddress(t *testing.T) {
	for address, isValid := range map[string]bool{
		"relay@example.org": true, "postmaster": false, "Relay <relay@example.org>": false, "büro@example.org": false,
	} {
		c := Config{Listeners: []Listener{{Listen: "127.0.0.1:25", Role: "internal", RewriteSender: address}}}
		if err := c.Complete(); (err == nil) != isValid {
			t.Errorf("%s: got error %v", address, err)
		}
	}
}
