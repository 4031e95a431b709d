package boundary

import (
	"context"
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

// Authority issues certificates from the cluster's certificate authority (CA).
// It admits members and API clients that present a join token, renews client
// certificates, and keeps this member's own certificate valid.
type Authority struct {
	Identity     *datadir.Identity
	State        *fsm.FSM
	Proposer     *proposal.Proposer
	CatchUp      func(context.Context) error // waits until State includes everything committed so far
	RecheckConns func()                      // revalidates open connections after the trusted CAs change
	Spawn        func(func())                // starts a goroutine that the member waits for at shutdown
	Logger       hclog.Logger

	secretMu sync.Mutex // guards the CA secret in Identity
}

// NewCA generates a new CA and returns the command that starts a rotation to
// it. The CA's key is encrypted with a new secret, which in turn is encrypted
// to each current member's public key (m.Key). The command identifies the new
// CA and the one it replaces by their pins.
func (auth *Authority) NewCA() (c command.CAChange, err error) {
	settings := auth.State.Settings()
	b := settings.Boundary
	if b.CA == nil {
		return c, errors.New("the cluster state has no CA yet")
	}

	ca, encryptedKey, secret, err := newCA(b.Boundary, auth.certTime())
	if err != nil {
		return c, err
	}

	// Retired members have left the cluster, so they don't get the secret.
	secrets := map[string][]byte{}
	for _, m := range settings.Members {
		if m.IsRetired() {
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
		CAKey:       encryptedKey,
		Secrets:     secrets,
	}, nil
}

// openCA returns b's signing CA and the secret that decrypts its key. The
// secret on disk stops working once a rotation switches to the new CA. When
// that happens, openCA loads the new secret from the state and saves it to
// disk.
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

// openNewSecret returns the secret from the most recent rotation. The state
// holds a copy for each member, encrypted to that member's public key. One that
// joins during a rotation gets its copy when it's admitted (shareNewSecret).
func (auth *Authority) openNewSecret() ([]byte, error) {
	v := auth.State.View()
	defer v.Close()
	self, _ := v.Member(auth.Identity.ID)
	return pki.OpenSecret(self.NewSecret, auth.Identity.Credentials().Cert.PrivateKey)
}

// CAExpiry returns the pin and expiry time of a DER-encoded CA certificate, or
// zero values if der can't be parsed. It's a method so that package admin can
// call it through an interface.
func (auth *Authority) CAExpiry(der []byte) (pin string, expiry mail.Time) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return "", 0
	}
	return pki.Pin(der), mail.At(cert.NotAfter)
}

// boundaryWithIndex returns the cluster-wide state, which includes the CAs, and the
// log index as of which it was read.
func (auth *Authority) boundaryWithIndex() (tables.Boundary, uint64) {
	v := auth.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	return b, v.Applied().Index
}

// statePredatesCAFiles reports whether this member's copy of the replicated
// state is older than the CA certificates on its disk. This can happen while
// the member is receiving or replaying the state, which may then contain CAs
// that were replaced long ago.
func (auth *Authority) statePredatesCAFiles() bool {
	at, _ := auth.State.Applied()
	return at < auth.Identity.CAIndex
}

// certTime returns the current time for issuing certificates and checking their
// age. It's the later of the wall clock and the state machine's time, so that a
// member with a slow clock doesn't issue certificates that the others consider
// expired.
func (auth *Authority) certTime() time.Time {
	_, applied := auth.State.Applied()
	if wall := cluster.WallTime(); wall.After(applied.Std()) {
		return wall
	}
	return applied.Std()
}

// issue is like issueCertificate, but signs with b's signing CA and sets
// who.Boundary to the cluster's ID.
func (auth *Authority) issue(b *tables.Boundary, csr []byte, who pki.Identity, now time.Time) ([]byte, pki.Identity, error) {
	ca, _, err := auth.openCA(b)
	if err != nil {
		return nil, who, err
	}
	who.Boundary = b.Boundary
	return issueCertificate(ca, csr, who, now)
}

// issueCertificate signs csr with ca. It returns the certificate and the
// identity it contains, including the serial number and key to record in the
// state.
func issueCertificate(ca *pki.CA, csr []byte, who pki.Identity, now time.Time) (cert []byte, issued pki.Identity, err error) {
	lifetime := pki.CertLifetime
	if who.Role == pki.RoleClient {
		lifetime = pki.ClientLifetime
	}
	cert, err = ca.Issue(csr, who, now, lifetime)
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

func memberIdentity(id *datadir.Identity) pki.Identity {
	return pki.Identity{Boundary: id.Boundary, Role: pki.RoleMember, Member: id.ID, Name: id.Name}
}

// trustedCAs returns the signing CA's certificate, followed by the other CA's
// if a rotation is in progress.
func trustedCAs(b *tables.Boundary) [][]byte {
	if b.Rotation == nil {
		return [][]byte{b.CA}
	}
	return [][]byte{b.CA, b.Rotation.CA}
}
