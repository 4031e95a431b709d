package install

import (
	"strings"
	"testing"
)

func TestDiffShowsRepeatedLinesButNoPassword(t *testing.T) {
	const old = "a {\n  password = x=y\n}\n"
	const want = "\n--- f\n+++ f\n@@ -1,3 +1,6 @@\n a {\n   password = ...\n }\n+b {\n+  port = 24\n+}\n"

	var got strings.Builder
	printDiff(&got, "equal", old, old)
	printDiff(&got, "f", old, old+"b {\n  port = 24\n}\n")
	if got.String() != want {
		t.Errorf("got%s\nwant%s", &got, want)
	}
}
