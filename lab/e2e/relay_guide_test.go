//go:build e2e

package e2e

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"mailraft/lab/internal/page"
	"mailraft/lab/internal/provider"
)

// The laptop section of docs/queue/relay.md must work as written.
func TestRelayOnALaptop(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	n := newNewcomer(t)
	n.path = "/usr/bin:/bin"
	guide := page.Read(t, "queue/relay").Replace(
		"go build -o ~/mailraft-relay/ ./cmd/mailraft", "install -D -t ~/mailraft-relay bin/mailraft")

	script := strings.Join(guide.Section("Try it on a laptop"), "")
	script = strings.Replace(script, "mailraft status\n", "mailraft status || true\n", 1) // it fails while m2 is down
	n.expect("", script+"kill %1 %2; wait; echo copies: $(grep -r Subject provider/mail | wc -l)",
		`(?s)provider/mail/DB1/a/bob/new/\S+:Subject: Hello.*Member m2 is down.*copies: 1\n`)
}

// The logins in docs/queue/relay.md, and one for a sender route.
var (
	relayAccount  = provider.Account{User: "relay", ClientID: "APPLICATION-ID", Secret: "the-client-secret"}
	newsAccount   = provider.Account{User: "news", Secret: "the-news-password"}
	backupAccount = provider.Account{User: "backup", Secret: "the-backup-password"}
)

const applicationPassword = "the-application-password"

// A relaySite is the three hosts of docs/queue/relay.md, with the providers
// and the alert service that they use.
type relaySite struct {
	*guide
	provider, backup *provider.Provider
	files            string         // the directory with the certificate
	web              *http.ServeMux // serves HTTPS for all the names

	sent     []string        // the recipients of accepted mail, which are all different
	inFlight map[string]bool // those that may get a second copy

	mu     sync.Mutex
	alerts []string
}

// newRelaySite starts the services that the guide depends on, under the names
// that it uses. It doesn't install mailraft.
func newRelaySite(t *testing.T) *relaySite {
	const backupHost = "10.77.99.2"
	newHosts(t, 3).ip("addr add %s/32 dev lo", backupHost)
	s := &relaySite{files: t.TempDir(), web: http.NewServeMux(), inFlight: map[string]bool{}}
	s.guide = &guide{t: t, token: applicationPassword, Page: page.Read(t, "queue/relay").Replace(
		"192.0.2.11", hostAddr(0), "192.0.2.12", hostAddr(1), "192.0.2.13", hostAddr(2), "-g mailraft", "-g root")}

	hostname, err := os.Hostname() // swaks would wait for DNS to resolve it
	s.must(err)
	names := "127.0.0.1 " + hostname + "\n" + backupHost + " smtp.example.com\n" +
		mailboxHost + " smtp.example.net login.microsoftonline.com alerts.example.com shop.example.org\n"
	for i := range 3 {
		names += hostAddr(i) + " relay.example.org\n"
		s.newHost(i)
	}
	writeText(t, s.files+"/hosts", names, 0o644)
	runCommand(t, "mount", "--bind", s.files+"/hosts", "/etc/hosts")

	certFile, keyFile := s.files+"/tls.crt", s.files+"/tls.key"
	runCommand(t, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=test",
		"-keyout", keyFile, "-out", certFile, "-addext",
		"subjectAltName=DNS:*.example.org,DNS:smtp.example.net,DNS:*.example.com,DNS:login.microsoftonline.com")
	for name, value := range map[string]string{
		"SSL_CERT_FILE": certFile, "CURL_CA_BUNDLE": certFile, "NODE_EXTRA_CA_CERTS": certFile, "no_proxy": "*", "NO_PROXY": "*",
	} {
		s.must(os.Setenv(name, value)) // runInNamespace has given the test its own process
	}
	cert, err := tls.LoadX509KeyPair(certFile, keyFile)
	s.must(err)
	config := &tls.Config{Certificates: []tls.Certificate{cert}}

	s.provider, err = provider.Start(net.JoinHostPort(mailboxHost, "587"), config, relayAccount, newsAccount)
	s.must(err)
	t.Cleanup(func() { s.provider.Close() })
	s.backup, err = provider.Start(net.JoinHostPort(backupHost, "587"), config, backupAccount)
	s.must(err)
	t.Cleanup(func() { s.backup.Close() })

	s.web.Handle("POST login.microsoftonline.com/TENANT/oauth2/v2.0/token", s.provider)
	s.web.HandleFunc("POST alerts.example.com/hook", s.recordAlert)
	l, err := tls.Listen("tcp", net.JoinHostPort(mailboxHost, "443"), config)
	s.must(err)
	t.Cleanup(func() { l.Close() })
	go func() { _ = http.Serve(l, s.web) }() // a failure shows up as a failed login
	return s
}

func (s *relaySite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *relaySite) recordAlert(_ http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(r.Body) // a truncated alert won't match
	s.mu.Lock()
	defer s.mu.Unlock()
	s.alerts = append(s.alerts, string(text))
}

// checkAlerts returns nil if exactly n alerts contain text.
func (s *relaySite) checkAlerts(text string, n int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, alert := range s.alerts {
		if strings.Contains(alert, text) {
			n--
		}
	}
	if n != 0 {
		return fmt.Errorf("the wrong number of alerts contain %q: %q", text, s.alerts)
	}
	return nil
}

// installRelay follows "Set up three hosts", with the OAuth login from "Provider settings".
func (s *relaySite) installRelay() {
	config := strings.Replace(s.Block("[cluster.members]"), s.Line("password-file")+"\n", s.Block("token-url"), 1)
	secret := strings.TrimSpace(runCommand(s.t, "openssl", "rand", "-hex", "32"))
	for _, h := range s.hosts {
		h.sh(fmt.Sprintf("cd %s; cp %s/tls.* .; echo %s > provider.password; echo %s > join-secret\n%s",
			h.dir, s.files, relayAccount.Secret, secret, s.Block("install -m 640")))
		// These hosts all have the same system hostname.
		h.writeConfig(fmt.Sprintf("name = \"mx%d\"\nhostname = \"mx%[1]d.example.org\"\n%s", h.i+1, config))
		writeText(s.t, filepath.Join(h.dir, "etc", "settings.json"), s.Block(`"domains"`), 0o644)
		h.run(s.Block("systemctl enable"), nil)
	}
	s.awaitOutput("mailraft status", "3 of 3 voters up")
	s.awaitOutput("mailraft directory next-hop list", "credential=provider") // the leader polls the settings files

	for _, h := range s.hosts {
		to := fmt.Sprintf("you%d@example.com", h.i)
		h.run(strings.Replace(s.Block("swaks --server"), "you@example.com", to, 1), nil)
		s.sent = append(s.sent, to)
	}
	s.must(s.checkAlerts("", len(s.hosts)))
}

// addFallback follows "Optional settings" and "Add a fallback".
func (s *relaySite) addFallback() {
	var settings map[string]json.RawMessage
	for _, block := range []string{s.Block(`"domains"`), "{" + s.Block(`"parameters"`) + "}", "{" + s.Block(`"fallback"`) + "}"} {
		s.must(json.Unmarshal([]byte(block), &settings))
	}
	text, err := json.Marshal(settings)
	s.must(err)

	// sendNewsletter needs a credential too.
	backup := s.Block("[deliver.credential.backup]")
	news := strings.NewReplacer("backup", newsAccount.User, "example.com", "example.net").Replace(backup)
	for _, h := range s.hosts {
		for _, a := range []provider.Account{newsAccount, backupAccount} {
			writeText(s.t, filepath.Join(h.dir, "etc", a.User+".password"), a.Secret+"\n", 0o640)
		}
		s.reconfigure(h, backup+news, s.Block("systemctl reload"))
	}
	for _, h := range s.hosts {
		writeText(s.t, filepath.Join(h.dir, "etc", "settings.json"), string(text), 0o644)
	}
	s.awaitOutput("mailraft directory next-hop list", "credential=backup")
	s.at.sh("mailraft directory next-hop test smtp://smtp.example.com:587")
	s.awaitOutput("mailraft directory application list", "app unrestricted")
}

// reconfigure appends to h's configuration file, and runs commands that end with a reload.
func (s *relaySite) reconfigure(h *guideHost, addition, commands string) {
	h.sh("cat >> /etc/mailraft/mailraft.toml <<'END'\n" + addition + "END")
	h.run(strings.Replace(commands, "reload", "restart", 1), nil) // unlike a signal, this waits for the result
	s.awaitOutput("mailraft status", "3 of 3 voters up")
}

// awaitOutput repeats a command on s.at until its output matches all the patterns.
func (s *relaySite) awaitOutput(command string, patterns ...string) (out string) {
	s.t.Helper()
	retry(s.t, func() (err error) {
		out, err = s.at.try(command)
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(strings.Join(strings.Fields(out), " ")) {
				return fmt.Errorf("%s: error %v, want %q in:\n%s", command, err, pattern, out)
			}
		}
		return nil
	})
	return out
}
