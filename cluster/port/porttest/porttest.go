// Package porttest lets tests use real TLS connections between members without
// starting a cluster. [New] creates an in-memory CA, which can issue
// credentials and open cluster ports on 127.0.0.1. [Main] checks for leaked
// goroutines.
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

// Boundary is the CA of a test cluster. Its methods fail the test on error.
type Boundary struct {
	CA   *pki.CA
	t    testing.TB
	Pool *x509.CertPool
}

// New creates a CA for a test cluster with the given name.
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

// Member returns the identity of member n. Members are named m1, m2 and so on.
func (b *Boundary) Member(n int) pki.Identity {
	return pki.Identity{Boundary: b.CA.Boundary(), Role: pki.RoleMember, Member: mail.MemberID(n), Name: fmt.Sprintf("m%d", n)}
}

// Issue returns credentials for id that are valid for lifetime from now. A
// negative lifetime produces credentials that have already expired.
func (b *Boundary) Issue(id pki.Identity, lifetime time.Duration) port.Credentials {
	b.t.Helper()
	keyPEM, csr, err := pki.NewRequest()
	if err != nil {
		b.t.Fatal(err)
	}

	start := time.Now()
	if lifetime < 0 {
		lifetime = -lifetime
		// This puts the expiry two lifetimes in the past. CA.Issue never starts
		// a certificate before the CA's own start, so NotBefore may end up
		// later than NotAfter.
		start = start.Add(-3 * lifetime)
	}
	der, err := b.CA.Issue(csr, id, start, lifetime)
	if err != nil {
		b.t.Fatal(err)
	}

	cert, err := tls.X509KeyPair(pki.EncodeCert(der), keyPEM)
	if err != nil {
		b.t.Fatal(err)
	}
	return port.Credentials{Cert: cert, CA: b.Pool, IssuerDER: b.CA.Cert()}
}

// Open opens a cluster port for member n on a random local port, and closes it
// when the test finishes. Each function in configure can modify the
// configuration first.
func (b *Boundary) Open(n int, configure ...func(*port.Config)) *port.Port {
	b.t.Helper()
	creds := b.Issue(b.Member(n), pki.CertLifetime)
	cfg := port.Config{Addr: "127.0.0.1:0", Credentials: func() port.Credentials { return creds }}
	for _, f := range configure {
		f(&cfg)
	}
	p, err := port.Listen(cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { p.Close() })
	return p
}
