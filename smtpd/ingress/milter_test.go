package ingress

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestMilterConfig(t *testing.T) {
	const (
		a = "[[smtp.milter]]\nname = \"a\"\naddress = \"inet:127.0.0.1:8891\"\n"
		b = "[[smtp.milter]]\nname = \"b\"\naddress = \"unix:/run/b.sock\"\n"
		l = "[[smtp.listener]]\nlisten = \"127.0.0.1:25\"\nrole = \"mx\"\n"
	)
	for _, c := range []struct{ name, smtp, want string }{
		{"none", l, ""},
		{"all by default", a + b + l, "a tempfail, b tempfail"},
		{"some, in their order", a + b + l + `milters = ["b", "a"]`, "b tempfail, a tempfail"},
		{"none of them", a + b + l + `milters = []`, ""},
		{"policy", a + "default-action = \"quarantine\"\nsize-max = \"10MB\"\ncontent-timeout = \"1m\"\nconnections-max = 5\n", "a quarantine"},
		{"no such milter", a + l + `milters = ["c"]`, `smtp.listener: "127.0.0.1:25": milters: no [[smtp.milter]] named "c"`},
		{"no name", "[[smtp.milter]]\naddress = \"unix:/x\"", `smtp.milter: "": name: must be a single word`},
		{"twice", a + a, `smtp.milter: "a": duplicate name`},
		{"Sendmail's form", "[[smtp.milter]]\nname = \"a\"\naddress = \"inet:8891@localhost\"", `address: "inet:8891@localhost": must be inet:HOST:PORT or unix:/PATH`},
		{"a relative path", "[[smtp.milter]]\nname = \"a\"\naddress = \"unix:x\"", `must be inet:HOST:PORT or unix:/PATH`},
		{"refused for good", a + `default-action = "reject"`, `default-action: "reject": must be tempfail, accept or quarantine`},
		{"no time", a + `command-timeout = "soon"`, `command-timeout: invalid duration "soon": expected a value such as 2d, 12h or 1m30s`},
		{"too long", a + `content-timeout = "1h"`, `content-timeout: must be between 100ms and 10m`},
		{"no size", a + `size-max = "big"`, `size-max: invalid size "big": expected a value such as 150MiB, 10MB or 4096`},
	} {
		cfg, err := load("[smtp]\n" + c.smtp + "\n")
		got := ""
		if err != nil {
			got = err.Error()
		} else {
			got = filterNames(t, cfg)
		}
		if got != c.want && (err == nil || !strings.HasSuffix(got, c.want)) {
			t.Errorf("%s:\n%s\nwant\n%s", c.name, got, c.want)
		}
	}
}

// filterNames returns the names and policies of the first listener's filters.
func filterNames(t *testing.T, cfg Config) string {
	t.Helper()
	all, err := cfg.Filters(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	var list []string
	for _, f := range cfg.listeners[0].selectFilters(all) {
		list = append(list, f.Name()+" "+f.State().DefaultAction.String())
	}
	return strings.Join(list, ", ")
}
