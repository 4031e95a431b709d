package build

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// This catches source changes that break a variant. Otherwise only the slow
// tests would notice, since nothing else compiles the variants.
func TestVariantsMatchTheSource(t *testing.T) {
	all := map[string][]Edit{
		"Clock": Clock, "Disk": Disk, "QuickAlerts": QuickAlerts, "ShortLog": ShortLog, "NextRelease": NextRelease,
		"QuickErasure": QuickErasure, "WithoutDelimiters": WithoutDelimiters, "ChangedHostFiles": ChangedHostFiles,
	}
	for name, edits := range all {
		if _, err := Overlay(t.TempDir(), edits...); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOverlayAppliesAllEditsOfAFile(t *testing.T) {
	dir := t.TempDir()
	if _, err := Overlay(dir, Edit{"go.mod", "module mailraft", "module a"}, Edit{"go.mod", "module a", "module b"}); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(filepath.Join(dir, "go.mod")); err != nil || !strings.HasPrefix(string(text), "module b\n") {
		t.Errorf("the copy begins with %.20q, %v", text, err)
	}
}

func TestOverlayRequiresExactlyOneMatch(t *testing.T) {
	for _, e := range []Edit{
		{"go.mod", "no such text", "x"},
		{"go.mod", "\n", "x"},
		{"go.mod", "", "x"},
		{"no/such/file.go", "x", "y"},
	} {
		if _, err := Overlay(t.TempDir(), e); err == nil {
			t.Errorf("%+v is accepted", e)
		}
	}
}
