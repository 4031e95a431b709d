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

// Hash is an argon2id password hash (RFC 9106). The users file stores these
// instead of passwords, so that a stolen file doesn't reveal them. A hash's
// text form is the standard PHC string format, which other tools can also
// generate:
//
//	$argon2id$v=19$m=19456,t=2,p=1$SALT$HASH
//
// The string includes the cost parameters, so existing hashes remain valid if
// the defaults change.
type Hash struct {
	memory  uint32 // in KiB, "m"
	passes  uint32 // Argon2's time cost, "t"
	threads uint8
	salt    []byte
	key     []byte
}

// defaultCost holds the cost parameters for new hashes: 19 MiB, two passes and
// one thread.
var defaultCost = Hash{memory: 19 << 10, passes: 2, threads: 1}

const saltSize, keySize = 16, 32

// Limits enforced by ParseHash. They keep a typo in the users file from making
// a login exhaust the server's memory.
const (
	maxMemory    = 256 << 10 // KiB
	maxPasses    = 64
	maxThreads   = 16
	maxSaltOrKey = 64 // in bytes, as are minSalt and minKey
	minSalt      = 8
	minKey       = 16
)

// ErrHash means that a string isn't an argon2id hash in PHC format, or that its
// parameters are out of range.
var ErrHash = errors.New("not an argon2id hash in PHC format")

// NewHash hashes password with a random salt and the default cost parameters.
func NewHash(password string) Hash {
	h := defaultCost
	h.salt = make([]byte, saltSize)
	_, _ = rand.Read(h.salt)      // never returns an error
	h.key = make([]byte, keySize) // sets the output length for compute
	h.key = h.compute(password)
	return h
}

// ParseHash parses a hash in PHC format. All errors match ErrHash.
func ParseHash(s string) (h Hash, err error) {
	rest, ok := strings.CutPrefix(s, "$argon2id$v="+strconv.Itoa(argon2.Version)+"$")
	parts := strings.Split(rest, "$")
	if !ok || len(parts) != 3 {
		return h, ErrHash
	}
	parameters, salt, key := parts[0], parts[1], parts[2]

	var threads uint32
	if !parseParameters(parameters, map[string]*uint32{"m": &h.memory, "t": &h.passes, "p": &threads}) {
		return h, ErrHash
	}
	tooSmall := threads < 1 || h.passes < 1 || h.memory < 8*threads // minimums from RFC 9106 §3.1
	tooLarge := threads > maxThreads || h.passes > maxPasses || h.memory > maxMemory
	if tooSmall || tooLarge {
		return h, fmt.Errorf("%w: parameters exceed the limits (m=%d, t=%d, p=%d; at most m=%d, t=%d, p=%d)",
			ErrHash, h.memory, h.passes, threads, maxMemory, maxPasses, maxThreads)
	}
	h.threads = uint8(threads)

	decode := base64.RawStdEncoding.Strict().DecodeString
	h.salt, err = decode(salt)
	if err != nil || len(h.salt) < minSalt || len(h.salt) > maxSaltOrKey {
		return h, fmt.Errorf("%w: salt", ErrHash)
	}
	h.key, err = decode(key)
	if err != nil || len(h.key) < minKey || len(h.key) > maxSaltOrKey {
		return h, fmt.Errorf("%w: hash", ErrHash)
	}
	return h, nil
}

// parseParameters parses a list such as "m=1,t=2,p=3" into the variables in
// dst, removing each from the map as it goes. It reports whether the list had
// exactly those parameters, once each, in any order.
func parseParameters(s string, dst map[string]*uint32) bool {
	for p := range strings.SplitSeq(s, ",") {
		name, value, _ := strings.Cut(p, "=")
		n, err := strconv.ParseUint(value, 10, 32)
		if dst[name] == nil || err != nil || strconv.FormatUint(n, 10) != value {
			return false
		}
		*dst[name] = uint32(n)
		delete(dst, name)
	}
	return len(dst) == 0
}

// String returns the hash in PHC format.
func (h Hash) String() string {
	b64 := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s",
		argon2.Version, h.memory, h.passes, h.threads, b64(h.salt), b64(h.key))
}

// Matches reports whether password matches h. The comparison is constant-time.
func (h Hash) Matches(password string) bool {
	return subtle.ConstantTimeCompare(h.compute(password), h.key) == 1
}

// compute hashes password with h's salt and cost parameters. The result is as
// long as h.key, which holds the expected output (HASH in the text form).
func (h Hash) compute(password string) []byte {
	return argon2.IDKey([]byte(password), h.salt, h.passes, h.memory, h.threads, uint32(len(h.key)))
}
