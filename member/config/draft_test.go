package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Draft.Set changes a single line and preserves the rest of the file.
func TestDraftSet(t *testing.T) {
	for _, test := range []struct{ name, text, key, want string }{
		{"empty value", "name = \"\" # word\ndir = \"/d\"\n", "name", "name = \"new\" # word\ndir = \"/d\"\n"},
		{"old value", "name='old'\n", "name", "name= \"new\"\n"},
		{"missing key", "dir = \"/d\"\n", "name", "name = \"new\"\ndir = \"/d\"\n"},
		{"key of another table", "[cluster]\nlisten = \"a\"\n[smtp]\nlisten = \"b\"\n", "smtp.listen", "[cluster]\nlisten = \"a\"\n[smtp]\nlisten = \"new\"\n"},
		{"table without the key", "[cluster]\n[smtp]\nlisten = \"b\"\n", "cluster.listen", "[cluster]\nlisten = \"new\"\n[smtp]\nlisten = \"b\"\n"},
		{"header without a newline", "[cluster]", "cluster.listen", "[cluster]\nlisten = \"new\"\n"},
		{"assignment in a comment", "name = \"\" # or name = \"m1\"\n", "name", "name = \"new\" # or name = \"m1\"\n"},
		{"dotted key", "cluster.listen = \"\"\n", "cluster.listen", "cluster.listen = \"new\"\n"},
		{"missing table", "[smtp]\n", "cluster.listen", "cluster.listen = \"new\"\n[smtp]\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			d := loadDraft(t, test.text)
			if err := d.Set(test.key, "new"); err != nil {
				t.Fatal(err)
			}
			if d.text != test.want {
				t.Errorf("got\n%s\nwant\n%s", d.text, test.want)
			}
		})
	}
	d := loadDraft(t, "name = \"\"\"\nx\"\"\"\n")
	if err := d.Set("name", "new"); err == nil {
		t.Errorf("Set succeeded on a multiline value:\n%s", d.text)
	}
}

// Save preserves the file's permissions, and skips the write if nothing changed.
func TestDraftSave(t *testing.T) {
	d := loadDraft(t, "dir = \"/d\"\n")
	if err := os.Chmod(d.path, 0o640); err != nil {
		t.Fatal(err)
	}
	before, err := os.Stat(d.path)
	if err = errors.Join(err, d.Save()); err != nil {
		t.Fatal(err)
	}
	if same, err := os.Stat(d.path); err != nil || !os.SameFile(before, same) {
		t.Errorf("an unchanged file was written (%v)", err)
	}
	if err := errors.Join(d.Set("name", "m1"), d.Save()); err != nil {
		t.Fatal(err)
	}
	after, err := os.Stat(d.path)
	if err != nil || after.Mode() != before.Mode() {
		t.Errorf("got mode %v, want %v (%v)", after.Mode(), before.Mode(), err)
	}
	if saved := loadDraft(t, d.text); saved.Values.Name != "m1" || saved.Values.Dir != "/d" {
		t.Errorf("the file contains\n%s", saved.text)
	}
	if left, _ := filepath.Glob(d.path + "?*"); len(left) > 0 {
		t.Errorf("temporary files were left: %s", left)
	}
}

// Configuration management tools often replace the file with a symlink.
func TestDraftSaveFollowsSymlink(t *testing.T) {
	target := loadDraft(t, "dir = \"/d\"\n").path
	link := filepath.Join(t.TempDir(), "mailraft.toml")
	if err := os.Symlink(target, link); err != nil {
		t.Fatal(err)
	}
	d, err := LoadDraft(link)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Set("name", "m1"), d.Save()); err != nil {
		t.Fatal(err)
	}
	if to, err := os.Readlink(link); err != nil || to != target {
		t.Errorf("symlink points to %q, want %q (%v)", to, target, err)
	}
	if saved, err := LoadDraft(target); err != nil || saved.Values.Name != "m1" {
		t.Errorf("the target contains %q (%v)", saved.text, err)
	}
}

func loadDraft(t *testing.T, text string) *Draft {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mailraft.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := LoadDraft(path)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestDraftSetsListInNestedTable(t *testing.T) {
	for _, text := range []string{"[smtp]\n", "[smtp]\n[smtp.limits]\n", "[smtp.limits]\nexempt-networks = [\"old\"] # word\n"} {
		d := loadDraft(t, text)
		want := []string{"::1", "192.0.2.1"}
		if err := d.SetList("smtp.limits.exempt-networks", want); err != nil || !slices.Equal(d.Values.SMTP.Limits.ExemptNetworks, want) {
			t.Errorf("%q became %q: %v", text, d.Text(), err)
		}
	}
}
