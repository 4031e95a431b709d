package directory

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
)

func TestNormalizeApplication(t *testing.T) {
	a, err := Application{
		Name: "Shop@Example.org", Networks: []string{" 10.8.0.1", "10.8.0.1/32", "2001:DB8::/32"},
		Recipients: []string{"@BÜCHER.example", "QA@Example.org", "qa@example.org"}, Senders: []string{"@Example.org"},
	}.Normalize()
	const want = "network=10.8.0.1/32 network=2001:db8::/32 recipient=@xn--bcher-kva.example recipient=qa@example.org sender=@example.org"
	if err != nil || a.Name != "shop@example.org" || a.Settings() != want {
		t.Errorf("got %s with %s, error %v", a.Name, a.Settings(), err)
	}

	const notPattern, notWebhook = "is not one address or @DOMAIN", "[deliver.webhook.NAME]"
	for policy, reason := range map[string]string{
		`"name": ""`:                                  "name: must be 1 to",
		`"name": "10.8.0.1"`:                          "list its networks",
		`"name": "10.8.0.0/16"`:                       "list its networks",
		`"name": "my shop"`:                           "space or control character",
		`"name": "a\u0001b"`:                          "space or control character",
		`"networks": ["10.8.0.1/16"]`:                 "use 10.8.0.0/16 for the network, or 10.8.0.1 for one host",
		`"networks": ["staging.example.org"]`:         "is not an IP address",
		`"networks": ["::ffff:10.8.0.1"]`:             "is not an IP address",
		`"recipients": [""]`:                          notPattern,
		`"recipients": ["example.org"]`:               notPattern,
		`"recipients": ["*@example.org"]`:             notPattern,
		`"recipients": ["@.example.org"]`:             notPattern,
		`"recipients": ["@a.example,@b.example"]`:     notPattern,
		`"recipients": ["a@a.example b@b.example"]`:   notPattern,
		`"senders": ["Shop <shop@example.org>"]`:      notPattern,
		`"senders": ["*"]`:                            `senders: "*" ` + notPattern,
		`"webhook_successes": true`:                   "requires a webhook",
		`"webhook": "https://shop.example/?t=SECRET"`: notWebhook,
		`"webhook": "whsec_SECRET"`:                   notWebhook,
	} {
		a := Application{Name: "shop"}
		if err := json.Unmarshal([]byte("{"+policy+"}"), &a); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Normalize(); err == nil || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: got error %v, want %q", policy, err, reason)
		}
	}
}

func TestMatches(t *testing.T) {
	patterns := []string{"@qa.example", "@xn--bcher-kva.example", "ann@example.org", "a%b@example.org"}
	for want, addresses := range map[bool][]string{
		true: {"x+y@QA.example", "x@qa.example.", "x@bücher.example", "ANN@example.org", `"ann"@example.org`, "a%b@example.org"},
		false: {"", "@qa.example", "x@sub.qa.example", "x@notqa.example", "x@qa.example.com", "ann+x@example.org",
			"x%far.example@qa.example", "far.example!x@qa.example", `"x@far.example"@qa.example`, `"x@qa.example"@far.example`},
	} {
		for _, address := range addresses {
			if Matches(patterns, address) != want {
				t.Errorf("%q: want %v", address, want)
			}
		}
	}
}

func TestIdentifyApplication(t *testing.T) {
	all := []Application{
		{Name: "cluster", Networks: []string{"10.0.0.0/8", "2001:db8::/32"}},
		{Name: "pod", Networks: []string{"10.8.0.1/32"}},
		{Name: "rest", Networks: []string{"192.0.0.0/2"}},
		{Name: "shop"},
	}
	for _, c := range []struct{ login, ip, want string }{
		{"Shop", "10.8.0.1", "shop"}, {"pod", "10.8.0.2", "pod"}, {"ann", "10.8.0.1", "pod"}, {"", "10.8.0.2", "cluster"},
		{"", "192.0.2.1", "rest"}, {"", "2001:db8::1", "cluster"}, {"ann", "2001:db9::1", ""}, {"", "", ""},
	} {
		ip, _ := netip.ParseAddr(c.ip)
		if got := IdentifyApplication(all, c.login, ip).Name; got != c.want {
			t.Errorf("%q at %q: got %q, want %q", c.login, c.ip, got, c.want)
		}
	}
}
