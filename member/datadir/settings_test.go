package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/member/config"
)

// An administrator copies the data directory, then makes a mistake while
// editing the configuration. The member mustn't fall back to the old directory.
func TestSavedConfigurationRequiresSameDirectory(t *testing.T) {
	current, copied := t.TempDir(), t.TempDir()
	t.Chdir(current)
	text := func(dir string) string {
		return fmt.Sprintf("name = \"m1\"\n%s\ncluster.listen = \"127.0.0.1:8025\"\n", dir)
	}
	line := func(dir string) string { return fmt.Sprintf("dir = %q", dir) }
	path := filepath.Join(t.TempDir(), "mailraft.toml")
	saved, err := config.Parse(path, text(line(current)))
	if err != nil {
		t.Fatal(err)
	}
	if err := SaveConfig(&saved); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(copied, os.DirFS(current)); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		dir  string // line of the invalid file
		want string // substring of the error; empty if the saved version should be used
	}{
		"same directory":          {line(current), ""},
		"same directory, slash":   {line(current + "/"), ""},
		"copied directory":        {line(copied), "is for data directory " + current},
		"no directory":            {"", "must be set exactly once"},
		"error in the line":       {"dir = " + copied, "must be set exactly once"},
		"relative directory":      {line("."), "must be set exactly once"},
		"old and new directories": {line(current) + "\n" + line(copied), "must be set exactly once"},
	} {
		if err := os.WriteFile(path, []byte(text(c.dir)+"[smtp\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		restored, err := LoadSavedConfig(path)
		if c.want == "" && (err != nil || restored.Dir != current) {
			t.Errorf("%s: got the directory %q, %v", name, restored.Dir, err)
		}
		if c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: error %v, want %q", name, err, c.want)
		}
	}
}
