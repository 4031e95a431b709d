package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestWebhookSecretFile(t *testing.T) {
	const a, b = "YWFhYWFhYWFhYWFhYWFhYQ==", "YmJiYmJiYmJiYmJiYmJiYmJi"
	const one, both = "[aaaaaaaaaaaaaaaa]", "[aaaaaaaaaaaaaaaa bbbbbbbbbbbbbbbbbb]"
	file := filepath.Join(t.TempDir(), "secret")
	d := Deliver{Webhooks: map[string]Webhook{"shop": {URL: "https://shop.test", SecretFile: file}}}

	for text, want := range map[string]string{ // the secrets, or part of the error
		"whsec_" + a:                                       one,
		strings.TrimRight(a, "=") + " \n":                  one,
		"\ufeffwhsec_" + a + "\r\n\r\nwhsec_" + b + "\r\n": both,
		"\n":                     "has no secret",
		"whsec_\n":               "at least 16 bytes",
		"changeme":               "at least 16 bytes",
		a + "\nwhsec_" + a + "!": "base64",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		endpoint, err := d.Endpoint("shop")
		if got := fmt.Sprintf("%s %v", endpoint.Secrets, err); !strings.Contains(got, want) || strings.Contains(got, a[:8]) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
		if (d.Check() == nil) != (err == nil) {
			t.Errorf("%q: Check disagrees with error %v", text, err)
		}
	}

	if _, err := d.Endpoint("blog"); err == nil || !strings.Contains(err.Error(), "[deliver.webhook.blog]") {
		t.Errorf("unknown webhook: got error %v", err)
	}
}

func TestInvalidWebhookIsRefusedWithoutQuotingIt(t *testing.T) {
	for _, w := range []Webhook{
		{URL: "hidden.test/events", SecretFile: "/a"},
		{URL: "ftp://hidden.test", SecretFile: "/a"},
		{URL: "https:///hidden", SecretFile: "/a"},
		{URL: "https://u:hidden%@shop.test", SecretFile: "/a"},
		{URL: "https://hidden.test"},
		{URL: "https://shop.test", SecretFile: "whsec_hidden"},
	} {
		d := Deliver{Webhooks: map[string]Webhook{"shop": w}}
		if err := d.complete(); err == nil || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%+v: got error %v", w, err)
		}
	}
}
