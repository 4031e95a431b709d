package main

import "testing"

func TestParseDecision(t *testing.T) {
	for _, c := range []struct {
		name, value string
		image       string // empty if the value is invalid
	}{
		{"IMAGE", "", "ghcr.io/example/queue"},
		{"IMAGE", "registry.example.org/mail", "registry.example.org/mail"},
		{"IMAGE", "registry.example.org/mail:1", ""},
		{"MODULE", "example.org/queue", ""}, // we can't guess its registry
		{"MODULE", "https://github.com/example/queue", ""},
		{"MODULE", "github.com/example/queue/v2", ""},
		{"LICENSE", "", ""},
		{"CONTACT", "Ann <ann@example.org>", ""},
	} {
		variables := map[string]string{"LICENSE": "LicenseRef-Test", "MODULE": "github.com/Example/queue", "CONTACT": "ann@example.org"}
		variables[c.name] = c.value
		d, err := parseDecision(func(name string) string { return variables[name] })
		if (err == nil) != (c.image != "") || err == nil && d.image != c.image {
			t.Errorf("%s=%s: image %q, error %v; want image %q", c.name, c.value, d.image, err, c.image)
		}
	}
}

// Rewording a page must not break "make decide". This test writes no files.
func TestEditsApplyRepeatedly(t *testing.T) {
	t.Chdir("../..")
	changed := files{}
	for range 2 {
		if err := changed.describeProject(decision{license: "LicenseRef-Test", module: "example.org/queue"}); err != nil {
			t.Fatal(err)
		}
	}
}
