package users

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
)

// Most applications log in again for each message, and an argon2id hash costs ten
// times as much as the rest of that message. A File therefore remembers each user's
// correct password, as a digest whose key never leaves the process.

var digestKey = []byte(rand.Text())

// verifiedPassword records that a password matches an entry's hash.
type verifiedPassword struct {
	entry  entry
	digest []byte
}

// digestOf includes the name, so that equal passwords can't be recognized.
func digestOf(l Login) []byte {
	mac := hmac.New(sha256.New, digestKey)
	mac.Write([]byte(l.Name + ":" + l.Password))
	return mac.Sum(nil)
}

func (v verifiedPassword) matches(l Login) bool { return hmac.Equal(v.digest, digestOf(l)) }

// findVerified returns the current password of l's user, if we've seen it. Only known
// clients may use it. Others could recognize a wrong guess by the delay, without
// waiting for their network's turn.
func (f *File) findVerified(l Login) (verifiedPassword, bool) {
	stored, _ := f.verified.Load(l.Name)
	v, ok := stored.(verifiedPassword)
	return v, ok && l.Known && f.isCurrent(v.entry)
}
