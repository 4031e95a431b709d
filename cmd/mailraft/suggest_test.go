package main

import (
	"io"
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestEachDocumentedCmdletSuggestsItsCommand(t *testing.T) {
	text, err := os.ReadFile("../../docs/queue/from-exchange.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| (`.*) \\| `(mailraft \\w+).*$").FindAllStringSubmatch(string(text), -1)
	if len(rows) == 0 {
		t.Fatal("docs/queue/from-exchange.md has no table of cmdlets")
	}
	for _, row := range rows {
		for _, cmdlet := range regexp.MustCompile("`([A-Z][a-z]+-[A-Z]\\w+)").FindAllStringSubmatch(row[1], -1) {
			var hint strings.Builder
			run(t.Context(), []string{"mailraft", cmdlet[1]}, nil, io.Discard, &hint)
			if !strings.Contains(hint.String(), "try: "+row[2]) {
				t.Errorf("%s: %s", cmdlet[1], &hint)
			}
		}
	}
}
