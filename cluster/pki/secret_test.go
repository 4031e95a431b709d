package pki

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"errors"
	"testing"
)

// newMemberKey returns a private key, and its public key in the format of Identity.Key.
func newMemberKey(t *testing.T) (private crypto.Signer, public string) {
	t.Helper()
	keyPEM, _, err := NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	if private, err = ParseKey(keyPEM); err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(private.Public())
	if err != nil {
		t.Fatal(err)
	}
	return private, textEncoding.EncodeToString(der)
}

func TestSecretOpensOnlyWithTheKeyOfItsMember(t *testing.T) {
	own, public := newMemberKey(t)
	stolen, _ := newMemberKey(t)
	secret := NewSecret()
	sealed, err := SealSecret(secret, public)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := OpenSecret(sealed, own); !bytes.Equal(got, secret) {
		t.Errorf("with the member's key: %x, %v", got, err)
	}
	if _, err := OpenSecret(sealed, stolen); !errors.Is(err, ErrSeal) {
		t.Errorf("with another key: %v", err)
	}
	if _, err := OpenSecret(nil, own); !errors.Is(err, ErrSeal) {
		t.Errorf("without a secret: %v", err)
	}
	if _, err := SealSecret(secret, ""); err == nil {
		t.Error("a secret was encrypted without a key")
	}
}
