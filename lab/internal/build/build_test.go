package build

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/internal/structure"
)

var variants = map[string][]Edit{
	"Clock": Clock, "Disk": Disk, "QuickAlerts": QuickAlerts, "ShortLog": ShortLog, "NextRelease": NextRelease,
	"QuickErasure": QuickErasure, "WithoutDelimiters": WithoutDelimiters, "ChangedHostFiles": ChangedHostFiles, "HeapProfile": HeapProfile,
}

// This catches source changes that break a variant. Otherwise only the slow
// tests would notice, since nothing else uses the variants.
func TestVariantsMatchTheSource(t *testing.T) {
	for name, edits := range variants {
		if _, err := Overlay(t.TempDir(), edits...); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// An edit can still apply after an identifier in its new text has been renamed.
// The variants don't conflict, so one build checks them all.
func TestVariantsCompile(t *testing.T) {
	var edits []Edit
	for _, variant := range variants {
		edits = append(edits, variant...)
	}
	if err := Mailraft(filepath.Join(t.TempDir(), "mailraft"), edits...); err != nil {
		t.Error(err)
	}
}

func TestOverlayAppliesAllEditsOfAFile(t *testing.T) {
	dir := t.TempDir()
	if _, err := Overlay(dir, Edit{"go.mod", "module " + structure.Module, "module a"}, Edit{"go.mod", "module a", "module b"}); err != nil {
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
			t.Errorf("%+v was accepted, want an error", e)
		}
	}
}
