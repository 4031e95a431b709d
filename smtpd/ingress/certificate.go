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

// Certificates are the TLS certificates of the SMTP listeners. Their files are checked before
// each handshake, so a renewed certificate is used without a restart. If the new files are
// invalid, the old certificate stays in use. Listeners with the same files share a certificate.
type Certificates struct {
	Log  hclog.Logger
	mu   sync.Mutex
	list []*certificate
}

// open returns a certificate, and an error if its files cannot be used now. They are read
// again when they have changed.
//
// If asksForCert is true, clients are asked for their certificates. These are not
// verified in the handshake, because a client with an unknown certificate may still send
// mail.
func (cs *Certificates) open(certFile, keyFile string, asksForCert bool) (*certificate, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.list {
		sameFiles := c.certFile == certFile && c.keyFile == keyFile
		if sameFiles && c.asksForCert == asksForCert {
			_, err := c.refresh()
			return c, err
		}
	}
	c := &certificate{certFile: certFile, keyFile: keyFile, asksForCert: asksForCert, log: cs.Log}
	c.files.Reload(c.load, certFile, keyFile)
	cs.list = append(cs.list, c)
	return c, c.files.Err
}

// certificate is a certificate and its key. They are read again when a file has changed.
type certificate struct {
	certFile    string
	keyFile     string
	asksForCert bool // clients are asked for their certificates
	log         hclog.Logger

	mu        sync.Mutex
	files     files.Watch
	tlsConfig *tls.Config // nil until a certificate was read
	from      time.Time   // start and end of the validity
	until     time.Time
}

// currentConfig returns the TLS configuration for the next handshake, or nil if no
// certificate could be read since the start.
func (c *certificate) currentConfig() *tls.Config {
	config, _ := c.refresh()
	return config
}

// refresh reads the files if they have changed, or could not be read the last time. If that
// fails, it logs the error once, and the old certificate stays in use. It returns the error
// until the files are correct.
func (c *certificate) refresh() (*tls.Config, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	isNews := c.files.Reload(c.load, c.certFile, c.keyFile)
	switch {
	case isNews && c.files.Err == nil:
		c.log.Info("SMTP certificate reloaded", "file", c.certFile, "expires", c.until)
	case isNews && c.tlsConfig != nil:
		c.log.Error("cannot read the new SMTP certificate, still using the old one", "error", c.files.Err, "expires", c.until)
	}
	return c.tlsConfig, c.files.Err
}

// load reads the files. If they are invalid, it keeps the old tlsConfig.
func (c *certificate) load() error {
	certificate, certErr := os.ReadFile(c.certFile)
	key, keyErr := os.ReadFile(c.keyFile)
	pairs, parseErr := parsePairs(certificate, key)
	if err := cmp.Or(certErr, keyErr, parseErr); err != nil {
		return fmt.Errorf("read tls-cert %s and tls-key %s: %w", c.certFile, c.keyFile, err)
	}
	c.tlsConfig = &tls.Config{
		Certificates:   pairs,
		GetCertificate: pairs.choose, // for clients that ask for a name
		MinVersion:     tls.VersionTLS12,
		// Go sends the ticket before the client has finished its handshake. Microsoft 365
		// then closes the connection, and its mail never arrives (golang/go#70232).
		SessionTicketsDisabled: true,
	}
	if c.asksForCert {
		c.tlsConfig.ClientAuth = tls.RequestClientCert
	}
	expiresFirst := slices.MinFunc(pairs, func(a, b tls.Certificate) int { return a.Leaf.NotAfter.Compare(b.Leaf.NotAfter) })
	c.from, c.until = expiresFirst.Leaf.NotBefore, expiresFirst.Leaf.NotAfter
	return nil
}

// Life is the time for which a certificate is valid.
type Life struct {
	File        string
	From, Until time.Time
}

// Lives returns the validity of each certificate in use, for warnings before it expires. A
// file is listed once, even if only a part of its listeners ask for client certificates.
func (cs *Certificates) Lives() []Life {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	var list []Life
	for _, c := range cs.list {
		from, until := c.validity()
		isListed := slices.ContainsFunc(list, func(l Life) bool { return l.File == c.certFile })
		if !until.IsZero() && !isListed {
			list = append(list, Life{File: c.certFile, From: from, Until: until})
		}
	}
	return list
}

// validity returns zero times if no certificate could be read yet.
func (c *certificate) validity() (from, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.from, c.until
}
