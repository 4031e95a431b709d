package postfix

import (
	"strings"
	"testing"
)

func TestDomainsFromTheHostnameAreNoted(t *testing.T) {
	for text, want := range map[string]string{
		"mydestination = $myhostname, $mydomain":              "Set mydomain",
		"virtual_mailbox_domains = ${mydomain}":               "Set mydomain",
		"myhostname = example.org":                            "hostname, example.org.",
		"mydestination = $myhostname, localhost.$mydomain":    "",
		"mydestination = $mydomain\nmydomain = example.org":   "",
		"myhostname = example.org\nmydestination = localhost": "",
	} {
		useConfig(t, text+"\n")
		routes, err := DetectRoutes(t.Context(), testUsers, testListeners)
		if notes := strings.Join(routes.Notes, "\n"); err != nil || (notes == "") != (want == "") || !strings.Contains(notes, want) {
			t.Errorf("%s: got %q, %v; want %q", text, notes, err, want)
		}
	}
}
