package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/pem"
	"fmt"
)

// A host gets its certificate without giving away its private key: it sends the certificate
// authority (CA) a certificate request, which has the public key and is signed with the private
// one. This file makes and checks such requests, and computes the pin by which a host knows the CA.

// requestMax limits the size of a certificate request in bytes. Ours have about 250.
const requestMax = 4 << 10

// NewRequest creates a key in PEM (PKCS #8) and a certificate request in DER. The key
// should never leave the host.
func NewRequest() (keyPEM, csrDER []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generate key: %w", err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("generate key: %w", err)
	}
	if csrDER, err = RequestFor(key); err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), csrDER, nil
}

// RequestFor returns a certificate request in DER for an existing key, to renew its
// certificate.
func RequestFor(key crypto.Signer) (csrDER []byte, err error) {
	csrDER, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request: %w", err)
	}
	return csrDER, nil
}

// EncodeCert returns a certificate in PEM.
func EncodeCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// SameKey reports whether a request is for the key of a certificate.
func SameKey(csrDER []byte, cert *x509.Certificate) bool {
	key, err := requestKey(csrDER)
	return err == nil && key.Equal(cert.PublicKey)
}

// requestKey returns the key of a request, after checking that its sender has the private
// key.
func requestKey(csrDER []byte) (*ecdsa.PublicKey, error) {
	if len(csrDER) > requestMax {
		return nil, fmt.Errorf("%w: %d bytes", ErrRequest, len(csrDER))
	}
	req, err := x509.ParseCertificateRequest(csrDER)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	if err := req.CheckSignature(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	pub, ok := req.PublicKey.(*ecdsa.PublicKey)
	if !ok || pub.Curve != elliptic.P256() {
		return nil, fmt.Errorf("%w: the key is not ECDSA P-256", ErrRequest)
	}
	return pub, nil
}

// Pin identifies a CA: it is the SHA-256 of its public key info, as in HPKP (RFC 7469
// §2.4). It does not change when the certificate is renewed with the same key. If caDER is
// not a certificate, it is empty.
func Pin(caDER []byte) string {
	cert, err := x509.ParseCertificate(caDER)
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return text.EncodeToString(sum[:])
}

// PinMatches reports whether a certificate has the given pin. An empty pin matches none.
func PinMatches(cert *x509.Certificate, pin string) bool {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return subtle.ConstantTimeCompare([]byte(text.EncodeToString(sum[:])), []byte(pin)) == 1
}

// ParseKey parses a key from NewRequest.
func ParseKey(keyPEM []byte) (crypto.Signer, error) {
	block, _ := pem.Decode(keyPEM)
	if block == nil {
		return nil, fmt.Errorf("%w: no key found", ErrRequest)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("%w: key does not support signing", ErrRequest)
	}
	return signer, nil
}
