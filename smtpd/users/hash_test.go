package users

import (
	"errors"
	"strings"
	"testing"
)

func init() { defaultCost.memory = 64 } // the default would make the tests slow

func TestParseHash(t *testing.T) {
	const good = "$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHRzb21l$AAAAAAAAAAAAAAAAAAAAAA"
	h, err := ParseHash(good)
	if err != nil {
		t.Fatal(err)
	}
	if h.String() != good {
		t.Errorf("got %s, want %s", h, good)
	}
	for _, bad := range []string{"", "$", "secret", "$argon2i$v=19$m=64,t=2,p=1$c29tZXNhbHRzb21l$AAAAAAAAAAAAAAAAAAAAAA",
		strings.Replace(good, "v=19", "v=16", 1), strings.Replace(good, "m=64,", "", 1), strings.Replace(good, "m=64", "m=064", 1),
		strings.Replace(good, "m=64", "m=64,m=65", 1), strings.Replace(good, "m=64", "m=262145", 1), strings.Replace(good, "m=64", "m=4294967296", 1),
		strings.Replace(good, "m=64", "m=7", 1), strings.Replace(good, "t=2", "t=0", 1), strings.Replace(good, "t=2", "t=65", 1),
		strings.Replace(good, "p=1", "p=0", 1), strings.Replace(good, "p=1", "p=17", 1), strings.Replace(good, "p=1", "p=257", 1),
		strings.Replace(good, "p=1", "p=1,x=1", 1), strings.Replace(good, "c29tZXNhbHRzb21l", "c2hvcnQ", 1), good + "=",
		good + "$", good[:len(good)-1] + "B", good + "!",
		strings.Replace(good, "c29tZXNhbHRzb21l", strings.Repeat("AAAA", 22), 1), good + strings.Repeat("AAAA", 20)} {
		if _, err := ParseHash(bad); !errors.Is(err, ErrHash) {
			t.Errorf("%q: got error %v, want ErrHash", bad, err)
		}
	}
}

func TestHashMatches(t *testing.T) {
	a, b := NewHash("s3cret"), NewHash("s3cret")
	if a.String() == b.String() {
		t.Error("two hashes have the same salt")
	}
	parsed, err := ParseHash(a.String())
	if err != nil {
		t.Fatal(err)
	}
	for password, want := range map[string]bool{"s3cret": true, "S3cret": false, "": false} {
		if got := parsed.Matches(password); got != want {
			t.Errorf("%q matches the hash of s3cret: %t", password, got)
		}
	}
}

func TestLibsodiumHashMatches(t *testing.T) {
	// Created with crypto_pwhash_str, as by "doveadm pw -s ARGON2ID", but with less memory.
	h, err := ParseHash("$argon2id$v=19$m=1024,t=3,p=1$1oLQR6iKyjchMTXjr6uHEw$nn/8FfLVj83yv9jZiE5amhJE0ahEkXUPQYExPM65tac")
	if err != nil {
		t.Fatal(err)
	}
	if !h.Matches("password") {
		t.Error("the password does not match")
	}
}

func FuzzParseHash(f *testing.F) {
	f.Add(NewHash("x").String())
	f.Add("$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHRzb21l$AAAAAAAAAAAAAAAAAAAAAA")
	f.Fuzz(func(t *testing.T, s string) {
		h, err := ParseHash(s)
		if err != nil {
			return
		}
		again, err := ParseHash(h.String())
		if err != nil || again.String() != h.String() {
			t.Errorf("%q was parsed as %q, and that as %q, %v", s, h, again, err)
		}
		if h.memory <= 1024 && h.passes < 4 {
			h.Matches("x") // must not panic
		}
	})
}
