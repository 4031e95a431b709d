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

// text is Crockford's base32 in lower case. It has no characters that are easily confused,
// and a double click selects it.
var text = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

const (
	tokenVersion = "mailraft1"
	witnessMark  = "witness"
	secretSize   = 20 // bytes; 32 characters
	checkSize    = 5  // bytes; 8 characters
	pinLen       = 52 // characters; 32 bytes
)

// Errors of ParseToken. Both mean that the text was not copied correctly. Whether a token
// is known and still valid is checked with the replicated state.
var (
	ErrToken     = errors.New("not a join token")
	ErrTokenTypo = errors.New("join token checksum mismatch; check for typos")
)

// Token allows a new member or client to join. An operator copies it to the new host,
// and it lets both sides trust each other at their first contact. The host recognizes the cluster
// by the pin, the hash of the CA's key. The cluster recognizes the host by the secret. The
// token's text is mailraft1.PIN.SECRET.CHECKSUM; the checksum detects typing errors.
//
// The CA is the certificate authority of the cluster, which signs the certificate of the new host.
type Token struct {
	pin    string
	secret [secretSize]byte
	// Witness adds ".witness" to the text, before the checksum. It only spares the new host the questions about mail.
	// The cluster has its own record of what the token allows.
	Witness bool
}

// NewToken creates a token for the CA with the given pin.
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

// ParseToken parses the result of String. Spaces around it are ignored.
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

	secret, err := text.DecodeString(secretText)
	isValidSecret := err == nil && len(secret) == secretSize && text.EncodeToString(secret) == secretText
	if !isValidSecret || !isValidPin(pin) {
		return Token{}, ErrToken
	}
	return Token{pin: pin, secret: [secretSize]byte(secret), Witness: isWitness}, nil
}

// isValidPin reports whether a pin has 52 characters and its unused bits are zero.
func isValidPin(pin string) bool {
	b, err := text.DecodeString(pin)
	return err == nil && len(pin) == pinLen && text.EncodeToString(b) == pin
}

func checksum(body string) string {
	sum := sha256.Sum256([]byte(body))
	return text.EncodeToString(sum[:checkSize])
}

// String returns the text of the token, which includes the secret.
func (t Token) String() string {
	body := tokenVersion + "." + t.pin + "." + text.EncodeToString(t.secret[:])
	if t.Witness {
		body += "." + witnessMark
	}
	return body + "." + checksum(body)
}

// Pin returns the pin of the CA.
func (t Token) Pin() string { return t.pin }

// Hash returns the hash that the replicated state stores instead of the token. A plain hash
// is sufficient, because the secret is long and random.
func (t Token) Hash() [32]byte {
	return sha256.Sum256(append([]byte("mailraft join token 1\x00"), t.secret[:]...))
}
