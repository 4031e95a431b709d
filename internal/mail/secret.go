package mail

import "strings"

// A server may quote a login in its reply. Replies are logged, stored, shown to the helpdesk and returned to senders,
// so the client must remove its secrets before it passes a reply on.

// secretPartSize is the least number of characters that a text must share with a secret, so that this is no accident.
const secretPartSize = 8

// Secrets are the forms in which a server may quote a password or a token: as it is, and as it was sent.
type Secrets []string

// AreQuotedIn reports whether a text contains a part of a secret, in any case. A server may cut a quotation, or divide
// it into lines. Use it only for the reply to a login. If strangers could choose the text and see the result, they
// could guess a secret part by part.
func (s Secrets) AreQuotedIn(text string) bool {
	fold := func(x string) string { return strings.ToLower(strings.Join(strings.Fields(x), "")) }
	text = fold(text)

	for _, secret := range s {
		secret = fold(secret)
		size := min(len(secret), secretPartSize)
		for start := 0; size > 0 && start+size <= len(secret); start++ {
			if strings.Contains(text, secret[start:start+size]) {
				return true
			}
		}
	}
	return false
}

// Hide returns a text without the complete secrets in it. It skips very short secrets, because they occur in ordinary
// words and status codes, where a gap would give them away.
func (s Secrets) Hide(text string) string {
	for _, secret := range s {
		if len(secret) >= secretPartSize {
			text = strings.ReplaceAll(text, secret, "[hidden]")
		}
	}
	return text
}

// WithheldReply replaces the text of a reply in which secrets are quoted.
const WithheldReply = "(text withheld because it contains the password or token)"
