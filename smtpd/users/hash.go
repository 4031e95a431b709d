package users

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/crypto/argon2"
)

// Hash is what the users file stores instead of a password, so that a stolen file does not
// reveal the passwords. It is an argon2id hash (RFC 9106). Its text form is the PHC string
// format, which other tools also write: $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH. The text
// contains the cost parameters, so old hashes stay valid if the defaults change.
type Hash struct {
	memory  uint32 // KiB
	time    uint32 // passes
	threads uint8
	salt    []byte
	key     []byte
}

// defaults has the parameters of new hashes: 19 MiB, two passes, one thread.
var defaults = Hash{memory: 19 << 10, time: 2, threads: 1}

const saltSize, keySize = 16, 32

// Limits of the parameters in the file. They protect the server from a typing error that
// would make a login use all memory.
const (
	memoryMax  = 256 << 10 // KiB
	timeMax    = 64
	threadsMax = 16
	bytesMax   = 64 // for the salt, and for the key
	saltMin    = 8
	keyMin     = 16
)

// ErrHash means that a text is not an argon2id hash in PHC format, or that its parameters
// exceed the limits.
var ErrHash = errors.New("not an argon2id hash in PHC format")

// NewHash returns the hash of a password with a random salt.
func NewHash(password string) Hash {
	h := defaults
	h.salt = make([]byte, saltSize)
	_, _ = rand.Read(h.salt)      // never returns an error
	h.key = make([]byte, keySize) // compute takes the length from it
	h.key = h.compute(password)
	return h
}

// ParseHash parses a hash. The error is ErrHash if it is invalid.
func ParseHash(s string) (h Hash, err error) {
	rest, ok := strings.CutPrefix(s, "$argon2id$v="+strconv.Itoa(argon2.Version)+"$")
	parts := strings.Split(rest, "$")
	if !ok || len(parts) != 3 {
		return h, ErrHash
	}
	parameters, salt, key := parts[0], parts[1], parts[2]

	var threads uint32
	if !parseParameters(parameters, map[string]*uint32{"m": &h.memory, "t": &h.time, "p": &threads}) {
		return h, ErrHash
	}
	tooSmall := threads < 1 || h.time < 1 || h.memory < 8*threads // the minimums of RFC 9106 §3.1
	tooLarge := threads > threadsMax || h.time > timeMax || h.memory > memoryMax
	if tooSmall || tooLarge {
		return h, fmt.Errorf("%w: parameters exceed the limits (m=%d, t=%d, p=%d; at most m=%d, t=%d, p=%d)",
			ErrHash, h.memory, h.time, threads, memoryMax, timeMax, threadsMax)
	}
	h.threads = uint8(threads)

	decode := base64.RawStdEncoding.Strict().DecodeString
	h.salt, err = decode(salt)
	if err != nil || len(h.salt) < saltMin || len(h.salt) > bytesMax {
		return h, fmt.Errorf("%w: salt", ErrHash)
	}
	h.key, err = decode(key)
	if err != nil || len(h.key) < keyMin || len(h.key) > bytesMax {
		return h, fmt.Errorf("%w: hash", ErrHash)
	}
	return h, nil
}

// parseParameters parses a list such as "m=1,t=2,p=3" into the given variables. It returns
// false unless each of them appears exactly once, in any order.
func parseParameters(s string, into map[string]*uint32) bool {
	for p := range strings.SplitSeq(s, ",") {
		name, value, _ := strings.Cut(p, "=")
		n, err := strconv.ParseUint(value, 10, 32)
		if into[name] == nil || err != nil || strconv.FormatUint(n, 10) != value {
			return false
		}
		*into[name] = uint32(n)
		delete(into, name)
	}
	return len(into) == 0
}

// String returns the hash in PHC format.
func (h Hash) String() string {
	b64 := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s",
		argon2.Version, h.memory, h.time, h.threads, b64(h.salt), b64(h.key))
}

// Matches reports whether the hash belongs to the password. The time it takes does not
// depend on the result.
func (h Hash) Matches(password string) bool {
	return subtle.ConstantTimeCompare(h.compute(password), h.key) == 1
}

func (h Hash) compute(password string) []byte {
	return argon2.IDKey([]byte(password), h.salt, h.time, h.memory, h.threads, uint32(len(h.key)))
}
