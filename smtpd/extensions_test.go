package smtpd

import (
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// Many clients declare SMTPUTF8 and 8BITMIME unnecessarily. Their mail must
// still reach servers that don't support these extensions.
func TestUnusedExtensionsAreDropped(t *testing.T) {
	both := mail.Envelope{ReversePath: "a@example.org", Recipients: []string{"b@example.test"}, UTF8: true, EightBit: true}
	for _, c := range []struct {
		name           string
		env            mail.Envelope
		header, body   bool
		utf8, eightBit bool
	}{
		{"plain", both, false, false, false, false},
		{"8-bit text", both, false, true, false, true},
		{"UTF-8 subject", both, true, true, true, true},
		{"UTF-8 recipient", mail.Envelope{Recipients: []string{"bü@example.test"}, UTF8: true}, false, false, true, false},
		{"UTF-8 sender", mail.Envelope{ReversePath: "ü@example.org", Recipients: []string{"b@example.test"}, UTF8: true}, false, false, true, false},
		{"not declared", mail.Envelope{Recipients: []string{"b@example.test"}}, true, true, false, false},
	} {
		dropUnusedExtensions(&c.env, c.header, c.body)
		if c.env.UTF8 != c.utf8 || c.env.EightBit != c.eightBit {
			t.Errorf("%s: got SMTPUTF8 %t, 8BITMIME %t; want %t, %t", c.name, c.env.UTF8, c.env.EightBit, c.utf8, c.eightBit)
		}
	}
}

func TestHeaderHas8Bit(t *testing.T) {
	for text, want := range map[string]bool{
		"Subject: plain\r\n\r\nübody\r\n":                    false,
		"Subject: grüße\r\n\r\nbody\r\n":                     true,
		"Grüße ohne Kopf: ja\r\n":                            false,
		"X: " + strings.Repeat("a", 64<<10) + "\r\nY: ü\r\n": true,
	} {
		for cut := range 20 {
			var h headerParser
			h.feed([]byte(text[:cut]))
			h.feed([]byte(text[cut:]))
			h.finish()
			if h.header8Bit != want {
				t.Errorf("%.30q cut at %d: got %t, want %t", text, cut, h.header8Bit, want)
			}
		}
	}
}
