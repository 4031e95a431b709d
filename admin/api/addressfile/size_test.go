package addressfile

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestOversizedFilesAreRefused(t *testing.T) {
	if testing.Short() {
		t.Skip("parses large files")
	}
	for format, content := range map[string]string{
		CSV:        "address,aliases,database\n" + strings.Repeat("u@x,al@x,DB1\n", 600_000),
		Recipients: strings.Repeat("u@x OK\r\n", 201_000),
		Virtual:    strings.Repeat("g@x|u@x\n", api.MaxEntries+1),
		Aliases:    "all:\n" + strings.Repeat(" u,\n", api.MaxEntries), // only parsing finds this one
	} {
		f := Parse([]byte(content), Options{Format: format, Domain: "x"})
		if len(f.Problems) != 1 || f.Problems[0].Text != api.ErrTooManyEntries.Error() || f.Document.Groups != nil {
			t.Errorf("%s: got %d groups and %d problems", format, len(f.Document.Groups), len(f.Problems))
		}
	}
}

func TestLinesThatAreNotObjectsDoNotCount(t *testing.T) {
	const n = api.MaxObjects + 1000
	for _, tt := range []struct{ format, content string }{
		{CSV, "address,members\ng@x,\"" + strings.Repeat("u@x\n", n) + `"`},
		{CSV, strings.Repeat(",,\n", n)},
		{Recipients, strings.Repeat("#u@x\n", n)},
		{Aliases, "all:\n" + strings.Repeat("\tu@x\n", n)},
		{Virtual, strings.Repeat("g@x|u@x\n", n)},
	} {
		if hasTooManyLines([]byte(tt.content), tt.format) {
			t.Errorf("%s file that starts with %q is refused", tt.format, tt.content[:30])
		}
	}
}
