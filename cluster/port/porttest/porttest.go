// Package porttest gives tests real TLS connections between members without starting a cluster
// (a "boundary"). It creates a CA in memory, and credentials and open ports for members. It also
// detects goroutines that do not end. Everything listens on 127.0.0.1:0.
package porttest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/internal/mail"
)

// Boundary is a CA for tests.
type Boundary struct {
	CA   *pki.CA
	t    testing.TB
	Pool *x509.CertPool
}

// New creates a boundary.
func New(t testing.TB, name string) *Boundary {
	t.Helper()
	ca, err := pki.NewCA(name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(ca.Cert())
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &Boundary{CA: ca, t: t, Pool: pool}
}

// Member returns the identity of member n.
func (b *Boundary) Member(n int) pki.Identity {
	return pki.Identity{Boundary: b.CA.Boundary(), Role: pki.RoleMember, Member: mail.MemberID(n), Name: fmt.Sprintf("m%d", n)}
}

// Issue returns credentials for an identity. They are valid for life from now on. If life
// is negative, they have expired.
func (b *Boundary) Issue(id pki.Identity, life time.Duration) port.Credentials {
	b.t.Helper()
	keyPEM, csr, err := pki.NewRequest()
	if err != nil {
		b.t.Fatal(err)
	}

	start := time.Now()
	if life < 0 {
		life = -life
		start = start.Add(-3 * life)
	}
	der, err := b.CA.Issue(csr, id, start, life)
	if err != nil {
		b.t.Fatal(err)
	}

	cert, err := tls.X509KeyPair(pki.EncodeCert(der), keyPEM)
	if err != nil {
		b.t.Fatal(err)
	}
	return port.Credentials{Cert: cert, CA: b.Pool, CADER: b.CA.Cert()}
}

// Open opens the port of member n until the test ends. change can modify the configuration.
func (b *Boundary) Open(n int, change ...func(*port.Config)) *port.Port {
	b.t.Helper()
	creds := b.Issue(b.Member(n), pki.CertLife)
	cfg := port.Config{Addr: "127.0.0.1:0", Credentials: func() port.Credentials { return creds }}
	for _, f := range change {
		f(&cfg)
	}
	p, err := port.Listen(cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { p.Close() })
	return p
}
