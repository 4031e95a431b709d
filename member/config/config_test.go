package config

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
)

func TestDeliverConfig(t *testing.T) {
	dir := t.TempDir()
	password := filepath.Join(dir, "isp.password")
	if err := os.WriteFile(password, []byte("s3 cret\r\nnot this\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	load := func(deliver string) (Config, error) {
		path := filepath.Join(dir, "m.toml")
		text := "name = \"m1\"\ndir = \"" + dir + "\"\n[cluster]\nlisten = \"127.0.0.1:8025\"\n[deliver]\n" + deliver
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return Load(path)
	}
	c, err := load("helo-name = \"out.example\"\nsource-address = [\"127.0.0.5\", \"::1\"]\nresolvers = [\"127.0.0.1\", \"[::1]:5353\", \"::1\"]\n" +
		"[deliver.credential.isp]\nhosts = [\"relay.test\"]\nuser = \"u\"\npassword-file = \"" + password + "\"\n")
	if err != nil {
		t.Fatal(err)
	}
	if d := c.Deliver; !slices.Equal(d.Sources, []netip.Addr{netip.MustParseAddr("127.0.0.5"), netip.MustParseAddr("::1")}) ||
		!slices.Equal(d.Resolvers, []string{"127.0.0.1:53", "[::1]:5353", "[::1]:53"}) {
		t.Errorf("%+v", d)
	}
	if err := c.Deliver.complete(); err != nil || len(c.Deliver.Sources) != 2 {
		t.Errorf("after completing twice: got sources %v and error %v, want two sources", c.Deliver.Sources, err)
	}
	if got, err := c.Deliver.Login("isp", "Relay.test:587"); err != nil || got.User != "u" || got.Password != "s3 cret" {
		t.Errorf("%s, %v", got, err)
	}
	if got, _ := c.Deliver.Login("isp", "thief.test:587"); got.Password != "" {
		t.Error("Login returned the password for an unlisted server")
	}
	c.Deliver.Credentials["old"] = Credential{User: "u", PasswordFile: password}
	if got, _ := c.Deliver.Login("old", "relay.test:587"); got.Password != "" {
		t.Error("Login returned the password of a credential without hosts")
	}
	if err := c.Deliver.Check(); err == nil || !strings.Contains(err.Error(), "credential.old: requires hosts") {
		t.Errorf("a credential without hosts is not reported: %v", err)
	}
	if _, err := c.Deliver.Login("other", "relay.test:587"); err == nil {
		t.Error("Login succeeded for a nonexistent credential")
	}
	for text, want := range map[string]string{
		"source-address = [\"127.0.0.1\", \"127.0.0.2\"]":   "source-address",
		"source-address = [\"host\"]":                       "source-address",
		"resolvers = [\"ns.example\"]":                      "resolvers",
		"connections-max = -1":                              "connections-max",
		"[deliver.credential.isp]\nuser = \"u\"":            "credential.isp",
		"[deliver.credential.isp]\npassword = \"in clear\"": "unknown key",
	} {
		if _, err := load(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestCgroupFiles(t *testing.T) {
	self := filepath.Join(t.TempDir(), "cgroup")
	if err := os.WriteFile(self, []byte("12:pids:/x\n0::/system.slice/mailraft.service\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	want := []string{"/cg/system.slice/mailraft.service/memory.max", "/cg/system.slice/memory.max", "/cg/memory.max"}
	if got := cgroupFiles(self, "/cg"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := cgroupFiles(self+"-away", "/cg"); got != nil {
		t.Errorf("without the file: %q", got)
	}
	if n := maxMemory(); n < 1<<20 {
		t.Errorf("maxMemory() = %d, want at least 1 MiB", n)
	}
}

func TestPressureLevels(t *testing.T) {
	valid := func() Config { return Config{Name: "m1", Dir: "/d", Cluster: Cluster{Listen: "127.0.0.1:1"}} }
	c := valid()
	c.Disk.MinSpace = "1MiB"
	if err := c.Complete(); err != nil || c.Disk.MediumBytes != 2<<20 || c.Pressure.MemoryBytes != maxMemory() || c.Pressure.QueueMedium != 100_000 {
		t.Errorf("defaults: %v, %+v %+v", err, c.Disk, c.Pressure)
	}
	for want, change := range map[string]func(*Config){
		"disk.space-medium":     func(c *Config) { c.Disk.MinSpace, c.Disk.SpaceMedium = "2GiB", "1GiB" },
		"pressure.memory-max":   func(c *Config) { c.Pressure.MaxMemory = "much" },
		"pressure.memory-medi":  func(c *Config) { c.Pressure.MemoryMedium = 80 },
		"pressure.memory-high":  func(c *Config) { c.Pressure.MemoryHigh = 101 },
		"pressure.queue-medium": func(c *Config) { c.Pressure.QueueMedium = -1 },
		"pressure.queue-high":   func(c *Config) { c.Pressure.QueueHigh = 5 },
	} {
		c := valid()
		change(&c)
		if err := c.Complete(); err == nil || !strings.Contains(strings.ReplaceAll(err.Error(), " and ", " and pressure."), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

// Strict servers reject clients whose EHLO name isn't fully qualified (RFC 5321
// §4.1.1.1).
func TestUnqualifiedEHLONameWarns(t *testing.T) {
	for _, tt := range []struct {
		hostname, hello string
		warns           bool
	}{
		{"mx1.example.org", "", false},
		{"mx1", "", true},
		{"mx1", "out.example.org", false},
		{"mx1.example.org", "out", true},
	} {
		c := Config{Hostname: tt.hostname, Deliver: Deliver{HELOName: tt.hello}}
		if got := c.Warnings(); (len(got) > 0) != tt.warns {
			t.Errorf("hostname %q, hello %q: %q", tt.hostname, tt.hello, got)
		}
	}
}

func TestDKIMKeyForDSNs(t *testing.T) {
	dir := t.TempDir()
	_, private, _ := ed25519.GenerateKey(rand.Reader)
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "dkim.pem")
	if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, host string
		domains    []string
		want       string // the key's domain, or a substring of the error
	}{
		{"no keys", "mx1.example.org", nil, ""},
		{"the domain above", "mx1.example.org", []string{"example.org"}, "example.org"},
		{"the closest domain", "MX1.eu.example.org", []string{"example.org", "eu.example.org", "example.net"}, "eu.example.org"},
		{"the hostname", "mx1.example.org", []string{"MX1.example.org", "example.org"}, "mx1.example.org"},
		{"only a similar name", "mx1.example.org", []string{"ample.org", "a.mx1.example.org"}, ""},
		{"no domain", "mx1.example.org", []string{""}, "requires domain, selector and key-file"},
		{"two keys for a domain", "mx1.example.org", []string{"example.org", "EXAMPLE.org"}, "two keys for example.org"},
	} {
		c := Config{Name: "m1", Hostname: tt.host, Dir: dir, Cluster: Cluster{Listen: "127.0.0.1:1"}}
		for _, d := range tt.domains {
			c.Deliver.DKIM = append(c.Deliver.DKIM, DKIM{Domain: d, Selector: "s1", KeyFile: file})
		}
		err, got := c.Complete(), ""
		if err == nil {
			var key *dkim.SignOptions
			if key, err = c.SigningKey(); key != nil {
				got = key.Domain
			}
		}
		if err != nil && strings.Contains(err.Error(), tt.want) {
			got = tt.want
		}
		isWarned := strings.Contains(strings.Join(c.Warnings(), ""), "no key covers the hostname")
		if err == nil && isWarned != (got == "" && len(tt.domains) > 0) {
			t.Errorf("%s: got the warnings %q", tt.name, c.Warnings())
		}
		if got != tt.want || (err != nil) != strings.Contains(tt.want, " ") {
			t.Errorf("%s: got the key of %q, %v, want %q", tt.name, got, err, tt.want)
		}
	}
}

func TestTokenIsReadAtEachLogin(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	d := Deliver{Credentials: map[string]Credential{"cloud": {Hosts: []string{"relay.test"}, User: "u", TokenFile: file}}}
	if err := errors.Join(d.complete(), d.Check()); err != nil {
		t.Errorf("config was rejected because the token doesn't exist yet: %v", err)
	}
	for _, token := range []string{"first", "renewed"} {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := d.Login("cloud", "relay.test:587"); err != nil || got.Password != token || !got.IsToken {
			t.Errorf("got %q, as a token: %t, %v; want the token %q", got.Password, got.IsToken, err, token)
		}
	}
}
