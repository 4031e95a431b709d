package maildir

import (
	"path/filepath"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

func TestFolderName(t *testing.T) {
	for address, want := range map[string]string{
		"alice@example.test":                    "example.test/alice",
		"Alice@Example.TEST":                    "example.test/alice",
		"alice@b.example":                       "b.example/alice",
		"a.b-c_d+e=f@example.test":              "example.test/a.b-c_d+e=f",
		"..@example.test":                       "example.test/%2e.",
		".@example.test":                        "example.test/%2e",
		"/@example.test":                        "example.test/%2f",
		".hidden@example.test":                  "example.test/%2ehidden",
		"-rf@example.test":                      "example.test/%2drf",
		`"../../etc/passwd"@example.test`:       "example.test/%2e.%2f..%2fetc%2fpasswd",
		"a%2fb@example.test":                    "example.test/a%252fb",
		`"a@b"@example.test`:                    "example.test/a%40b",
		`"a b\\c"@example.test`:                 "example.test/a%20b%5cc",
		"jörg@example.test":                     "example.test/j%c3%b6rg",
		"alice@bücher.example":                  "b%c3%bccher.example/alice",
		"alice@[192.0.2.1]":                     "%5b192.0.2.1%5d/alice",
		"postmaster":                            "%/postmaster",
		strings.Repeat("a", 230) + "@b.example": "b.example/" + strings.Repeat("a", 166) + "%-",
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatalf("%s: %v", address, err)
		}
		if got := mailboxPath(a); got != want && !(strings.HasSuffix(want, "%-") && strings.HasPrefix(got, want)) {
			t.Errorf("%s: %q, want %q", address, got, want)
		}
	}
}

// Folder names must be safe on every file system and unique to each mailbox.
func FuzzFolderNames(f *testing.F) {
	for _, s := range []string{"alice", "..", ".", "", "A", "a/../b", "%2e", "\x00", strings.Repeat("x", 300), "é", "a@b"} {
		f.Add(s, "example.test", "bob", "example.test")
		f.Add("bob", s, s, "example.test")
	}
	f.Fuzz(func(t *testing.T, l1, d1, l2, d2 string) {
		a, b := mailboxPath(mail.Address{Local: l1, Domain: d1}), mailboxPath(mail.Address{Local: l2, Domain: d2})
		parts := strings.Split(a, "/")
		if len(parts) != 2 {
			t.Fatalf("%q and %q: name %q", l1, d1, a)
		}
		for _, n := range parts {
			if n == "" || filepath.Base(n) != n || n[0] == '.' || len(n) > maxDirName || strings.ToLower(n) != n || strings.ContainsAny(n, "\\\x00:@") {
				t.Fatalf("%q and %q: unsafe name %q", l1, d1, a)
			}
		}
		if same := lowerASCII(l1) == lowerASCII(l2) && lowerASCII(d1) == lowerASCII(d2); (a == b) != same {
			t.Fatalf("%q@%q and %q@%q: same folder %t, same mailbox %t", l1, d1, l2, d2, !same, same)
		}
	})
}
