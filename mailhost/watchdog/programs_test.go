package watchdog

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	mathrand "math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/platform"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hosttest"

	"github.com/hashicorp/go-hclog"
)

// This file runs private instances of Dovecot and HAProxy, so that the tests
// see real responses.

// configOfVersion holds the version-specific Dovecot settings.
var configOfVersion = map[string]string{"2.4": `dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
ssl_server_cert_file = DIR/cert.pem
ssl_server_key_file = DIR/cert.pem
mail_driver = maildir
mail_path = ~/Maildir
passdb passwd-file {
  passwd_file_path = DIR/passwords
}
userdb passwd-file {
  passwd_file_path = DIR/users
}
`, "2.3": `ssl_cert = <DIR/cert.pem
ssl_key = <DIR/cert.pem
mail_location = maildir:~/Maildir
passdb {
  driver = passwd-file
  args = DIR/passwords
}
userdb {
  driver = passwd-file
  args = DIR/users
}
`}

const dovecotConfig = `base_dir = DIR/run
state_dir = DIR/state
log_path = DIR/log
protocols = imap pop3 sieve
listen = 127.0.0.1
namespace inbox {
  inbox = yes
}
service imap-login {
  inet_listener imap {
    port = %d
  }
  inet_listener imaps {
    port = %d
  }
}
service pop3-login {
  inet_listener pop3 {
    port = %d
  }
  inet_listener pop3s {
    port = 0
  }
}
service managesieve-login {
  inet_listener sieve {
    port = %d
  }
}
`

// server is a private Dovecot instance with our settings, plus its watchdog.
type server struct {
	*Watchdog
	t           *testing.T
	dir         string
	ports       []int // IMAP, IMAPS, POP3 and ManageSieve
	stopDovecot func()
}

func startServer(t *testing.T, expiry time.Time) *server {
	version, _ := exec.Command("dovecot", "--version").Output()
	config := configOfVersion[fmt.Sprintf("%.3s", version)]
	if _, err := exec.LookPath("haproxy"); err != nil || config == "" || os.Geteuid() != 0 || testing.Short() {
		t.Skip("this test needs root, Dovecot and HAProxy") // "go test ./..." must work with Go alone
	}

	for _, program := range []string{"imap", "pop3", "lmtp", "managesieve"} {
		if _, err := os.Stat("/usr/lib/dovecot/" + program); err != nil {
			t.Skipf("this test needs the package dovecot-%sd", program)
		}
	}

	hosttest.BuildHook(t)

	dir, err := os.MkdirTemp("", "watchdog") // socket paths must be short and accessible to other users
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o755))

	s := &server{t: t, dir: dir}
	s.Watchdog = &Watchdog{
		Interval:    time.Minute,
		Dovecot:     doveadm.Server{Config: filepath.Join(dir, "etc/dovecot.conf")},
		Logger:      hclog.NewNullLogger(),
		StateDir:    dir,
		ProxySocket: filepath.Join(dir, "stats"),
	}
	for range 4 {
		s.ports = append(s.ports, findPort())
	}

	s.write("cert.pem", newCertificate(t, expiry))
	s.setUsers("anna", "ben")
	config += fmt.Sprintf(dovecotConfig, s.ports[0], s.ports[1], s.ports[2], s.ports[3])
	s.write("etc/dovecot.conf", strings.ReplaceAll(config, "DIR", dir))
	s.setUp()
	s.stopDovecot = s.start(s.ports[0]+dovecot.MovedPortOffset, "dovecot", "-F", "-c", s.Dovecot.Config)
	return s
}

// setUp configures Dovecot the way "mailraft host connect" does.
func (s *server) setUp() {
	setup, err := dovecot.NewSetup(s.t.Context(), s.Dovecot)
	must(s.t, err)
	if len(setup.Moved) == 0 {
		setup.LMTPPort, setup.Listen = findPort(), "127.0.0.1"
	}
	setup.Proxies = []string{"127.0.0.1"}
	setup.Moved, err = setup.ListUserPorts(s.t.Context())
	must(s.t, err)

	plan, err := setup.Plan(s.t.Context())
	must(s.t, err)
	must(s.t, plan.Apply(s.t.Context()))
}

// startProxy starts an HAProxy that forwards each port to addr, adding distance
// to the port number.
func (s *server) startProxy(addr string, distance int, serverOptions ...string) (stop func()) {
	config := "global\n stats socket " + s.ProxySocket + " mode 600 level admin\n" +
		"defaults\n timeout connect 1s\n timeout queue 1m\n timeout client 1m\n timeout server 1m\n retries 0\nlisten users\n mode tcp\n"
	for _, port := range s.ports {
		config += fmt.Sprintf(" bind 127.0.0.1:%d\n", port)
	}
	s.write("haproxy.cfg", config+fmt.Sprintf(" server a %s:+%d send-proxy-v2 %s\n", addr, distance, strings.Join(serverOptions, " ")))
	return s.start(s.ports[3], "haproxy", "-db", "-f", filepath.Join(s.dir, "haproxy.cfg"))
}

// start runs a program and waits until it's listening on port.
func (s *server) start(port int, words ...string) (stop func()) {
	cmd := exec.Command(words[0], words[1:]...)
	must(s.t, platform.StartServer(cmd))
	stop = func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
	s.t.Cleanup(stop)

	eventually(s.t, words[0]+" listens", func() bool {
		conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))
		return err == nil && conn.Close() == nil
	})
	return stop
}

func (s *server) setUsers(names ...string) {
	var text string
	for _, name := range names {
		text += fmt.Sprintf("%s:{PLAIN}secret:65534:65534::%s/home/%[1]s\n", name, s.dir)
	}
	s.write("users", text)
	s.write("passwords", text)
}

func (s *server) write(name, text string) {
	path := filepath.Join(s.dir, name)
	must(s.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(s.t, os.WriteFile(path, []byte(text), 0o644))
}

func (s *server) read(name string) string {
	text, err := os.ReadFile(filepath.Join(s.dir, name))
	must(s.t, err)
	return string(text)
}

// findPort returns a free port whose counterparts at MovedPortOffset and
// DirectPortOffset are also free.
func findPort() int {
	isFree := func(port int) bool {
		l, err := net.Listen("tcp", fmt.Sprint(":", port))
		return err == nil && l.Close() == nil
	}
	for {
		if port := 2000 + mathrand.IntN(7000); isFree(port) && isFree(port+dovecot.MovedPortOffset) && isFree(port+dovecot.DirectPortOffset) {
			return port
		}
	}
}

// newCertificate returns a PEM-encoded 90-day certificate and its key.
func newCertificate(t *testing.T, expiry time.Time) string {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: expiry.AddDate(0, 0, -90), NotAfter: expiry}
	template.Subject.CommonName = "mail.example.org"
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)

	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return encode("PRIVATE KEY", private) + encode("CERTIFICATE", certificate)
}

func eventually(t *testing.T, goal string, isReached func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !isReached(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting until " + goal)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestFullProjectQuotaIsNotAFullDisk(t *testing.T) {
	quota := disk{dir: "anna", device: 1, totalBytes: 1 << 30}
	whole := disk{dir: "ben", device: 1, totalBytes: 1 << 40, freeBytes: 1 << 39}
	other := disk{dir: "carl", device: 2, totalBytes: 1 << 40}

	got := addDisk(addDisk(addDisk(nil, quota), whole), other)
	if want := []disk{whole, other}; !slices.Equal(got, want) {
		t.Errorf("got disks %v, want %v", got, want)
	}
}

func TestHangingUserLookupFailsOnlyOneProbe(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for usersTimeout")
	}

	w := replaceProgram(t, "doveadm", `case "$*" in *anna) exec sleep 600 ;; esac`)
	p := newUserProbe(w)
	p.state.Known = []knownUser{{Name: "anna"}, {Name: "ben"}}

	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	p.run(short)

	if got, err := p.run(t.Context()); got != api.UsersServed {
		t.Errorf("got %q, %v; want UsersServed", got, err)
	}
}
