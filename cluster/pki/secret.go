package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hpke"
	"crypto/rand"
	"crypto/x509"
	"fmt"
)

// Each certificate authority (CA) has a secret of its own, which opens its key in the replicated state. The secret of a
// new CA must reach all members, also those that are down, but not a thief who knows the old secret. So it travels in
// the Raft log, encrypted for the key of each member with HPKE (RFC 9180).

// secretLabel separates this use of a member's key from all others.
const secretLabel = "mailraft-boundary-secret-1"

// NewSecret returns a random secret for Seal.
func NewSecret() []byte {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // never fails: crypto/rand ends the process instead
	return secret
}

// SealSecret encrypts a secret for the owner of a key, which is given as in Identity.Key.
func SealSecret(secret []byte, key string) ([]byte, error) {
	der, _ := text.DecodeString(key) // the parser rejects an incomplete result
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

// OpenSecret decrypts the result of SealSecret. It returns ErrSeal if the secret was not encrypted for this key.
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
