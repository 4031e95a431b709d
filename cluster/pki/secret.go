package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hpke"
	"crypto/rand"
	"crypto/x509"
	"fmt"
)

// The CA's key is stored in the replicated state, encrypted with a secret that
// is unique to that CA. When the CA is rotated, the new secret has to reach
// every member, including any that are down, but not an attacker who knows the
// old secret. We therefore distribute the new secret through the Raft log,
// encrypted to each member's public key with HPKE (RFC 9180).

// secretLabel is the HPKE info string. It provides domain separation from other
// uses of a member's key.
const secretLabel = "mailraft-boundary-secret-1"

// NewSecret returns a random secret for use with [CA.Seal].
func NewSecret() []byte {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // never fails; crypto/rand crashes the process instead
	return secret
}

// SealSecret encrypts secret to a member's public key, so that only that member
// can decrypt it with [OpenSecret]. key is base32-encoded DER, as in
// Identity.Key. The error wraps [ErrRequest] if key isn't an ECDSA public key.
func SealSecret(secret []byte, key string) ([]byte, error) {
	der, _ := textEncoding.DecodeString(key) // bad input fails the type assertion below
	parsed, _ := x509.ParsePKIXPublicKey(der)
	public, ok := parsed.(*ecdsa.PublicKey)
	if !ok {
		return nil, fmt.Errorf("encrypt the secret: %w", ErrRequest)
	}
	point, err := public.ECDH()
	if err != nil {
		return nil, err
	}
	recipient, err := hpke.NewDHKEMPublicKey(point)
	if err != nil {
		return nil, err
	}
	return hpke.Seal(recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(secretLabel), secret)
}

// OpenSecret decrypts the output of [SealSecret]. It returns [ErrSeal] if
// sealed is corrupt or was encrypted to a different key.
func OpenSecret(sealed []byte, key crypto.PrivateKey) ([]byte, error) {
	private, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, ErrSeal
	}
	scalar, err := private.ECDH()
	if err != nil {
		return nil, err
	}
	recipient, err := hpke.NewDHKEMPrivateKey(scalar)
	if err != nil {
		return nil, err
	}
	secret, err := hpke.Open(recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(secretLabel), sealed)
	if err != nil {
		return nil, ErrSeal
	}
	return secret, nil
}
