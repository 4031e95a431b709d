package remote

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file applies a target's TLS policy and describes the outcome, so that
// operators can see how each delivery was protected.

// tlsConfig returns the TLS configuration for t. We only verify the certificate
// if the policy requires it. With a weaker policy such as opportunistic TLS, a
// failed verification would just make us fall back to plaintext.
func (t target) tlsConfig() (*tls.Config, error) {
	c := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		ServerName:         cmp.Or(t.settings.TLSName, t.host),
		InsecureSkipVerify: t.settings.Policy() < directory.TLSVerified,
		Renegotiation:      tls.RenegotiateFreelyAsClient, // crypto/tls requires the certificate to stay the same
	}
	if t.settings.CA == "" {
		return c, nil
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM([]byte(t.settings.CA)) {
		return nil, mail.Replyf(451, "4.3.5", "the CA certificate in the settings for %s is invalid", t.settings.Address)
	}
	c.InsecureSkipVerify = true // VerifyConnection takes the place of the built-in check
	c.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verifyWithCA(state.PeerCertificates, roots, c.ServerName); err != nil {
			return &tls.CertificateVerificationError{Err: err}
		}
		return nil
	}
	return c, nil
}

// verifyWithCA verifies a server's certificates as crypto/tls would, except that
// one that's itself in roots may have its name in the Common Name alone. We don't
// allow that for others, since a CA's name constraints wouldn't apply to it.
func verifyWithCA(certs []*x509.Certificate, roots *x509.CertPool, name string) error {
	leaf, intermediates := certs[0], x509.NewCertPool()
	for _, cert := range certs[1:] {
		intermediates.AddCert(cert)
	}
	chains, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
	if err != nil {
		return err
	}

	isPinned := len(chains[0]) == 1
	if isPinned && len(leaf.DNSNames) == 0 && strings.EqualFold(leaf.Subject.CommonName, strings.TrimSuffix(name, ".")) {
		return nil
	}
	return leaf.VerifyHostname(name)
}

// makeCompatible changes c so that its ClientHello fits in one packet and suits
// old servers. An attacker can force this by breaking the first handshake, so c
// still offers TLS 1.3 and every current cipher suite, verifies the certificate
// in the same way, and only adds what Postfix with OpenSSL 3 accepts by default.
// The exception is 3DES, which we offer when there's no login or verification.
func makeCompatible(c *tls.Config, settings directory.NextHop) {
	c.CurvePreferences = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}
	c.CipherSuites = []uint16{
		tls.TLS_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_RSA_WITH_AES_128_CBC_SHA, tls.TLS_RSA_WITH_AES_256_CBC_SHA, tls.TLS_RSA_WITH_AES_128_CBC_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256,
	}
	for _, suite := range tls.CipherSuites() {
		c.CipherSuites = append(c.CipherSuites, suite.ID)
	}
	if settings.Policy() == directory.TLSVerified {
		return // older versions sign the handshake with SHA-1
	}

	c.MinVersion = tls.VersionTLS10
	if settings.Credential == "" {
		c.CipherSuites = append(c.CipherSuites, tls.TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA, tls.TLS_RSA_WITH_3DES_EDE_CBC_SHA)
	}
}

// handshake performs the TLS handshake and replaces s.conn with the encrypted
// connection.
func (s *session) handshake(ctx context.Context, mode tlsMode) error {
	config, err := s.target.tlsConfig()
	if err != nil {
		return err
	}
	if mode.compatible {
		makeCompatible(config, s.target.settings)
	}
	if mode.cert != nil {
		// With config.Certificates, we would withhold the certificate unless the
		// server listed its CA, and wouldn't know whether it was sent.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			s.sentClientCert = true
			return mode.cert, nil
		}
	}

	c := tls.Client(s.conn.Conn, config)
	_ = c.SetDeadline(time.Now().Add(mode.handshakeTimeout(ctx, s.target.settings.Policy())))
	defer c.SetDeadline(time.Time{})
	if err := c.Handshake(); err != nil {
		failure := newTLSError(s.target, err)
		failure.handshake = err
		return failure
	}

	state := c.ConnectionState()
	version := strings.Replace(tls.VersionName(state.Version), "TLS ", "TLSv", 1)
	s.conn = &conn{Conn: c}
	s.encrypted, s.tlsDescription = true, version+" "+tls.CipherSuiteName(state.CipherSuite)
	return nil
}

// maxPlaintextReason limits the length of the reason in describePlaintext,
// since the text is stored in the cluster's replicated state with the
// delivery's outcome.
const maxPlaintextReason = 120

// describePlaintext returns the session.tlsDescription for an unencrypted
// connection, such as "no TLS: not offered".
func describePlaintext(reason string) string {
	return "no TLS: " + mail.CleanText(reason, maxPlaintextReason)
}
