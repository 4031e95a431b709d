package main

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestSelectLongTests(t *testing.T) {
	file := func(source string) *fstest.MapFile { return &fstest.MapFile{Data: []byte("package p\n" + source)} }
	args, err := selectLongTests(fstest.MapFS{
		"a/a_test.go":      file("func TestQuick() { answer.Short() }; func TestSkipped() { testing.Short() }; func TestCutDown() { w.run() }"),
		"a/helper_test.go": file("func (w world) run() { seeds() }; func seeds() { testing.Short() }"),
		"b/b_test.go":      file("func TestOther() { seeds() }; func seeds() {}"),
		"lab/c_test.go":    file("func TestLab() { testing.Short() }"),
	})
	const want = "-run=^(TestCutDown|TestSkipped)$ ./a"
	if got := strings.Join(args, " "); got != want || err != nil {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
