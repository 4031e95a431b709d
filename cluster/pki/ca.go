package pki

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"time"
)

// Certificate lifetimes.
const (
	CALifetime   = 10 * 365 * 24 * time.Hour
	CertLifetime = 90 * 24 * time.Hour // for member certificates
	// ClientLifetime applies to API clients. Clients only renew their
	// certificates when they're used, so one that stays idle for longer must
	// enroll again.
	ClientLifetime = 365 * 24 * time.Hour

	// warnBefore is how long before a certificate expires that we start warning
	// the administrator.
	warnBefore = 14 * 24 * time.Hour
	// backdate is subtracted from NotBefore in case another member's clock is slow.
	backdate = time.Hour

	minSecretSize = 16 // minimum length of the secret that encrypts the CA's key, in bytes
)

// Errors returned by this package. ErrSeal means that an encrypted ("sealed")
// CA key or secret can't be decrypted. ErrRequest means that a certificate
// signing request (CSR) or key is invalid.
var (
	ErrSeal    = errors.New("cannot decrypt the CA key: wrong cluster secret or corrupt key")
	ErrRequest = errors.New("invalid certificate request or key")
)

// CA is a cluster's private certificate authority. It lets the cluster admit
// hosts and renew their certificates without an external PKI.
//
// Any member must be able to sign certificates, so the CA's key is stored in
// the replicated state, encrypted with [CA.Seal].
type CA struct {
	cert     *x509.Certificate
	key      *ecdsa.PrivateKey
	boundary string // cluster ID
}

// NewCA generates a self-signed CA for the cluster whose ID is boundary. It is
// valid for [CALifetime] from now.
func NewCA(boundary string, now time.Time) (*CA, error) {
	if !isValidBoundary(boundary) {
		return nil, fmt.Errorf("create CA: %w: cluster %q", ErrIdentity, boundary)
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate CA key: %w", err)
	}

	tmpl := &x509.Certificate{
		SerialNumber:          newSerial(),
		Subject:               pkix.Name{CommonName: "mailraft boundary " + boundary},
		URIs:                  []*url.URL{{Scheme: uriScheme, Host: boundary, Path: "/ca"}},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(CALifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true, // no intermediate CAs
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create CA certificate: %w", err)
	}
	return newCA(der, key)
}

// newCA assembles a CA from its DER-encoded certificate and the matching key.
// The cluster ID comes from the certificate's URI, mailraft://CLUSTER-ID/ca.
func newCA(der []byte, key *ecdsa.PrivateKey) (*CA, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("read CA certificate: %w", err)
	}
	if !cert.IsCA || len(cert.URIs) != 1 || !isValidBoundary(cert.URIs[0].Host) {
		return nil, fmt.Errorf("read CA certificate: %w", ErrIdentity)
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, errors.New("read CA: key does not match certificate")
	}
	return &CA{cert: cert, key: key, boundary: cert.URIs[0].Host}, nil
}

// Cert returns the DER-encoded CA certificate.
func (c *CA) Cert() []byte { return c.cert.Raw }

// Boundary returns the ID of the cluster that the CA belongs to.
func (c *CA) Boundary() string { return c.boundary }

// Issue returns a DER-encoded certificate for id that is valid for lifetime
// from now, or until the CA expires if that is sooner. Only the public key is
// taken from csrDER, the certificate signing request, so the requester can't
// choose its own identity.
//
// The error wraps [ErrRequest] if the request is invalid, or [ErrIdentity] if
// id is invalid or belongs to another cluster.
func (c *CA) Issue(csrDER []byte, id Identity, now time.Time, lifetime time.Duration) ([]byte, error) {
	pub, err := requestKey(csrDER)
	if err != nil {
		return nil, err
	}
	if err := id.validate(); err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	if id.Boundary != c.boundary {
		return nil, fmt.Errorf("issue certificate: %w: cluster %q, but the CA belongs to %q", ErrIdentity, id.Boundary, c.boundary)
	}
	// If the CA has expired, our clock is probably wrong. A certificate issued
	// now would never be valid, even after the clock is fixed.
	if !now.Before(c.cert.NotAfter) {
		return nil, fmt.Errorf("issue certificate: the CA expired on %s; check the clock", c.cert.NotAfter.Format(time.DateOnly))
	}

	// Clamp the validity period to the CA's.
	start, end := now.Add(-backdate), now.Add(lifetime)
	if start.Before(c.cert.NotBefore) {
		start = c.cert.NotBefore
	}
	if end.After(c.cert.NotAfter) {
		end = c.cert.NotAfter
	}

	tmpl := &x509.Certificate{
		SerialNumber: newSerial(),
		Subject:      pkix.Name{CommonName: id.Name},
		URIs:         []*url.URL{id.uri()},
		NotBefore:    start,
		NotAfter:     end,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  keyUsage(id.Role),
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, c.cert, pub, c.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	return der, nil
}

// keyUsage returns the extended key usages for role. Only members may act as
// TLS servers, so a stolen client certificate can't be used to impersonate one,
// even if the verifier forgets to check the role.
func keyUsage(role Role) []x509.ExtKeyUsage {
	if role == RoleMember {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
}

func newSerial() *big.Int {
	var b [16]byte
	_, _ = rand.Read(b[:])  // never fails
	b[0] = b[0]&0x7f | 0x40 // positive, and always 16 bytes (RFC 5280 §4.1.2.2)
	return new(big.Int).SetBytes(b[:])
}

// RenewAt returns the time at which cert should be renewed, two thirds of the
// way through its lifetime.
func RenewAt(cert *x509.Certificate) time.Time {
	return cert.NotBefore.Add(cert.NotAfter.Sub(cert.NotBefore) / 3 * 2)
}

// WarnAt returns the time at which to warn the administrator that cert is about
// to expire. By then, automatic renewal has been failing for weeks.
func WarnAt(cert *x509.Certificate) time.Time { return cert.NotAfter.Add(-warnBefore) }

// sealVersion is the first byte of an encrypted CA key. It's followed by a
// random 12-byte nonce and the AES-256-GCM ciphertext, with the CA certificate
// as additional data. Encrypted keys are persisted in the replicated state, so
// any format change needs a new version.
const sealVersion = 1

// Seal returns the CA's private key, encrypted with secret. Use [OpenCA] to
// decrypt it. The secret must consist of at least 16 random bytes; a passphrase
// isn't strong enough.
func (c *CA) Seal(secret []byte) ([]byte, error) {
	aead, err := newCipher(secret)
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(c.key)
	if err != nil {
		return nil, fmt.Errorf("seal CA key: %w", err)
	}
	return aead.Seal([]byte{sealVersion}, nil, key, c.cert.Raw), nil
}

// OpenCA loads a CA from its certificate and a key encrypted by [CA.Seal]. It
// returns [ErrSeal] if the secret is wrong, sealed is corrupt, or certDER isn't
// the certificate that the key was sealed with.
func OpenCA(certDER, sealed, secret []byte) (*CA, error) {
	aead, err := newCipher(secret)
	if err != nil {
		return nil, err
	}
	if len(sealed) == 0 || sealed[0] != sealVersion {
		return nil, ErrSeal
	}

	der, err := aead.Open(nil, nil, sealed[1:], certDER)
	if err != nil {
		return nil, ErrSeal
	}

	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, fmt.Errorf("open CA key: %w", err)
	}
	ec, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, ErrSeal
	}
	return newCA(certDER, ec)
}

// newCipher derives an AES-256-GCM cipher from secret. The cipher generates its
// own nonce and prepends it to the ciphertext, so callers pass a nil nonce.
func newCipher(secret []byte) (cipher.AEAD, error) {
	if len(secret) < minSecretSize {
		return nil, fmt.Errorf("CA key: cluster secret is %d bytes, must be at least %d", len(secret), minSecretSize)
	}
	key, err := hkdf.Key(sha256.New, secret, nil, "mailraft CA key 1", 32)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	return cipher.NewGCMWithRandomNonce(block)
}
