package frontend

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestConfig(t *testing.T) {
	const begin = "name = \"fe1\"\ndir = \"/d\"\n"
	for _, c := range []struct{ text, want string }{
		{begin, "members [], only false"},
		{begin + "[boundary]\nmembers = [\"10.0.0.1:2526\"]\nonly = true\n", "members [10.0.0.1:2526], only true"},
		{begin + "nam = 1\n", `:3: unknown key "nam"`},
		{begin + "site =\n", ":3: "},
		{"dir = \"/d\"\n", `name: "": want a name without spaces`},
		{"name = \"fe 1\"\ndir = \"/d\"\n", `name: "fe 1": want a name without spaces`},
		{"name = \"fe1\"\ndir = \"d\"\n", `dir: "d" is not an absolute path`},
		{begin + "[http]\nlisten = \"x\"\n", `http.listen: "x": want host:port`},
		{begin + "[smtp]\nlisten = \"x\"\n", `smtp.listener: "x": listen: want host:port`},
		{begin + "[[smtp.milter]]\nname = \"dkim\"\naddress = \"inet:127.0.0.1:1\"\n", "mail filters belong in the configuration of the members"},
		{begin + "[boundary]\nmembers = [\"10.0.0.1\"]\n", `boundary.members: "10.0.0.1": want the host:port`},
		{begin + "[boundary]\nonly = true\n", "boundary.only: boundary.members is empty"},
	} {
		path := filepath.Join(t.TempDir(), "frontend.toml")
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := Load(path)
		got := ""
		if err != nil {
			got = err.Error()
		} else {
			got = fmt.Sprintf("members %s, only %t", cfg.Boundary.Members, cfg.Boundary.Only)
		}
		if !strings.Contains(got, c.want) || err == nil && got != c.want {
			t.Errorf("%s\n%s, want %s", c.text, got, c.want)
		}
	}
}
