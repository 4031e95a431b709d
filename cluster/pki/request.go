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

// A host obtains a certificate by sending the CA a certificate signing request
// (CSR), so its private key never leaves the host. This file creates and
// verifies CSRs. It also computes the CA's pin, which a new host gets in its
// join token and uses to recognize the CA.

// maxRequestSize is the maximum size of a CSR in bytes. Ours are about 250.
const maxRequestSize = 4 << 10

// NewRequest generates a private key and a CSR for it. The key is PEM-encoded
// PKCS #8 and should never leave the host. The CSR is DER-encoded.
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

// RequestFor returns a DER-encoded CSR for an existing key, as needed for renewal.
func RequestFor(key crypto.Signer) (csrDER []byte, err error) {
	csrDER, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request: %w", err)
	}
	return csrDER, nil
}

// EncodeCert converts a certificate from DER to PEM.
func EncodeCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// SameKey reports whether csrDER is a valid CSR for the same public key as cert.
func SameKey(csrDER []byte, cert *x509.Certificate) bool {
	key, err := requestKey(csrDER)
	return err == nil && key.Equal(cert.PublicKey)
}

// requestKey returns a CSR's public key, after verifying the signature that
// proves possession of the private key. Errors wrap ErrRequest.
func requestKey(csrDER []byte) (*ecdsa.PublicKey, error) {
	if len(csrDER) > maxRequestSize {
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

// Pin returns a CA's fingerprint, or "" if caDER isn't a valid certificate.
//
// As in HPKP (RFC 7469 §2.4), the pin is the SHA-256 hash of the
// SubjectPublicKeyInfo, so it doesn't change if the certificate is renewed with
// the same key. We encode it in base32.
func Pin(caDER []byte) string {
	cert, err := x509.ParseCertificate(caDER)
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return textEncoding.EncodeToString(sum[:])
}

// PinMatches reports whether cert has the given [Pin]. An empty pin never matches.
func PinMatches(cert *x509.Certificate, pin string) bool {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return subtle.ConstantTimeCompare([]byte(textEncoding.EncodeToString(sum[:])), []byte(pin)) == 1
}

// ParseKey parses a PEM-encoded private key created by [NewRequest]. Errors
// wrap [ErrRequest].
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
