package pki

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// textEncoding is lowercase Crockford base32. It avoids easily confused
// characters, and a double click selects a whole value.
var textEncoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

const (
	tokenVersion = "mailraft1"
	witnessMark  = "witness"
	secretSize   = 20 // bytes; encodes to 32 characters
	checksumSize = 5  // bytes; encodes to 8 characters
	pinLen       = 52 // characters; decodes to 32 bytes
)

// Errors returned by [ParseToken]. Both mean that the token wasn't copied
// correctly. ParseToken can't tell whether a token is unknown or expired, since
// that depends on the replicated state.
var (
	ErrToken     = errors.New("not a join token")
	ErrTokenTypo = errors.New("join token checksum mismatch; check for typos")
)

// A Token lets a new member or API client join the cluster and obtain a
// certificate. An administrator copies it to the new host in this form:
//
//	mailraft1.PIN.SECRET.CHECKSUM
//
// It provides mutual authentication on first contact. The host verifies the
// cluster using the pin, a hash of the CA's public key, and the cluster
// verifies the host using the secret. The checksum catches typos.
type Token struct {
	pin    string
	secret [secretSize]byte
	// Witness is set if the new member will be a witness. It inserts ".witness"
	// before the checksum. This is only a hint that lets setup on the new host
	// skip the mail-related prompts. The cluster keeps its own record of what the
	// token allows.
	Witness bool
}

// NewToken returns a token for the CA with the given [Pin], reading its secret
// from rand.
func NewToken(pin string, rand io.Reader) (Token, error) {
	if !isValidPin(pin) {
		return Token{}, fmt.Errorf("create token: malformed pin %q", pin)
	}
	t := Token{pin: pin}
	if _, err := io.ReadFull(rand, t.secret[:]); err != nil {
		return Token{}, fmt.Errorf("create token: %w", err)
	}
	return t, nil
}

// ParseToken parses the output of [Token.String], ignoring surrounding
// whitespace. It returns [ErrTokenTypo] if the checksum doesn't match, and
// [ErrToken] for other malformed input.
func ParseToken(s string) (Token, error) {
	s = strings.TrimSpace(s)
	if len(s) > 256 {
		return Token{}, ErrToken
	}

	parts := strings.Split(s, ".")
	isWitness := len(parts) == 5 && parts[3] == witnessMark
	if isWitness {
		parts = slices.Delete(parts, 3, 4)
	}
	if len(parts) != 4 || parts[0] != tokenVersion {
		return Token{}, ErrToken
	}

	pin, secretText, sum := parts[1], parts[2], parts[3]
	if sum != checksum(strings.TrimSuffix(s, "."+sum)) {
		return Token{}, ErrTokenTypo
	}

	secret, err := textEncoding.DecodeString(secretText)
	isValidSecret := err == nil && len(secret) == secretSize && textEncoding.EncodeToString(secret) == secretText
	if !isValidSecret || !isValidPin(pin) {
		return Token{}, ErrToken
	}
	return Token{pin: pin, secret: [secretSize]byte(secret), Witness: isWitness}, nil
}

// isValidPin reports whether pin has the right length and is canonically
// encoded, with its unused trailing bits set to zero.
func isValidPin(pin string) bool {
	b, err := textEncoding.DecodeString(pin)
	return err == nil && len(pin) == pinLen && textEncoding.EncodeToString(b) == pin
}

func checksum(body string) string {
	sum := sha256.Sum256([]byte(body))
	return textEncoding.EncodeToString(sum[:checksumSize])
}

// String returns the token in text form. The result includes the secret.
func (t Token) String() string {
	body := tokenVersion + "." + t.pin + "." + textEncoding.EncodeToString(t.secret[:])
	if t.Witness {
		body += "." + witnessMark
	}
	return body + "." + checksum(body)
}

// Pin returns the [Pin] of the cluster's CA.
func (t Token) Pin() string { return t.pin }

// Hash returns a hash of the token's secret, which the replicated state stores
// in place of the token. The secret is long and random, so it doesn't need a
// password hashing function.
func (t Token) Hash() [32]byte {
	return sha256.Sum256(append([]byte("mailraft join token 1\x00"), t.secret[:]...))
}
