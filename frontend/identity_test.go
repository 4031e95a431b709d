package frontend

import (
	"crypto/rand"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/internal/files"
)

const boundaryID = "ae584cd0b6b1eb33"

// testCAs are the two CAs of a boundary that is replacing its CA.
type testCAs struct {
	t        *testing.T
	old, new *pki.CA
}

func newTestCAs(t *testing.T) *testCAs {
	t.Helper()
	create := func(at time.Time) *pki.CA {
		ca, err := pki.NewCA(boundaryID, at, rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		return ca
	}
	return &testCAs{t, create(time.Now().Add(-pki.CertLife)), create(time.Now())}
}

func (c *testCAs) issue(signer *pki.CA, csr []byte, at time.Time) []byte {
	c.t.Helper()
	cert, err := signer.Issue(csr, pki.Identity{Boundary: boundaryID, Role: pki.RoleFrontend, Name: "fe1"}, at, pki.CertLife)
	if err != nil {
		c.t.Fatal(err)
	}
	return cert
}

// writeIdentity writes an identity to dir, with a certificate of the old CA of the given
// age.
func (c *testCAs) writeIdentity(dir string, age time.Duration) {
	c.t.Helper()
	key, csr, err := pki.NewRequest(rand.Reader)
	if err != nil {
		c.t.Fatal(err)
	}
	for name, text := range map[string][]byte{
		enroll.FileKey:  key,
		enroll.FileCA:   pki.EncodeCert(c.old.Cert()),
		enroll.FileCert: pki.EncodeCert(c.issue(c.old, csr, time.Now().Add(-age))),
	} {
		if err := files.WriteFile(filepath.Join(dir, name), text); err != nil {
			c.t.Fatal(err)
		}
	}
	if err := (&identity{Boundary: boundaryID, Name: "fe1", dir: dir}).write(); err != nil {
		c.t.Fatal(err)
	}
}

func (c *testCAs) readIdentity(dir string) *identity {
	c.t.Helper()
	id, err := readIdentity(dir)
	if err != nil {
		c.t.Fatal(err)
	}
	return id
}

func TestExpiredCertificateNamesTheRemedy(t *testing.T) {
	cas, dir := newTestCAs(t), t.TempDir()
	cas.writeIdentity(dir, pki.CertLife+time.Hour)
	b := &boundary{identity: cas.readIdentity(dir)}
	if err := b.updateCertificate(t.Context()); err == nil || !strings.Contains(err.Error(), "boundary frontend remove fe1") {
		t.Errorf("got %v, want the commands that help", err)
	}
}

func TestUpdateCertificate(t *testing.T) {
	tb, cas, dir := newTestbed(t, 1), newTestCAs(t), t.TempDir()
	b, m := tb.frontend.boundary, tb.members["b1m1"]
	cas.writeIdentity(dir, pki.CertLife*3/4)
	b.identity = cas.readIdentity(dir)
	old, both := [][]byte{cas.old.Cert()}, [][]byte{cas.new.Cert(), cas.old.Cert()}
	for _, step := range []struct {
		name        string
		cas         [][]byte
		signer      *pki.CA
		waitsForCAs bool
		wantRenewal bool
	}{
		{"two thirds of the lifetime are over", old, cas.old, false, true},
		{"the certificate is new", old, cas.old, false, false},
		{"another CA signs", both, cas.new, false, true},
		{"the new CA has signed the certificate", both, cas.new, false, false},
		{"the boundary waits for a confirmation", both, cas.new, true, false},
	} {
		m.set(func() {
			m.cas, m.waitsForCAs = step.cas, step.waitsForCAs
			m.renew = func(csr []byte) enroll.Renewal {
				return enroll.Renewal{Cert: cas.issue(step.signer, csr, time.Now()), CAs: step.cas}
			}
		})
		tb.waitUntil("the front end knows the CAs", func() bool {
			p := tb.firstMember()
			p.mu.Lock()
			defer p.mu.Unlock()
			return len(p.state.CAs) == len(step.cas) && p.state.Behind == step.waitsForCAs
		})

		before, dials := b.identity.current().Cert.Leaf, tb.countLinkDials()
		if err := b.updateCertificate(t.Context()); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		after := b.identity.current()
		if renewed := !after.Cert.Leaf.Equal(before); renewed != step.wantRenewal {
			t.Errorf("%s: renewed %t, want %t", step.name, renewed, step.wantRenewal)
		}
		if !after.Cert.Leaf.Equal(cas.readIdentity(dir).current().Cert.Leaf) {
			t.Errorf("%s: the directory contains another certificate", step.name)
		}
		if pki.Pin(after.CADER) != pki.Pin(step.signer.Cert()) {
			t.Errorf("%s: the wrong CA has signed the certificate", step.name)
		}
		// Requests about certificates need a new connection, which uses the current one.
		if dialed := tb.countLinkDials() > dials; dialed != (step.wantRenewal || step.waitsForCAs) {
			t.Errorf("%s: new connection %t", step.name, dialed)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.trust.SigningCA != pki.Pin(cas.new.Cert()) {
		t.Errorf("the front end has reported the signer %q", m.trust.SigningCA)
	}
	if n := len(m.trust.TrustedCAs); n != 2 {
		t.Errorf("the front end has reported %d trusted CAs, want 2", n)
	}
}
