package cluster

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "accept the functions of Raft as they are now")

// usesLog matches the Raft code that asyncLog depends on: anything that
// accesses the log, term, vote or commit index, or calls the state machine.
var usesLog = regexp.MustCompile(`\br\.(logs|stable|fsm|fsmMutateCh)\b|[cC]ommitIndex\(|commitment\.match`)

// A new version of Raft might use the log in a way that makes asyncLog unsafe.
func TestRaftUsesTheLogAsBefore(t *testing.T) {
	const file = "testdata/raft-functions.txt"
	out, err := exec.Command("go", "list", "-f", `{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}`, "github.com/hashicorp/raft").Output()
	if err != nil {
		t.Fatal(err)
	}
	var now []string
	for path := range strings.FieldsSeq(string(out)) {
		now = append(now, hashFunctions(t, path)...)
	}
	slices.Sort(now)
	if *rewrite {
		if err := os.WriteFile(file, []byte(strings.Join(now, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	checked := strings.Fields(string(b))
	for _, f := range now {
		if !slices.Contains(checked, f) {
			t.Errorf("Raft has a new or changed function: %s", f)
		}
	}
	for _, f := range checked {
		if !slices.Contains(now, f) {
			t.Errorf("Raft no longer has this function: %s", f)
		}
	}
	if t.Failed() {
		t.Error(`check the section "Asynchronous log writes" of DESIGN.md, then run this test with -rewrite`)
	}
}

// hashFunctions returns the name and hash of each function that matches usesLog.
func hashFunctions(t *testing.T, path string) (functions []string) {
	source, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	files := token.NewFileSet()
	parsed, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range parsed.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		body := source[files.Position(f.Pos()).Offset:files.Position(f.End()).Offset]
		if usesLog.Match(body) {
			sum := sha256.Sum256(body)
			functions = append(functions, fmt.Sprintf("%s:%s:%x", filepath.Base(path), f.Name.Name, sum[:8]))
		}
	}
	return functions
}
