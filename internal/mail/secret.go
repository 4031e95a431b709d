package mail

import "strings"

// When mailraft logs in to another server, that server may echo our credentials
// in its reply. Replies are logged, stored, shown to helpdesk staff and
// included in bounces, so any secrets must be removed before a reply is passed
// on.

// minSecretMatch is the shortest match with a secret, in bytes, that we don't
// consider a coincidence.
const minSecretMatch = 8

// Secrets lists the forms in which a server might echo a password or token,
// both in plain text and as encoded on the wire.
type Secrets []string

// AppearIn reports whether text contains minSecretMatch consecutive bytes of
// any secret, or all of a shorter one, ignoring case and whitespace. It looks
// for partial matches because a server may truncate or wrap what it echoes.
//
// Only use it on the reply to a login. Other replies can echo text that an
// attacker chose, such as a recipient address, and seeing which of them are
// withheld would reveal the secret a piece at a time.
func (s Secrets) AppearIn(text string) bool {
	fold := func(x string) string { return strings.ToLower(strings.Join(strings.Fields(x), "")) }
	text = fold(text)

	for _, secret := range s {
		secret = fold(secret)
		size := min(len(secret), minSecretMatch)
		for start := 0; size > 0 && start+size <= len(secret); start++ {
			if strings.Contains(text, secret[start:start+size]) {
				return true
			}
		}
	}
	return false
}

// Redact replaces each complete secret in text with "[hidden]". It skips
// secrets shorter than minSecretMatch, which could occur by chance in ordinary
// words or status codes. Redacting those would reveal them: anyone could guess
// the password from "mail[hidden] is full".
func (s Secrets) Redact(text string) string {
	for _, secret := range s {
		if len(secret) >= minSecretMatch {
			text = strings.ReplaceAll(text, secret, "[hidden]")
		}
	}
	return text
}

// WithheldReply is the replacement text for a reply that contains a secret.
const WithheldReply = "(text withheld because it contains the password or token)"
