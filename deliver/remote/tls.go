package remote

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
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
func (t target) tlsConfig() (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: cmp.Or(t.hop.TLSName, t.host)}
	if t.hop.CA != "" {
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM([]byte(t.hop.CA)) {
			return nil, mail.Replyf(451, "4.3.5", "the CA certificate in the settings for %s is invalid", t.hop.Address)
		}
	}
	c.InsecureSkipVerify = t.hop.Policy() < directory.TLSVerified
	return c, nil
}

// newInsecureReply returns the temporary reply for a connection that is less secure than the policy
// requires.
func newInsecureReply(to target, err error) error {
	return mail.Replyf(451, "4.7.5", "cannot connect to %s with tls=%s: %v", to.addr, to.hop.Policy(), err)
}

// handshake starts TLS on the connection of the session.
func (s *session) handshake(config *tls.Config) error {
	c := tls.Client(s.conn.Conn, config)
	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	defer c.SetDeadline(time.Time{})
	if err := c.Handshake(); err != nil {
		return err
	}
	state := c.ConnectionState()
	version := strings.Replace(tls.VersionName(state.Version), "TLS ", "TLSv", 1)
	s.conn = &conn{Conn: c}
	s.encrypted, s.tls = true, version+" "+tls.CipherSuiteName(state.CipherSuite)
	return nil
}

// clearReasonMax limits the reason why a connection is not encrypted, because it is replicated.
const clearReasonMax = 120

// describeClear describes a connection that is not encrypted.
func describeClear(reason string) string {
	return "no TLS: " + mail.CleanText(reason, clearReasonMax)
}
