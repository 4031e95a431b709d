// Package structure parses the repository's Go source for tests that enforce
// coding rules. [ReadTree] returns the parsed files.
//
// The package's own tests check import restrictions, determinism, and size
// limits for lines, functions and files. They're fast because parsing doesn't
// run any external programs.
package structure

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// Module is the main module's import path.
var Module = strings.TrimSuffix(reflect.TypeFor[File]().PkgPath(), "/internal/structure")

// File is a parsed Go source file.
type File struct {
	Path, Dir string // slash-separated, relative to the repository root
	IsTest    bool
	Text      string
	Positions *token.FileSet
	Syntax    *ast.File
	Imports   []string
	Names     map[string]string // import paths, keyed by their local name in this file
}

// Locate returns n's position as "path:line".
func (f *File) Locate(n ast.Node) string {
	return fmt.Sprintf("%s:%d", f.Path, f.Positions.Position(n.Pos()).Line)
}

// ReadTree parses every Go file in the repository, including lab/ but skipping
// testdata and hidden directories. The result is cached and shared between
// tests, so callers must not modify it.
func ReadTree(t *testing.T) []*File {
	t.Helper()
	parsed.Lock()
	defer parsed.Unlock()
	if parsed.files == nil {
		parsed.files = parseTree(t)
	}
	return parsed.files
}

// parsed caches the result of ReadTree.
var parsed struct {
	sync.Mutex
	files []*File
}

func parseTree(t *testing.T) []*File {
	t.Helper()
	tree := os.DirFS(findRoot(t))
	var files []*File
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}

		isIgnored := strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata"
		if d.IsDir() && isIgnored {
			return fs.SkipDir
		}
		if d.IsDir() || !strings.HasSuffix(name, ".go") {
			return nil
		}

		f, err := parseFile(tree, name)
		files = append(files, f)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// findRoot returns the nearest directory containing a go.mod, searching upward
// from the working directory.
func findRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatal("the working directory is not in a Go module")
	return ""
}

func parseFile(tree fs.FS, name string) (*File, error) {
	text, err := fs.ReadFile(tree, name)
	if err != nil {
		return nil, err
	}

	f := &File{
		Path:      name,
		Dir:       path.Dir(name),
		IsTest:    strings.HasSuffix(name, "_test.go"),
		Text:      string(text),
		Positions: token.NewFileSet(),
		Names:     map[string]string{},
	}
	f.Syntax, err = parser.ParseFile(f.Positions, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}

	for _, spec := range f.Syntax.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return nil, err
		}
		f.Imports = append(f.Imports, imported)
		localName := path.Base(imported)
		if spec.Name != nil {
			localName = spec.Name.Name
		}
		f.Names[localName] = imported
	}
	return f, nil
}

// IsWithin reports whether the slash-separated path p is equal to or under any
// of parents.
func IsWithin(p string, parents ...string) bool {
	return slices.ContainsFunc(parents, func(parent string) bool {
		return p == parent || strings.HasPrefix(p, parent+"/")
	})
}
