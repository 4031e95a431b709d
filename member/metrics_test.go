package member

import (
	"os"
	"strings"
	"testing"
)

// Every metric that a running member exports must be documented in
// docs/reference/metrics.md.
func TestMetricsAreDocumented(t *testing.T) {
	doc, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	h := newTestBoundary(t, 1)
	documented := 0
	for line := range strings.Lines(h.metrics()) {
		name, kind, _ := strings.Cut(strings.TrimSpace(strings.TrimPrefix(line, "# TYPE ")), " ")
		switch {
		case !strings.HasPrefix(line, "# TYPE mailraft_"):
		case strings.Contains(string(doc), "| `"+name+"`"), strings.Contains(string(doc), "| `"+name+"{"):
			documented++
		default:
			t.Errorf("docs/reference/metrics.md does not list the %s %s", kind, name)
		}
	}
	if documented < 50 {
		t.Errorf("the member has only %d documented metrics", documented)
	}
}
