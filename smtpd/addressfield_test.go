package smtpd

import (
	"strings"
	"testing"
)

// Each "§" marks a place where the domain belongs.
var qualifiedFields = []string{
	"To: root§",
	"To:root§,admin§ , a@b.example;ops§",
	"To: root§ (Cron (the, daemon) \\) x)",
	"To: (first) first.last+x§,\r\n\tOps < ops§ >",
	`To: "Doe, John: \"x\"" <john§>, "a b"§, "root@host" <root§>`,
	"To: team: a§, b@c.example, d§;, e§",
	"To: J\xfcrgen <j§>, =?utf-8?q?x?= <x§>",
	"To: undisclosed-recipients:;",
	"To: Undisclosed recipients",
	"To:",
	"To: <>",
	`To: "a@b.example", =?utf-8?q?x?=`,
	"To: a@[IPv6:2001:db8::1], <@a.example,@b.example:c@d.example>, a @ b.example",
	"To: Shop <a@b.example> <Sales>",
	`To: "root`,
	"To: root (Cron",
	"From: Doe, John <john@b.example>",
	"Reply-To: Doe, John <john@b.example>",
	"Resent-Sender: Doe, John <john§>",
	"From: a@b.example, root§",
	"From: a@b.example, Cron <root§>",
}

func TestQualifyAddresses(t *testing.T) {
	for _, c := range qualifiedFields {
		name, _, _ := strings.Cut(strings.ToLower(c), ":")
		field, want := strings.ReplaceAll(c, "§", "")+"\r\n", strings.ReplaceAll(c, "§", "@example.org")+"\r\n"
		if got := qualifyAddresses(name, field, "example.org"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func FuzzAddressField(f *testing.F) {
	for _, c := range qualifiedFields {
		f.Add(strings.ReplaceAll(c, "§", ""))
	}
	f.Fuzz(func(t *testing.T, text string) {
		const domain = "\x00" // never in a received message
		field := strings.ReplaceAll(text, domain, "") + "\r\n"
		got := qualifyAddresses("to", field, domain)
		if strings.ReplaceAll(got, "@"+domain, "") != field || strings.Contains(got, "\n@"+domain) {
			t.Errorf("%q became %q", field, got)
		}
		findAddresses(text) // must not panic
	})
}
