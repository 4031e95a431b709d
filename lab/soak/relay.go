package soak

// This file sets up the relay as in "Set up three hosts" in
// docs/queue/relay.md, but on loopback ports and with a scripted provider.

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"net/smtp"
	"os"
	"path/filepath"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
	"mailraft/internal/program"
	"mailraft/lab/internal/memberlog"
	"mailraft/lab/internal/provider"
)

const (
	members             = 3
	providerUser        = "relay"
	providerConnections = 6
	providerRate        = 30 // messages a second; three times the load, so that a backlog drains
	// providerDelay makes it likely that a fault interrupts a delivery.
	providerDelay = 100 * time.Millisecond
)

// Unlike the guide, we limit the Raft log and retain little mail, so that disk
// usage levels off within the first hour, apart from a day of tracking records.
const (
	configTemplate = `name = %[1]q
hostname = "%[1]s.example.org"
dir = %[2]q
socket = %[3]q
settings-file = "%[4]s/settings.json"
log.size-max = "64MiB"
http = {listen = %[5]q, pprof = true}

[smtp]
tls-cert = "%[4]s/tls.crt"
tls-key = "%[4]s/tls.key"
auth.users = "%[4]s/users"

[[smtp.listener]]
listen = %[6]q
role = "submission"

[deliver.credential.provider]
hosts = ["127.0.0.1"]
user = %[7]q
password-file = "%[4]s/provider.password"

[[deliver.dkim]]
domain = "example.org"
selector = "relay"
key-file = "%[4]s/dkim.pem"

[deliver.webhook.shop]
url = %[12]q
secret-file = "%[4]s/shop.webhook"

[cluster]
listen = %[8]q
join-secret-file = "%[4]s/join-secret"
forbid-formation = false

[cluster.members]
m1 = %[9]q
m2 = %[10]q
m3 = %[11]q
`
	settingsTemplate = `{
  "parameters": {"safety-net-hold-time": "5m", "message-expiration-timeout": "20m", "tracking-hold-time": "1h",
    "tracking-subjects": "false"},
  "next_hops": [{"address": %[1]q, "credential": "provider", "rate": "%[2]d/1s", "connections_max": %[3]d, "dkim": ["example.org"]}],
  "applications": [
    {"name": "shop", "senders": ["shop@example.org"], "webhook": "shop", "webhook_successes": true},
    {"name": "billing", "senders": ["billing@example.org"]},
    {"name": "newsletter", "senders": ["newsletter@example.org"]}
  ],
  "domains": [{"name": "*", "kind": "relay", "next_hop": %[1]q}]
}
`
)

// A relay is the cluster, its provider and the endpoint of its webhook.
type relay struct {
	loopback.Boundary
	provider *provider.Provider
	roots    *x509.CertPool // trusts the certificate that the members and the provider share
	password string         // of every application

	dkimRecord string
	events     *receiver
	webhook    *httptest.Server
}

func startRelay(ctx context.Context, exe, dir string) (*relay, error) {
	r := &relay{roots: x509.NewCertPool(), password: rand.Text(), events: newReceiver()}
	r.Exe, r.Dir = exe, dir
	certPEM, keyPEM, err := newCertificate()
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	r.roots.AddCert(cert.Leaf)

	var dkimKey []byte
	if dkimKey, r.dkimRecord, err = newDKIMKey(); err != nil {
		return nil, err
	}

	account := provider.Account{User: providerUser, Secret: rand.Text()}
	if r.provider, err = provider.Start("127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}}, account); err != nil {
		return nil, err
	}
	r.provider.OnDelivery(func(provider.Delivery) { time.Sleep(providerDelay) })
	r.webhook = httptest.NewServer(r.events)

	for name, text := range map[string][]byte{
		"tls.crt":           certPEM,
		"tls.key":           keyPEM,
		"dkim.pem":          dkimKey,
		"shop.webhook":      []byte(r.events.secret),
		"provider.password": []byte(account.Secret),
		"join-secret":       []byte(rand.Text() + rand.Text() + rand.Text()),
		"settings.json":     fmt.Appendf(nil, settingsTemplate, "smtp://"+r.provider.Addr(), providerRate, providerConnections),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), text, 0o600))
	}
	if err == nil {
		err = r.formCluster(ctx)
	}
	if err != nil {
		r.stop()
		return nil, err
	}
	return r, nil
}

func (r *relay) stop() {
	r.Stop()
	r.provider.Close()
	r.webhook.Close()
}

func (r *relay) formCluster(ctx context.Context) (err error) {
	for _, name := range applications {
		if _, err := program.Run(ctx, r.password+"\n", r.Exe, "user", "add", "--file", r.Dir+"/users", name); err != nil {
			return err
		}
	}

	var addrs [members]string
	for i := range addrs {
		if addrs[i], err = fixedport.Addr(); err != nil {
			return err
		}
	}
	r.Wrap = func(int) []string { return []string{"env", "SSL_CERT_FILE=" + r.Dir + "/tls.crt"} }
	r.EditConfig = func(i int, _ string) string {
		m := r.Members[i]
		return fmt.Sprintf(configTemplate, m.Name, dataDir(m), m.Socket, r.Dir, m.HTTP, m.SMTP, providerUser,
			addrs[i], addrs[0], addrs[1], addrs[2], r.webhook.URL)
	}
	for i := range members {
		if err := r.CreateMember(loopback.Placement{Name: fmt.Sprint("m", i+1)}); err != nil {
			return err
		}
		if err := errors.Join(os.Mkdir(dataDir(r.Members[i]), 0o700), r.Members[i].Start()); err != nil {
			return err
		}
	}
	if err := r.settle(false /* flush */); err != nil {
		return err
	}

	for _, m := range r.Members {
		text, err := os.ReadFile(m.Config)
		if err != nil {
			return err
		}
		text = bytes.Replace(text, []byte("forbid-formation = false"), []byte("forbid-formation = true"), 1)
		// The member rereads the file, so it must never see half of it.
		if err := errors.Join(os.WriteFile(m.Config+".new", text, 0o600), os.Rename(m.Config+".new", m.Config)); err != nil {
			return err
		}
	}
	return nil
}

func dataDir(m *loopback.Member) string { return filepath.Join(m.Dir, "data") }

// logIn starts an application's SMTP session.
func (r *relay) logIn(c *smtp.Client, application string) error {
	if err := c.StartTLS(&tls.Config{RootCAs: r.roots, ServerName: "127.0.0.1"}); err != nil {
		return err
	}
	return c.Auth(smtp.PlainAuth("", application, r.password, "localhost"))
}

// quietTime is how long we allow for a change to reach every member.
const quietTime = 2 * time.Second

// settle waits until all members have been healthy, with an empty queue, for
// quietTime. It can't be canceled, because an interrupted run is audited too.
// If flush is true, it has deferred mail retried right away.
func (r *relay) settle(flush bool) error {
	began := time.Now()
	for lastBusy := began; time.Since(lastBusy) < quietTime; time.Sleep(quietTime / 4) {
		for _, m := range r.Members {
			if !m.Running() {
				return fmt.Errorf("%s has exited: %s", m.Name, memberlog.LastLine(m))
			}
			err := r.checkIdle(m, flush)
			if err == nil {
				continue
			}
			if lastBusy = time.Now(); lastBusy.Sub(began) > settleTimeout {
				return fmt.Errorf("%s didn't recover in %s: %w", m.Name, settleTimeout, err)
			}
		}
	}
	return nil
}

func (r *relay) checkIdle(m *loopback.Member, flush bool) error {
	s, err := r.Status(context.Background(), m)
	if err != nil {
		return err
	}
	if flush && s.Queue.Deferred > 0 {
		if _, err := r.CLIOn(context.Background(), m, "queue", "retry", "relay/smtp://"+r.provider.Addr()); err != nil {
			return err
		}
	}

	up := slices.DeleteFunc(s.Members, func(m api.MemberInfo) bool { return m.State != api.MemberUp })
	if api.HealthCode(s.Health) != api.Healthy || len(up) < members || s.Queue.Messages > 0 {
		return fmt.Errorf("%s, with %d members up and %d queued messages: %q", s.Health, len(up), s.Queue.Messages, s.Reasons)
	}
	return m.Ready(context.Background())
}

// newCertificate returns a self-signed certificate for 127.0.0.1, and its key.
func newCertificate() (certPEM, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		NotBefore:   time.Now().AddDate(0, 0, -1),
		NotAfter:    time.Now().AddDate(10, 0, 0),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	template.Subject.CommonName = "soak test"
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return certPEM, keyPEM, errors.Join(certErr, keyErr)
}
