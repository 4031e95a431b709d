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

// Lifetimes of certificates.
const (
	CALife   = 10 * 365 * 24 * time.Hour
	CertLife = 90 * 24 * time.Hour // for members
	// ClientLife is for clients of the API. They renew their certificate when they use it.
	// A client that was unused for longer must enroll again.
	ClientLife = 365 * 24 * time.Hour

	warnBefore = 14 * 24 * time.Hour
	// Certificates are valid from a time in the past, because the clock of another member
	// may be slow.
	backdate = time.Hour

	secretMin = 16 // bytes
)

// Errors of the CA.
var (
	ErrSeal    = errors.New("cannot decrypt the CA key: wrong cluster secret or corrupt key")
	ErrRequest = errors.New("invalid certificate request or key")
)

// CA is the certificate authority of one boundary. The boundary has its own CA, so that it can admit hosts and renew their
// certificates without outside help. Any member must be able to sign, so the key is in the replicated state, encrypted by Seal.
type CA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	id   string // of the boundary
}

// NewCA creates the CA of a boundary. It is valid for CALife.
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
		URIs:                  []*url.URL{{Scheme: scheme, Host: boundary, Path: "/ca"}},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(CALife),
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
	return &CA{cert: cert, key: key, id: cert.URIs[0].Host}, nil
}

// Cert returns the CA certificate in DER.
func (c *CA) Cert() []byte { return c.cert.Raw }

// Boundary returns the boundary of the CA.
func (c *CA) Boundary() string { return c.id }

// Issue returns a certificate in DER for the key of a request. It ignores everything else
// in the request. The certificate never outlives the CA.
func (c *CA) Issue(csrDER []byte, id Identity, now time.Time, life time.Duration) ([]byte, error) {
	pub, err := requestKey(csrDER)
	if err != nil {
		return nil, err
	}
	if err := id.check(); err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	if id.Boundary != c.id {
		return nil, fmt.Errorf("issue certificate: %w: cluster %q, but the CA belongs to %q", ErrIdentity, id.Boundary, c.id)
	}
	// Such a certificate would never be valid, not even after a wrong clock is corrected.
	if !now.Before(c.cert.NotAfter) {
		return nil, fmt.Errorf("issue certificate: the CA expired on %s; check the clock", c.cert.NotAfter.Format(time.DateOnly))
	}

	// Keep the validity of the certificate within that of the CA.
	start, end := now.Add(-backdate), now.Add(life)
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

// keyUsage allows only members to be TLS servers. So a stolen certificate of a client
// cannot be used to act as a member, even if a caller does not check the role.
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

// RenewAt returns when a certificate should be renewed: after two thirds of its lifetime.
func RenewAt(cert *x509.Certificate) time.Time {
	return cert.NotBefore.Add(cert.NotAfter.Sub(cert.NotBefore) / 3 * 2)
}

// WarnAt returns when to warn an operator that a certificate expires. At that time, renewal
// has failed for weeks.
func WarnAt(cert *x509.Certificate) time.Time { return cert.NotAfter.Add(-warnBefore) }

// sealVersion is the first byte of an encrypted key. The format is AES-256-GCM with a
// random nonce of 12 bytes at the beginning, and the CA certificate as additional data. The
// replicated state contains such keys, so another format needs another number.
const sealVersion = 1

// Seal encrypts the key of the CA. secret must be at least 16 random bytes, not a
// passphrase.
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

// OpenCA decrypts the key of a CA. certDER must be the certificate that the key was
// encrypted with.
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

func newCipher(secret []byte) (cipher.AEAD, error) {
	if len(secret) < secretMin {
		return nil, fmt.Errorf("CA key: cluster secret is %d bytes, must be at least %d", len(secret), secretMin)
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
