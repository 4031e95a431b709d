//go:build e2e

package kubernetes

import (
	"fmt"
	"path"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/member/config"
)

const (
	signingKey = "dkim: [{domain: example.org, selector: s, secret: k}]\n"
	grant      = "rewriteSender: relay@example.org\n"
)

func renderSettings(t *testing.T, values string) api.Document {
	t.Helper()
	doc, err := api.ParseDocument([]byte(renderedFile(render(t, values), "ConfigMap", "settings.json")))
	if err != nil {
		t.Fatalf("%s: %v", values, err)
	}
	return doc
}

func testApplicationRefusals(t *testing.T) {
	const accepted, noGrant, token = "", "would sign nothing", "T0KEN"
	app := func(fields string) string { return "settings: {applications: [{name: a, " + fields + "}]}\n" }
	hop := func(fields string) string { return "smarthost: {address: 'smtp://a:25', settings: {" + fields + "}}\n" }
	const route = "settings: {domains: [{name: a.test, kind: relay, next_hop: 'mx:a.test'}]"

	for values, want := range map[string]string{
		app("recipient: ['@a.test']"):                          "'recipient' not allowed",
		app("recipients: '@a.test'"):                           "want array",
		app("recipients: [a.test]"):                            "recipients/0",
		app("senders: ['*@a.test']"):                           "senders/0",
		app("networks: [10.8/16]"):                             "networks/0",
		app("rate: 10/minute"):                                 "0/rate",
		app("webhook_successes: true"):                         "needs a webhook",
		app("webhook: shop"):                                   "isn't defined",
		app("webhook: 'https://a/T0KEN'"):                      "must be a name",
		app("}, {name: A"):                                     "applications repeats a",
		app("networks: ['::1']}, {name: b, networks: ['::1']"): "already belongs to a",
		"webhooks: {a: {url: 'a/T0KEN', secret: s}}":           "webhooks.a.url",
		"webhooks: {a: {url: 'http://a/T0KEN'}}":               "missing property 'secret'",
		"webhooks: {a/b: {url: 'http://a/', secret: s}}":       "a/b",
		hop("remove_header: [Received]"):                       "'remove_header' not allowed",
		hop("remove_headers: ['X-*']"):                         "remove_headers/0",
		hop("remove_headers: [content-type]"):                  "field content-type",
		hop("add_headers: [X-A]"):                              "add_headers/0",
		hop("add_headers: ['Received: a']"):                    "field Received",
		hop("dkim: [example.org]"):                             "has no key",
		"dkim: [{domain: example.org, secret: k}]":             "missing property 'selector'",
		"dkim: [{domain: '@a.test', selector: s, secret: k}]":  "0/domain",
		signingKey:                                                      noGrant,
		signingKey + app("senders: []"):                                 noGrant,
		signingKey + "relayNetworks: [10.1.2.0/24]":                     noGrant,
		signingKey + grant + hop("fallback: 'smtp://b'"):                "smtp://b until it's listed",
		signingKey + grant + route + "}":                                "mx:a.test until it's listed",
		signingKey + grant + route + ", next_hops: [{address: 'mx:'}]}": accepted,

		signingKey + "extraConfig: smtp.listener = [{role = 'submission'}]":         accepted,
		signingKey + grant + "extraConfig: deliver.dkim = [{domain = 'a.test'}]":    "has no key",
		app("webhook: shop") + "extraConfig: deliver.webhook.shop.url = 'http://a'": accepted,

		grant + "dkim: [{domain: a.test, selector: s, secret: k}, {domain: A.test, selector: t, secret: k}]": "dkim repeats a.test",
	} {
		out, err := helm(values, "template", "relay")
		if (err == nil) != (want == accepted) || !strings.Contains(out, want) || strings.Contains(out, token) {
			t.Errorf("%s: got %v, want the error %q without any URL\n%.500s", values, err, want, out)
		}
	}
}

func testApplicationSettings(t *testing.T) {
	// Version 0.9.0 rejects unknown keys, and its pods read these files during an upgrade.
	for _, values := range []string{"", "settings: {applications: []}", "{dkim: null, webhooks: null}"} {
		if key := regexp.MustCompile(`"applications"|_headers|dkim|webhook|kind: Secret`).FindString(render(t, values)); key != "" {
			t.Errorf("%q: the output contains %s", values, key)
		}
	}

	doc := renderSettings(t, `webhooks: {w: {url: 'http://a/', secret: s}}
settings: {applications: [{name: a@b.test, networks: [10.8.0.0/16, 'fd00::1'], recipients: ['@c.test'], senders: [d@e.test],
  rate: 10/1m, webhook: w, webhook_successes: true}]}`)
	for field, value := range reflect.ValueOf(doc.Applications[0]).Fields() {
		if value.IsZero() {
			t.Errorf("the application's %s isn't set", field.Name)
		}
	}
}

func testSigningHops(t *testing.T) {
	const smarthost = "smarthost: {address: 'smtp://a:25', settings: {%s}}\nsettings: {next_hops: [%s]}"
	for _, tt := range []struct{ settings, others, want string }{
		{"", "", "smtp://a:25[example.org]"},
		{"dkim: []", "", "smtp://a:25[]"},
		{"fallback: 'smtps://B#x'", "{address: 'smtps://b:465#x'}", "smtps://b:465#x[example.org] smtp://a:25[example.org]"},
		{"fallback: 'smtp://b:25'", "{address: 'smtp://b', dkim: []}", "smtp://b[] smtp://a:25[example.org]"},
		{"", "{address: 'lmtp://b:24'}, {address: 'mx:'}", "lmtp://b:24[] mx:[example.org] smtp://a:25[example.org]"},
	} {
		var got []string
		for _, h := range renderSettings(t, signingKey+grant+fmt.Sprintf(smarthost, tt.settings, tt.others)).NextHops {
			got = append(got, fmt.Sprintf("%s%s", h.Address, h.DKIM))
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s with %s: got %s, want %s", tt.settings, tt.others, got, tt.want)
		}
	}
}

// Each key and webhook must get its own Secret, even with awkward names, and URLs must only appear in a Secret.
func testSecretFiles(t *testing.T) {
	const url = `https://a.test/?token=T0KEN&b="c"`
	out := render(t, grant+`dkim: [{domain: a.b.test, selector: s, secret: k1}, {domain: a-b.test, selector: s, secret: k2}]
webhooks: {Shop.v2: {url: '`+url+`', secret: w1}, shop_v2: {url: 'http://b/', secret: w2}}
extraConfig: deliver.webhook.extra = {url = 'http://c/T0KEN', secret-file = '/c'}`)

	for _, name := range []string{"POD_NAME", "ZONE"} {
		t.Setenv(name, "a")
	}
	t.Setenv("POD_IP", "192.0.2.1")
	private := renderedFile(out, "Secret", "mailraft.toml")
	c, err := config.Parse("mailraft.toml", private)
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Deliver.Webhooks["Shop.v2"].URL; got != url || strings.Count(out, "T0KEN") != strings.Count(private, "T0KEN") {
		t.Errorf("the URL is %s, want %s in the Secret and nowhere else:\n%s", got, url, out)
	}

	for secret, file := range map[string]string{
		"k1": c.Deliver.DKIM[0].KeyFile, "k2": c.Deliver.DKIM[1].KeyFile,
		"w1": c.Deliver.Webhooks["Shop.v2"].SecretFile, "w2": c.Deliver.Webhooks["shop_v2"].SecretFile,
	} {
		volume := path.Base(path.Dir(file))
		isMounted := strings.Contains(out, fmt.Sprintf("{name: %s, mountPath: %s}", volume, path.Dir(file))) &&
			strings.Contains(out, fmt.Sprintf("{name: %s, secret: {secretName: %q, defaultMode: %d}}", volume, secret, 0o440))
		if !isMounted || !regexp.MustCompile(`^[a-z0-9-]{1,63}$`).MatchString(volume) {
			t.Errorf("%s isn't mounted from the Secret %s with a valid name", file, secret)
		}
	}
}
