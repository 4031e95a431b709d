package port

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/cluster/pki"
)

// This file decides which peers may use the cluster port, and which peers a host trusts when it dials. A peer needs a
// certificate from the CA of this boundary, with a role that allows the protocol. Host names are not checked, so that a
// member can move to another address. That is why the standard verification of package tls is replaced by verifyPeer.

// roles lists, for each protocol, the roles that a client certificate may have. Join is not
// listed, because it needs no certificate.
var roles = map[string][]pki.Role{
	Raft:    {pki.RoleMember},
	Link:    {pki.RoleMember},
	Content: {pki.RoleMember},
	API:     {pki.RoleMember, pki.RoleClient},
}

// protocols are the protocols that need a client certificate.
var protocols = slices.Sorted(maps.Keys(roles))

// Errors of the certificate check. The peer gets only a TLS alert.
var (
	ErrBoundary = errors.New("the certificate belongs to another cluster")
	ErrRole     = errors.New("not permitted for this certificate's role")
	ErrPin      = errors.New("the member's CA does not match the token; if the CA was rotated, create a new token")
	ErrCA       = errors.New("the certificate is not signed by a current cluster CA; if the member was down during a CA rotation, it must rejoin: mailraft boundary token --replace NAME")
)

// serverConfig returns a configuration that reads the credentials in each handshake.
// Session tickets are disabled, because a resumed session would not check the certificate
// again.
func (p *Port) serverConfig() *tls.Config {
	base := &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true}
	base.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		creds := p.cfg.Credentials()
		if len(creds.Cert.Certificate) == 0 {
			return nil, errors.New("this member has no certificate yet")
		}

		cfg := &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true}
		// Only a client that offers no other protocol than Join needs no certificate.
		if slices.Equal(hello.SupportedProtos, []string{Join}) {
			cfg.NextProtos = []string{Join}
			cfg.Certificates = []tls.Certificate{withCA(creds)}
			return cfg, nil
		}

		cfg.NextProtos = protocols
		cfg.Certificates = []tls.Certificate{creds.Cert}
		cfg.ClientAuth = tls.RequireAnyClientCert // verifyPeer checks it
		cfg.ClientCAs = creds.CA
		cfg.VerifyConnection = func(cs tls.ConnectionState) error {
			peer, err := verifyPeer(cs, creds, p.cfg.Now(), x509.ExtKeyUsageClientAuth, roles[cs.NegotiatedProtocol])
			if err == nil && cs.NegotiatedProtocol == API {
				// For other protocols, sendRefusal reports the reason. HTTP has no room for
				// it, so the client gets a TLS alert.
				err = p.cfg.Allow(peer, API)
			}
			return err
		}
		return cfg, nil
	}
	return base
}

// clientConfig returns the configuration for dialling. Whatever the protocol, the other side
// must be a member.
func (p *Port) clientConfig(proto string) (*tls.Config, error) {
	creds := p.cfg.Credentials()
	if len(creds.Cert.Certificate) == 0 {
		return nil, errors.New("this member has no certificate yet")
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{proto},
		// The list of CAs that the server sends is ignored, because it may change.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &creds.Cert, nil },
		InsecureSkipVerify:   true, // VerifyConnection checks everything except host names, which are not used
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := verifyPeer(cs, creds, p.cfg.Now(), x509.ExtKeyUsageServerAuth, roles[Raft])
			return err
		},
	}, nil
}

// withCA returns the certificate followed by its CA, for hosts that join.
func withCA(creds Credentials) tls.Certificate {
	cert := creds.Cert
	cert.Certificate = [][]byte{cert.Certificate[0], creds.CADER}
	return cert
}

// verifyPeer checks that a peer's certificate is signed by a CA of this boundary, has not
// expired, has the given usage, and has one of the roles.
func verifyPeer(cs tls.ConnectionState, creds Credentials, now time.Time, usage x509.ExtKeyUsage, roles []pki.Role) (pki.Identity, error) {
	if creds.CA == nil {
		return pki.Identity{}, errors.New("no local CA certificate")
	}

	own, err := x509.ParseCertificate(creds.Cert.Certificate[0])
	if err != nil {
		return pki.Identity{}, fmt.Errorf("local certificate: %w", err)
	}
	self, err := pki.IdentityOf(own)
	if err != nil {
		return pki.Identity{}, fmt.Errorf("local certificate: %w", err)
	}

	id, err := verifyChain(cs.PeerCertificates, creds.CA, now, usage)
	switch {
	case err != nil:
		return id, err
	case id.Boundary != self.Boundary:
		return id, fmt.Errorf("%w: %s", ErrBoundary, id)
	case !slices.Contains(roles, id.Role):
		return id, fmt.Errorf("%w: %s", ErrRole, id)
	}
	return id, nil
}

// verifyChain checks that one of the roots has signed the peer's certificate, and returns its
// identity. It accepts a certificate that is not valid yet: the CA signs only for the present,
// so one of the clocks must be wrong, and that should not disconnect a member.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage) (pki.Identity, error) {
	if len(chain) == 0 {
		return pki.Identity{}, errors.New("the peer did not present a certificate")
	}
	leaf := chain[0]
	if now.Before(leaf.NotBefore) {
		now = leaf.NotBefore // the CA is valid at this time
	}
	opts := x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}}
	if _, err := leaf.Verify(opts); errors.As(err, new(x509.UnknownAuthorityError)) {
		return pki.Identity{}, fmt.Errorf("%w (%s: %w)", ErrCA, leaf.Subject.CommonName, err)
	} else if err != nil {
		return pki.Identity{}, err
	}
	return pki.IdentityOf(leaf)
}

// pinConfig is for a host that joins. It trusts members whose CA has the given pin, the hash of
// its key. TLS calls VerifyConnection before the client sends anything except its hello.
func pinConfig(pin string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{Join},
		InsecureSkipVerify: true, // VerifyConnection checks the pin
		VerifyConnection: func(cs tls.ConnectionState) error {
			i := slices.IndexFunc(cs.PeerCertificates, func(c *x509.Certificate) bool {
				return c.IsCA && pki.PinMatches(c, pin)
			})
			if i < 0 {
				return ErrPin
			}

			roots := x509.NewCertPool()
			roots.AddCert(cs.PeerCertificates[i])
			id, err := verifyChain(cs.PeerCertificates, roots, time.Now(), x509.ExtKeyUsageServerAuth)
			if err == nil && id.Role != pki.RoleMember {
				err = fmt.Errorf("%w: %s", ErrRole, id)
			}
			return err
		},
	}
}
