package ingress

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/internal/files"
	"mailraft/smtpd"
	"mailraft/smtpd/users"

	"github.com/hashicorp/go-hclog"
)

// This file loads the credentials with which a client proves that it may relay, which means
// that it may send to domains that are not ours. There are two kinds: passwords (Auth), and TLS
// client certificates (relayClients).

// Auth is the table "smtp.auth". Users are in a file, or known to Dovecot.
type Auth struct {
	Users   string `toml:"users"`   // file of "mailraft user"
	Dovecot string `toml:"dovecot"` // Unix socket of Dovecot's auth service
}

// OpenUsers returns the checker of passwords, or nil if the configuration names no users. The
// file of users is read when it is needed.
func (c *Config) OpenUsers(log hclog.Logger) smtpd.Users {
	switch {
	case c.Auth.Users != "":
		return users.NewFile(c.Auth.Users, log)
	case c.Auth.Dovecot != "":
		return users.Dovecot{Socket: c.Auth.Dovecot}
	}
	return nil
}

// checkUsers returns an error if the file of users cannot be used now.
func checkUsers(u smtpd.Users) error {
	if f, ok := u.(*users.File); ok {
		if err := f.Check(); err != nil {
			return fmt.Errorf("smtp.auth.users: %w", err)
		}
	}
	return nil
}

// checkSocket returns an error if no login can ever reach Dovecot at the configured address. The socket may be missing,
// because a stopped Dovecot must not prevent a reload.
func (a Auth) checkSocket() error {
	info, err := os.Stat(a.Dovecot)
	isOtherFile := err == nil && info.Mode().Type() != os.ModeSocket
	if a.Dovecot != "" && (!filepath.IsAbs(a.Dovecot) || isOtherFile) {
		return fmt.Errorf("smtp.auth.dovecot: %q: must be the absolute path of a Unix socket, such as /run/dovecot/auth-client", a.Dovecot)
	}
	return nil
}

// relayClients are the clients that may relay because of their certificates. A client is listed
// by the fingerprint of its certificate, or by a name for which the CA must vouch.
type relayClients struct {
	names        []string
	fingerprints []string // SHA-256 in hexadecimal, lower case
	ca           string   // file; may be empty if there are no names
	log          hclog.Logger

	mu   sync.Mutex
	file files.Watch    // of the CA
	pool *x509.CertPool // the last valid CA
}

const fingerprintPrefix = "sha256:"

func newRelayClients(ca string, list []string, log hclog.Logger) *relayClients {
	c := &relayClients{ca: ca, log: log, pool: x509.NewCertPool()} // without a pool, the CAs of the system would count
	for _, text := range list {
		if f, ok := strings.CutPrefix(text, fingerprintPrefix); ok {
			c.fingerprints = append(c.fingerprints, strings.ToLower(f))
		} else {
			c.names = append(c.names, text)
		}
	}
	if ca != "" {
		c.file.Reload(c.loadCA, ca)
	}
	return c
}

// identify returns the listed name or fingerprint of a client. It returns false if the
// client is not listed.
func (c *relayClients) identify(state tls.ConnectionState) (string, bool) {
	if len(state.PeerCertificates) == 0 {
		return "", false
	}

	leaf := state.PeerCertificates[0]
	now := time.Now()
	sum := sha256.Sum256(leaf.Raw)
	fingerprint := hex.EncodeToString(sum[:])
	isValid := !now.Before(leaf.NotBefore) && !now.After(leaf.NotAfter)
	if isValid && slices.Contains(c.fingerprints, fingerprint) {
		return fingerprintPrefix + fingerprint, true
	}

	leafNames := slices.Concat([]string{leaf.Subject.CommonName}, leaf.DNSNames, leaf.EmailAddresses)
	for _, name := range c.names {
		hasName := slices.ContainsFunc(leafNames, func(n string) bool { return strings.EqualFold(n, name) })
		if hasName && c.isIssuedByCA(state.PeerCertificates, now) {
			return name, true
		}
	}
	return "", false
}

// isIssuedByCA reports whether the first certificate of the chain is a valid client
// certificate of the CA.
func (c *relayClients) isIssuedByCA(chain []*x509.Certificate, now time.Time) bool {
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	roots, _ := c.refresh() // after an error, the old CA is used
	_, err := chain[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		c.log.Warn("client may not relay: certificate name is listed, but verification against the client CA failed",
			"name", chain[0].Subject.String(), "error", err)
	}
	return err == nil
}

// refresh returns the CA. If its file has changed, or could not be read the last time, it is
// read first. If that fails, the old CA stays in use, and refresh returns the error until the
// file is correct.
func (c *relayClients) refresh() (*x509.CertPool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ca == "" {
		return c.pool, nil
	}
	if isNews := c.file.Reload(c.loadCA, c.ca); isNews && c.file.Err != nil {
		c.log.Error("cannot read the new client CA, still using the old one", "error", c.file.Err)
	}
	return c.pool, c.file.Err
}

func (c *relayClients) loadCA() error {
	text, err := os.ReadFile(c.ca)
	if err != nil {
		return fmt.Errorf("read client-ca: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return fmt.Errorf("read client-ca: %s contains no certificate", c.ca)
	}
	c.pool = pool
	return nil
}
