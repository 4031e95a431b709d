package ingress

import (
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd"
	"mailraft/smtpd/users"

	"github.com/hashicorp/go-hclog"
)

// openPorts returns the Ports for a single-listener configuration, along with
// the result of the first Check. The listener is sent on served when it opens.
func openPorts(t *testing.T, config string) (p *Ports, fault string, served chan smtpd.Listener) {
	t.Helper()
	cfg, err := load(config)
	if err != nil {
		t.Fatal(err)
	}
	log := hclog.NewNullLogger()
	served = make(chan smtpd.Listener, 1)
	p = &Ports{Certificates: &Certificates{Log: log}, Users: cfg.OpenUsers(log), Serve: func(l net.Listener, d smtpd.Listener) {
		t.Cleanup(func() { l.Close() })
		served <- d
	}}
	p.Add(&cfg)
	return p, strings.Join(mail.ProblemTexts(p.Check()), "; "), served
}

// A listener stays closed until all its files are valid, unless the only
// problem is an optional certificate. If a file becomes invalid later, the
// listener stays open and the problem is reported.
func TestListenerWithInvalidFile(t *testing.T) {
	const relay = "\nrelay-clients = [\"app.example\"]\nclient-ca = \"DIR/ca.pem\""
	for _, tt := range []struct {
		name, listener string
		faulty         string // the file that is missing at first
		open           bool   // the listener opens anyway
		later          string // reported if the file becomes invalid while the listener is open
	}{
		{"optional certificate", `role = "mx"`, "cert.pem", true, "will not offer TLS after a restart"},
		{"key of an optional certificate", `role = "mx"`, "key.pem", true, "will not offer TLS after a restart"},
		{"required certificate", "role = \"mx\"\ntls = \"required\"", "cert.pem", false, "will not open after a restart"},
		{"certificate of a listener that offers AUTH", "role = \"mx\"\nauth = \"may\"", "cert.pem", false, "will not open after a restart"},
		{"certificate of a listener for relay clients", `role = "internal"` + relay, "key.pem", false, "will not open after a restart"},
		{"CA of relay clients", `role = "internal"` + relay, "ca.pem", false, "will not open after a restart"},
		{"users", `role = "submission"`, "users", false, "will not open after a restart"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			writeCertificate(t, dir, 1, time.Now().Add(time.Hour))
			write(t, filepath.Join(dir, "ca.pem"), newAuthority(t).pem())
			if err := users.Add(filepath.Join(dir, "users"), users.User{Name: "anna"}, "one"); err != nil {
				t.Fatal(err)
			}
			file := filepath.Join(dir, tt.faulty)
			correct, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.Remove(file); err != nil {
				t.Fatal(err)
			}
			p, fault, served := openPorts(t, strings.ReplaceAll("[smtp]\ntls-cert = \"DIR/cert.pem\"\ntls-key = \"DIR/key.pem\"\nauth.users = \"DIR/users\"\n"+
				"[[smtp.listener]]\nlisten = \"127.0.0.1:0\"\n"+tt.listener, "DIR", dir))
			if why, _ := p.Closed(); !strings.Contains(fault, file) || (why == "") != tt.open {
				t.Errorf("without the file: reported %q, closed because %q", fault, why)
			}
			write(t, file, correct)
			if faults := p.Check(); len(faults) > 0 {
				t.Errorf("with the correct file: %q", faults)
			}
			if d := <-served; d.Certificate() == nil {
				t.Error("the listener does not use the correct certificate")
			}
			write(t, file, []byte("nonsense"))
			if later := strings.Join(mail.ProblemTexts(p.Check()), "; "); !strings.Contains(later, tt.later) {
				t.Errorf("with an invalid file: reported %q, want %q", later, tt.later)
			}
			if why, n := p.Closed(); n > 0 {
				t.Errorf("the open listener was closed: %s", why)
			}
		})
	}
}

func TestListenerOpensWhenItsAddressIsFree(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p, fault, served := openPorts(t, "[smtp]\nlisten = \""+other.Addr().String()+"\"")
	if !strings.Contains(fault, "address already in use") {
		t.Errorf("reported %q", fault)
	}
	other.Close()
	if faults := p.Check(); len(faults) > 0 {
		t.Errorf("reported %q", faults)
	}
	<-served
}

// These problems stop clients from relaying, but the listener stays open.
func TestUnusableCredentialsAreReported(t *testing.T) {
	dir := t.TempDir()
	writeCertificate(t, dir, 1, time.Now().Add(time.Hour))
	valid, expired := newAuthority(t), newAuthority(t)
	expired.cert = expired.sign(&x509.Certificate{NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(-time.Hour)})
	write(t, filepath.Join(dir, "empty"), nil)
	write(t, filepath.Join(dir, "expired.pem"), expired.pem())
	write(t, filepath.Join(dir, "both.pem"), append(valid.pem(), expired.pem()...))

	const common = "[smtp]\ntls-cert = \"DIR/cert.pem\"\ntls-key = \"DIR/key.pem\"\n" +
		"[[smtp.listener]]\nlisten = \"127.0.0.1:0\"\n"
	const submission = "role = \"submission\"\n[smtp.auth]\n"
	const relay = "role = \"internal\"\nauth = \"off\"\nrelay-clients = [\"app.example\"]\n"
	for listener, want := range map[string]string{
		submission + `users = "DIR/empty"`:                   "the file is empty",
		submission + `passwords-dir = "` + t.TempDir() + `"`: "smtp.auth.passwords-dir: nobody can log in",
		relay + `client-ca = "DIR/expired.pem"`:              "expired.pem has expired",
		relay + `client-ca = "DIR/both.pem"`:                 "",
	} {
		_, fault, served := openPorts(t, strings.ReplaceAll(common+listener, "DIR", dir))
		if !strings.Contains(fault, want) || (fault == "") != (want == "") || len(served) != 1 {
			t.Errorf("%s: reported %q with %d open listeners, want %q", listener, fault, len(served), want)
		}
	}
}

func TestOutageOnlyAffectsListenersThatUseTheFilter(t *testing.T) {
	for milters, want := range map[string]map[string]bool{
		`[]`:       {"25": false, "26": true, "27": false, "": false},
		`["dead"]`: {"25": true, "26": true, "27": true, "": true},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg, err := load("[[smtp.milter]]\nname = \"dead\"\naddress = \"unix:/missing\"\n" +
				"[[smtp.listener]]\nlisten = \"127.0.0.1:25\"\nrole = \"mx\"\nmilters = " + milters + "\n" +
				"[[smtp.listener]]\nlisten = \"127.0.0.1:26\"\nrole = \"mx\"\n")
			if err != nil {
				t.Fatal(err)
			}
			p := &Ports{}
			if p.Filters, err = cfg.Filters(hclog.NewNullLogger()); err != nil {
				t.Fatal(err)
			}
			p.Add(&cfg)
			if p.Outage("25") == "" || p.Outage("") != "" {
				t.Errorf("while closed: got %q for the port, and %q for the member", p.Outage("25"), p.Outage(""))
			}

			for _, l := range p.list {
				l.isOpen.Store(true)
			}
			p.Filters[0].Probe(t.Context(), 0)
			time.Sleep(time.Minute)
			for port, isOut := range want {
				if got := p.Outage(port); (got != "") != isOut {
					t.Errorf("with milters = %s on port 25: port %q has outage %q", milters, port, got)
				}
			}
		})
	}
}

func TestStoppedDovecotOnlyAffectsListenersThatRequireALogin(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "auth")
	p := &Ports{Users: users.NewDovecot(socket), list: []*port{
		{Listener: &Listener{Listen: "127.0.0.1:25", auth: smtpd.AuthMay}},
		{Listener: &Listener{Listen: "127.0.0.1:587", auth: smtpd.AuthRequired}},
	}}
	for _, l := range p.list {
		l.isOpen.Store(true)
	}
	if p.Outage("587") == "" || p.Outage("25") != "" {
		t.Errorf("got %q for port 587, and %q for port 25", p.Outage("587"), p.Outage("25"))
	}

	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if got := p.Outage("587"); got != "" {
		t.Errorf("after Dovecot has started: got %q", got)
	}
}

// Dovecot may start after the member, and may be restarted later on.
func TestDovecotIsOnlyReportedIfItStaysDown(t *testing.T) {
	dir := t.TempDir()
	writeCertificate(t, dir, 1, time.Now().Add(time.Hour))
	const config = "[smtp]\ntls-cert = \"DIR/cert.pem\"\ntls-key = \"DIR/key.pem\"\nauth.dovecot = \"DIR/auth-client\"\n" +
		"[[smtp.listener]]\nlisten = \"127.0.0.1:0\"\nrole = \"submission\"\n"

	synctest.Test(t, func(t *testing.T) {
		p, _, served := openPorts(t, strings.ReplaceAll(config, "DIR", dir))
		for range 2 {
			if got := p.Check(); len(got) != 0 || len(served) != 1 {
				t.Errorf("at first: reported %q with %d open listeners", got, len(served))
			}
			time.Sleep(maxDovecotRestart)
			if got := p.Check(); len(got) != 1 || !strings.Contains(got[0].Text, "smtp.auth.dovecot: users cannot log in") {
				t.Errorf("later: reported %q", got)
			}
			p.recordDovecotCheck(nil)
		}
	})
}
