package mail

import (
	"strings"
	"testing"
)

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]Address{
		"alice@example.test":           {"alice", "example.test"},
		"Alice.B+tag@Example.Test.":    {"Alice.B+tag", "Example.Test"},
		`"a b"@example.test`:           {"a b", "example.test"},
		`"a\"b\\c"@example.test`:       {`a"b\c`, "example.test"},
		`"a@b"@example.test`:           {"a@b", "example.test"},
		"a..b@example.test":            {"a..b", "example.test"},
		".a.@example.test":             {".a.", "example.test"},
		"..@example.test":              {"..", "example.test"},
		"postmaster":                   {"postmaster", ""},
		"u@[192.0.2.1]":                {"u", "[192.0.2.1]"},
		"u@[IPv6:2001:db8::1]":         {"u", "[IPv6:2001:db8::1]"},
		"grüße@bücher.example":         {"grüße", "bücher.example"},
		"a/b=c%d@example.test":         {"a/b=c%d", "example.test"},
		`"victim@x> "@allowed.example`: {"victim@x> ", "allowed.example"},
	} {
		got, err := ParseAddress(text)
		if err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", text, got, err, want)
			continue
		}
		again, err := ParseAddress(got.String())
		if err != nil || again != got {
			t.Errorf("%s: %s is parsed as %+v, %v", text, got, again, err)
		}
	}
}

func TestInvalidAddresses(t *testing.T) {
	for _, s := range []string{
		"", "alice", "@example.test", "alice@", "a b@example.test", "a@b@example.test", "a..b c@example.test", "a..<b@example.test",
		`"a@example.test`, `"a"b@example.test`, `""@example.test`, "a\r\n@example.test", "\"a\r\n\"@example.test", "\"a\x00\"@example.test",
		"a@example..test", "a@-example.test", "a@exa mple.test", "a@[192.0.2.1", "a@[]", "a@[a b]", "a@[x>]", "a@example.test>", "<a@example.test>",
		"a@" + strings.Repeat("x", 64) + ".test", strings.Repeat("x", 250) + "@example.test", "\xff@example.test",
	} {
		if a, err := ParseAddress(s); err == nil {
			t.Errorf("invalid address %q was parsed as %+v", s, a)
		}
	}
}

func TestNormalizeAddress(t *testing.T) {
	for text, want := range map[string]string{
		"a..b@example.test":      `"a..b"@example.test`,
		`"a..b"@example.test`:    `"a..b"@example.test`,
		"a.@example.test":        `"a."@example.test`,
		`"plain"@example.test`:   "plain@example.test",
		"no address":             "no address",
		"@whole-domain.test":     "@whole-domain.test",
		"Keeps.Case@Example.ORG": "Keeps.Case@Example.ORG",
	} {
		if got := NormalizeAddress(text); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

// Parsed addresses must survive a round trip, and mustn't contain anything that
// could be mistaken for SMTP syntax.
func FuzzAddress(f *testing.F) {
	for _, s := range []string{"a@b.c", `"x> y"@b.c`, `"\\\""@[1.2.3.4]`, "postmaster", "ü@ü.c"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		a, err := ParseAddress(s)
		if err != nil {
			return
		}
		text := a.String()
		if again, err := ParseAddress(text); err != nil || again != a {
			t.Fatalf("%q: %+v is encoded as %q and parsed as %+v, %v", s, a, text, again, err)
		}
		if strings.ContainsAny(text, "\r\n\x00") || !strings.HasPrefix(text, `"`) && strings.ContainsAny(text, "<> ") {
			t.Fatalf("%q is encoded as %q", s, text)
		}
	})
}
