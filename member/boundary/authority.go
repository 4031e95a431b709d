package boundary

import (
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"mailraft/cluster"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"
	"mailraft/member/proposal"

	"github.com/hashicorp/go-hclog"
)

// Authority signs certificates with the boundary's CA. It admits members and
// API clients that have a token, and renews their certificates. It also keeps the
// certificate of this member valid while the CA is being replaced.
//
// The key of the CA is in the replicated state, encrypted with a secret that all members
// have. So every member can sign certificates, also its own.
//
// The CA is the certificate authority of the boundary. To replace the CA is called a rotation. During a rotation, two
// CAs are trusted: Boundary.CA, which signs, and Boundary.Rotation.CA.
type Authority struct {
	Identity *datadir.Identity
	State    *fsm.FSM
	Proposer *proposal.Proposer
	Recheck  func()       // checks all connections again, because the trusted CAs have changed
	Spawn    func(func()) // runs a function in a goroutine; the member waits for it when it stops
	Logger   hclog.Logger

	secretMu sync.Mutex // held while the secret of Identity is read or replaced
}

// NewCA creates a new CA for the boundary. Its key is encrypted with a new secret, and
// that secret is encrypted for each present member.
func (auth *Authority) NewCA() (c command.CAChange, err error) {
	settings := auth.State.Settings()
	b := settings.Boundary
	if b.CA == nil {
		return c, errors.New("the cluster state has no CA yet")
	}

	ca, sealed, secret, err := newCA(b.Boundary, auth.certTime())
	if err != nil {
		return c, err
	}

	secrets := map[string][]byte{}
	for _, m := range settings.Members {
		if m.Retired != 0 {
			continue
		}
		if secrets[m.Key], err = pki.SealSecret(secret, m.Key); err != nil {
			return c, err
		}
	}

	return command.CAChange{
		Op:          ops.Rotate,
		Pin:         pki.Pin(ca.Cert()),
		PreviousPin: pki.Pin(b.CA),
		CA:          ca.Cert(),
		CAKey:       sealed,
		Secrets:     secrets,
	}, nil
}

// openCA returns the CA that signs in the boundary b, and the secret that opens its key. When a new CA has begun to sign,
// the old secret no longer opens the key. openCA then takes the new secret from the state, and stores it on disk.
func (auth *Authority) openCA(b *tables.Boundary) (ca *pki.CA, secret []byte, err error) {
	auth.secretMu.Lock()
	defer auth.secretMu.Unlock()
	secret = auth.Identity.Secret()
	if ca, err = pki.OpenCA(b.CA, b.CAKey, secret); err == nil {
		return ca, secret, nil
	}
	if secret, err = auth.openNewSecret(); err != nil {
		return nil, nil, err
	}
	if ca, err = pki.OpenCA(b.CA, b.CAKey, secret); err != nil {
		return nil, nil, err
	}
	return ca, secret, auth.Identity.SetSecret(secret)
}

// openNewSecret decrypts the secret that the last rotation has stored for this member.
func (auth *Authority) openNewSecret() ([]byte, error) {
	v := auth.State.View()
	defer v.Close()
	self, _ := v.Member(auth.Identity.ID)
	return pki.OpenSecret(self.NewSecret, auth.Identity.Credentials().Cert.PrivateKey)
}

// CAEnd returns the pin of a CA certificate, which is a hash that identifies the CA, and when the certificate expires.
func (auth *Authority) CAEnd(der []byte) (pin string, end mail.Time) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return "", 0
	}
	return pki.Pin(der), mail.At(cert.NotAfter)
}

// boundaryAt returns the boundary's row, and the log index at which it is valid.
func (auth *Authority) boundaryAt() (tables.Boundary, uint64) {
	v := auth.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	return b, v.Applied().Index
}

// isStateOutdated reports whether the state is older than the CA certificates on
// disk. While a member receives or replays the state, that state may contain CAs that
// were replaced long ago.
func (auth *Authority) isStateOutdated() bool {
	at, _ := auth.State.Applied()
	return at < auth.Identity.CAIndex
}

// certTime returns the time for issuing certificates and for judging their age. It is
// the later of the wall clock and state machine time. If this machine's clock is
// slow, a new certificate must not have expired already for the other members.
func (auth *Authority) certTime() time.Time {
	_, applied := auth.State.Applied()
	if wall := cluster.WallTime(); wall.After(applied.Std()) {
		return wall
	}
	return applied.Std()
}

// issue signs a certificate request with the current CA of the boundary b. It sets who.Boundary.
func (auth *Authority) issue(b *tables.Boundary, csr []byte, who pki.Identity, now time.Time) ([]byte, pki.Identity, error) {
	ca, _, err := auth.openCA(b)
	if err != nil {
		return nil, who, err
	}
	who.Boundary = b.Boundary
	return issueCertificate(ca, csr, who, now)
}

// issueCertificate signs a certificate request. issued is the identity in the new certificate, with the serial number
// and the key that the state records.
func issueCertificate(ca *pki.CA, csr []byte, who pki.Identity, now time.Time) (cert []byte, issued pki.Identity, err error) {
	life := pki.CertLife
	if who.Role == pki.RoleClient {
		life = pki.ClientLife
	}
	cert, err = ca.Issue(csr, who, now, life)
	if err != nil {
		return nil, who, err
	}
	parsed, err := x509.ParseCertificate(cert)
	if err != nil {
		return nil, who, fmt.Errorf("read certificate: %w", err)
	}
	issued, err = pki.IdentityOf(parsed)
	return cert, issued, err
}

// memberIdentity returns what the certificate of a member says about the member.
func memberIdentity(id *datadir.Identity) pki.Identity {
	return pki.Identity{Boundary: id.Boundary, Role: pki.RoleMember, Member: id.ID, Name: id.Name}
}

// trustedCAs returns the CA that signs, and during a rotation also the other one.
func trustedCAs(b *tables.Boundary) [][]byte {
	if b.Rotation == nil {
		return [][]byte{b.CA}
	}
	return [][]byte{b.CA, b.Rotation.CA}
}
