package remote

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file encrypts connections to servers as the policy for their address requires, and
// describes the result, so that an operator can see how each delivery was protected.

// tlsConfig returns the TLS settings for a target. The certificate is verified only if the
// policy says so. With a lower policy, a failed verification would only lead to a connection
// without encryption.
func (t *Transport) tlsConfig(to target) (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if t.TLS != nil {
		c = t.TLS.Clone()
	}
	switch {
	case to.hop.TLSName != "":
		c.ServerName = to.hop.TLSName
	case c.ServerName == "":
		c.ServerName = to.host
	}
	if to.hop.CA != "" {
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM([]byte(to.hop.CA)) {
			return nil, mail.Replyf(451, "4.3.5", "the CA certificate in the settings for %s is invalid", to.hop.Address)
		}
	}
	c.InsecureSkipVerify = to.hop.Policy() < directory.TLSVerified
	return c, nil
}

// newInsecureReply returns the temporary reply for a connection that is less secure than the policy
// requires.
func newInsecureReply(to target, err error) error {
	return mail.Replyf(451, "4.7.5", "no connection to %s that satisfies tls=%s: %v", to.addr, to.hop.Policy(), err)
}

// handshake starts TLS on a connection.
func handshake(raw net.Conn, config *tls.Config) (*tls.Conn, error) {
	_ = raw.SetDeadline(time.Now().Add(greetingTimeout))
	defer raw.SetDeadline(time.Time{})
	c := tls.Client(raw, config)
	if err := c.Handshake(); err != nil {
		return nil, err
	}
	return c, nil
}

// describeTLS returns version and cipher suite of an encrypted connection.
func describeTLS(c *tls.Conn) string {
	state := c.ConnectionState()
	version := strings.Replace(tls.VersionName(state.Version), "TLS ", "TLSv", 1)
	return version + " " + tls.CipherSuiteName(state.CipherSuite)
}

// clearReasonMax limits the reason why a connection is not encrypted, because it is replicated.
const clearReasonMax = 120

// describeClear describes a connection that is not encrypted.
func describeClear(reason string) string {
	return "no TLS: " + mail.CleanText(reason, clearReasonMax)
}
