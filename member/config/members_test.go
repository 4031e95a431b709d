package config

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// parseOn parses a file as the host with the given hostname would. The file lists
// mx2, mx3 and whatever lines adds.
func parseOn(t *testing.T, hostname, lines string) (Config, error) {
	systemHostname = func() (string, error) { return hostname, nil }
	t.Cleanup(func() { systemHostname = os.Hostname })
	return Parse("f", `dir = "/data"
cluster.join-secret-file = "/secret"
cluster.members.mx2 = "192.0.2.2:8025"
cluster.members.mx3 = "[2001:db8::3]:8025"
`+lines)
}

func TestHostFindsItsEntry(t *testing.T) {
	for _, tt := range []struct{ hostname, key, want string }{
		{"MX1.example.org", `mx1`, "mx1"},
		{"mx1", `MX1`, "MX1"},
		{"mx1", `"mx1.example.org"`, "mx1.example.org"},
		{"mx1", `mx1.example.org`, "mx1.example.org"},
		{"MX1.Example.org.", `mx1.example.org`, "mx1.example.org"},
		{"mx1.example.org", `"mx1.example.org."`, "mx1.example.org."},
		{"mx_1.example.org", `MX_1`, "MX_1"},
		{"mx1", `" mx1 "`, "mx1"},
	} {
		c, err := parseOn(t, tt.hostname, "cluster.members."+tt.key+` = " 192.0.2.1:8025 "`)
		if err != nil || c.Name != tt.want || c.Cluster.Listen != "192.0.2.1:8025" || len(c.Cluster.Peers) != 2 {
			t.Errorf("%+v: got %q, %+v, %v", tt, c.Name, c.Cluster, err)
		}
	}
}

func TestNamesAreSpelledAsInTheList(t *testing.T) {
	c, err := parseOn(t, "other", "name = 'MX2 '\nhostname = 'mx2.example.org.'\ncluster.witness = ' MX3'\ncluster.members.mx1 = 'mx1:8025'")
	if err != nil || c.Name != "mx2" || c.Cluster.Witness != "mx3" || c.Hostname != "mx2.example.org" {
		t.Errorf("got %q, %q, witness %q, %v", c.Name, c.Hostname, c.Cluster.Witness, err)
	}
}

func TestUnusableListIsExplained(t *testing.T) {
	for _, tt := range []struct{ hostname, entries, want string }{
		{"mx1.a.test", `mx1.b.test = "a:1"`, "doesn't list mx1"},
		{"mx1", `mx1.a.test = "a:1";mx1.b.test = "b:1"`, "several entries"},
		{"mx2", `MX2 = "a:1"`, "another member, MX2,"},
		{"mx2", `"mx2." = "a:1"`, "another member, mx2,"},
		{"mx2", `"mx2 " = "a:1"`, "list each member once"},
		{"mx2", `mx1 = 8025`, "list each member once"},
		{"mx2", `mx4 = "[2001:DB8:0::3]:8025"`, "another member, mx3,"},
		{"mx2", `mx4 = "a.test:1";mx5 = "A.test.:1"`, "another member, mx4,"},
		{"mx2", `mx1 = "2001:db8::1:8025"`, "[2001:db8::11]:8025"},
		{"mx2", `mx1 = "[::]:8025"`, "must be host:port"},
		{"mx2", `mx1 = "mx1:80250"`, "must be host:port"},
		{"mx2", `mx1 = "mx1 :8025"`, "must be host:port"},
		{"mx2", `mx1 = "tcp://mx1"`, "must be host:port"},
	} {
		c, err := parseOn(t, tt.hostname, "cluster.members."+strings.ReplaceAll(tt.entries, ";", "\ncluster.members."))
		if err == nil {
			err = c.CheckNewHost()
		}
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

func TestMemberKeepsItsStoredName(t *testing.T) {
	const long = "cluster.members.mx1.example.org = '192.0.2.1:8025'\n"
	for _, tt := range []struct {
		lines, stored string
		want          bool
	}{
		{long, "MX1", true},
		{long, "mx1.example.org", true},
		{long, "mx1.example.net", false},
		{long, "mx2", false},
		{long + "name = 'mx1.example.org'", "mx1", true},
		{"cluster.members.'mx1.example.org' = 'a:1'\ncluster.members.mx1 = 'b:1'", "mx1", false},
		{"cluster.members.mx1 = '192.0.2.1:8025'", "mx1.example.org", true},
	} {
		if c, err := parseOn(t, "MX1.example.org", tt.lines); err != nil || c.HasName(tt.stored) != tt.want {
			t.Errorf("%+v: the name is %q, %v", tt, c.Name, err)
		}
	}
}

func TestCheckStartup(t *testing.T) {
	const local = "name = 'm1'\ndir = '/data'\ncluster.listen = '127.0.0.1:8025'\n"
	for text, want := range map[string]string{
		local:                                           "",
		local + "smtp.listen = '127.0.0.2:8025'":        "",
		local + "smtp.listen = ':8025'":                 "port 8025 is used twice",
		local + "http.listen = '[::]:2525'":             "port 2525 is used twice",
		local + "http.listen = ':81250'":                "up to 65535",
		local + "hostname = 'mx 1'":                     "without spaces",
		local + "cluster.advertise = 'mx1:'":            "cluster.advertise",
		strings.Replace(local, "127.0.0", "192.0.2", 1): "not an address of this host",

		local + "socket = '/" + strings.Repeat("x", 120) + "'":         "shorter path",
		threeMembers + "name = 'a'\ncluster.listen = '127.0.0.1:8025'": "the other members cannot reach",
	} {
		c, err := Parse("f", strings.Replace(text, "b.example.org", "192.0.2.2", 1))
		if err != nil {
			t.Fatal(err)
		}
		err = cmp.Or(c.CheckStartup(), c.CheckNewHost())
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q for:\n%s", err, want, text)
		}
	}
}

func TestOwnNameThatResolvesToLoopback(t *testing.T) {
	for listen, isReachable := range map[string]bool{`""`: true, `":8025"`: true, `"192.0.2.1:8025"`: false, `"localhost:8025"`: false} {
		c, err := parseOn(t, "mx1", "cluster.members.mx1 = 'localhost:8025'\ncluster.listen = "+listen)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.checkLoopback(); (err == nil) != isReachable {
			t.Errorf("listening on %s: got %v", listen, err)
		}
	}
}

func TestFullHostnameWinsUnlessANameIsStored(t *testing.T) {
	members := Members{"mail": "a:1", "mail.site-b.org": "b:1"}
	for _, tt := range []struct{ hostname, stored, want string }{
		{"mail.site-b.org", "", "mail.site-b.org"},
		{"mail.site-b.org", "mail", "mail"},
		{"mail.site-a.org", "", "mail"},
		{"mail.site-a.org", "mail.site-b.org", "mail"},
		{"mail", "", "mail"},
	} {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "identity"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "identity", "member.json"), []byte(`{"name": "`+tt.stored+`"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := members.nameFor(tt.hostname, storedName(dir)); got != tt.want || err != nil {
			t.Errorf("%+v: got %q, %v", tt, got, err)
		}
	}
}

func TestEntryFor(t *testing.T) {
	members := Members{"a": "", "a.x.test": "", "b.x.test": "", "b.y.test": "", "c.x.test": "", "d.": ""}
	for name, want := range map[string]string{"a": "a", "a.x.test": "a.x.test", "b": "", "C": "c.x.test", "c.y.test": "", "d": "d."} {
		if got := members.EntryFor(name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
