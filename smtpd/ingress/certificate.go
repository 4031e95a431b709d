package ingress

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/files"
)

// Certificates holds the TLS certificates for the SMTP listeners. Listeners
// that use the same files share an entry. The files are checked before every
// handshake, so a renewal takes effect without a restart. If the new files are
// invalid, the previous certificate remains in use.
//
// Set Log before use. The methods are safe for concurrent use.
type Certificates struct {
	Log  hclog.Logger
	mu   sync.Mutex
	list []*certificate
}

// open returns the entry for the given files, creating it if necessary. If the
// files are currently unusable, it returns the entry along with the error, and
// the entry will start working once they're fixed.
//
// If requestClientCert is set, the handshake requests a client certificate but
// doesn't verify it, since a client with an unknown certificate may still send
// mail to our domains. relayClients verifies it later, to decide whether the
// client may relay.
func (cs *Certificates) open(certFile, keyFile string, requestClientCert bool) (*certificate, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.list {
		sameFiles := c.certFile == certFile && c.keyFile == keyFile
		if sameFiles && c.requestClientCert == requestClientCert {
			_, err := c.refresh()
			return c, err
		}
	}
	c := &certificate{certFile: certFile, keyFile: keyFile, requestClientCert: requestClientCert, log: cs.Log}
	c.watch.Reload(c.load, certFile, keyFile)
	cs.list = append(cs.list, c)
	return c, c.watch.Err
}

// certificate is a TLS configuration that is reloaded whenever its certificate
// or key file changes.
type certificate struct {
	certFile          string
	keyFile           string
	requestClientCert bool
	log               hclog.Logger

	mu        sync.Mutex
	watch     files.Watch
	tlsConfig *tls.Config // nil until the first successful load
	notBefore time.Time   // validity period of the certificate that expires first
	notAfter  time.Time
}

// currentConfig returns the TLS configuration for the next handshake, or nil if
// the files have never loaded successfully.
func (c *certificate) currentConfig() *tls.Config {
	config, _ := c.refresh()
	return config
}

// refresh reloads the files if they have changed or were previously unreadable,
// and returns the last good configuration. After a failed reload, it keeps
// returning the error until the files are fixed, but doesn't log it again.
func (c *certificate) refresh() (*tls.Config, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	shouldLog := c.watch.Reload(c.load, c.certFile, c.keyFile)
	switch {
	case shouldLog && c.watch.Err == nil:
		c.log.Info("SMTP certificate reloaded", "file", c.certFile, "expires", c.notAfter)
	case shouldLog && c.tlsConfig != nil:
		c.log.Error("cannot read the new SMTP certificate, still using the old one", "error", c.watch.Err, "expires", c.notAfter)
	}
	return c.tlsConfig, c.watch.Err
}

// load builds c.tlsConfig from the files. It leaves c unchanged on error.
func (c *certificate) load() error {
	certPEM, certErr := os.ReadFile(c.certFile)
	keyPEM, keyErr := os.ReadFile(c.keyFile)
	pairs, parseErr := parsePairs(certPEM, keyPEM)
	if err := cmp.Or(certErr, keyErr, parseErr); err != nil {
		return fmt.Errorf("read tls-cert %s and tls-key %s: %w", c.certFile, c.keyFile, err)
	}
	c.tlsConfig = &tls.Config{
		Certificates:   pairs,
		GetCertificate: pairs.choose, // only called for clients that send SNI
		MinVersion:     tls.VersionTLS12,
		// Go sends the session ticket before the client has finished the
		// handshake. Microsoft 365 reacts by closing the connection, so its
		// mail would never arrive (golang/go#70232).
		SessionTicketsDisabled: true,
	}
	if c.requestClientCert {
		c.tlsConfig.ClientAuth = tls.RequestClientCert
	}
	expiresFirst := slices.MinFunc(pairs, func(a, b tls.Certificate) int { return a.Leaf.NotAfter.Compare(b.Leaf.NotAfter) })
	c.notBefore, c.notAfter = expiresFirst.Leaf.NotBefore, expiresFirst.Leaf.NotAfter
	return nil
}

// Validity is the validity period of a certificate file. If the file has
// several key pairs, it describes the one that expires first.
type Validity struct {
	File        string
	From, Until time.Time
}

// Validities returns the validity period of each loaded certificate, for expiry
// warnings. Each file is listed once.
func (cs *Certificates) Validities() []Validity {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	var list []Validity
	for _, c := range cs.list {
		from, until := c.validity()
		isListed := slices.ContainsFunc(list, func(l Validity) bool { return l.File == c.certFile })
		if !until.IsZero() && !isListed {
			list = append(list, Validity{File: c.certFile, From: from, Until: until})
		}
	}
	return list
}

// validity returns the validity period, or zero times if no certificate has
// been loaded.
func (c *certificate) validity() (from, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.notBefore, c.notAfter
}
