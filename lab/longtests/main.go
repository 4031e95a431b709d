// Command longtests prints the "go test" arguments that select the main module's
// long tests: those that -short skips or cuts down. Together with a short run,
// they cover everything, without repeating the rest. Run it in the lab directory.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

func main() {
	args, err := selectLongTests(os.DirFS(".."))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println(strings.Join(args, "\n"))
}

// selectLongTests returns the arguments for the module in root.
func selectLongTests(root fs.FS) ([]string, error) {
	packages, err := parseTests(root)
	if err != nil {
		return nil, err
	}

	var tests, dirs []string
	for _, dir := range slices.Sorted(maps.Keys(packages)) {
		if found := findLongTests(packages[dir]); len(found) > 0 {
			tests, dirs = append(tests, found...), append(dirs, "./"+dir)
		}
	}
	return append([]string{"-run=^(" + strings.Join(tests, "|") + ")$"}, dirs...), nil
}

// parseTests returns the functions in the module's test files, by directory.
func parseTests(root fs.FS) (map[string][]*ast.FuncDecl, error) {
	packages := map[string][]*ast.FuncDecl{}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{"lab", "testdata", "bin", ".git"}, entry.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(name, "_test.go"):
			return nil
		}

		source, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok {
				packages[path.Dir(name)] = append(packages[path.Dir(name)], f)
			}
		}
		return nil
	})
	return packages, err
}

// findLongTests returns the tests among a package's functions that can reach
// testing.Short. It goes by names alone, so it may include a few others.
func findLongTests(funcs []*ast.FuncDecl) (tests []string) {
	reaching := map[string]bool{}
	for known := -1; known < len(reaching); {
		known = len(reaching)
		for _, f := range funcs {
			if mentions(f, reaching) {
				reaching[f.Name.Name] = true
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(reaching)) {
		if strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Fuzz") {
			tests = append(tests, name)
		}
	}
	return tests
}

// mentions reports whether f uses testing.Short, or any of the names.
func mentions(f *ast.FuncDecl, names map[string]bool) bool {
	for n := range ast.Preorder(f) {
		if id, ok := n.(*ast.Ident); ok && names[id.Name] {
			return true
		}
		if s, ok := n.(*ast.SelectorExpr); ok && types.ExprString(s) == "testing.Short" {
			return true
		}
	}
	return false
}
