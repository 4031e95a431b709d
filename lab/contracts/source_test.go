// Package contracts_test checks dependencies on names that the compiler can't
// see: serialized fields, RPC methods, template fields, the headings that tests
// look up, and test name patterns. It finds them by type-checking the source,
// so there are no lists to maintain.
//
// Run it with -count=1, because the test cache ignores files outside lab.
package contracts_test

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"mailraft/internal/structure"
)

// root is the path of the repository.
const root = "../../"

// source is the type-checked code of the product (without its tests) and of the
// lab (with its tests).
type source struct {
	types.Info
	flow
	fset     *token.FileSet
	files    map[string][]*ast.File // by import path
	syntax   []ast.Node             // every node of files, in a stable order
	packages map[string]*types.Package
	external types.Importer
}

func loadSource(t *testing.T) *source {
	t.Helper()
	s, err := loadOnce()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

var loadOnce = sync.OnceValues(func() (*source, error) {
	s := &source{fset: token.NewFileSet(), files: map[string][]*ast.File{}, packages: map[string]*types.Package{}}
	s.Info = types.Info{
		Types:      map[ast.Expr]types.TypeAndValue{},
		Defs:       map[*ast.Ident]types.Object{},
		Uses:       map[*ast.Ident]types.Object{},
		Instances:  map[*ast.Ident]types.Instance{},
		Selections: map[*ast.SelectorExpr]*types.Selection{},
	}
	if err := fs.WalkDir(os.DirFS(root), ".", s.parse); err != nil {
		return nil, err
	}
	if err := s.loadDependencies(); err != nil {
		return nil, err
	}

	for pkg := range s.files {
		if _, err := s.Import(pkg); err != nil {
			return nil, err
		}
	}
	s.traceFlow()
	return s, nil
})

// parse is an fs.WalkDirFunc that adds Go files to s.files.
func (s *source) parse(name string, entry fs.DirEntry, err error) error {
	switch {
	case err != nil || name == ".":
		return err
	case entry.IsDir() && (entry.Name()[0] == '.' || entry.Name() == "testdata" || name == "bin" || name == "lab/contracts"):
		return fs.SkipDir
	case path.Ext(name) != ".go", strings.HasSuffix(name, "_test.go") && !structure.IsWithin(name, "lab"):
		return nil
	}

	target := build.Default
	target.BuildTags = []string{"e2e"}
	if ok, err := target.MatchFile(filepath.Split(root + name)); !ok {
		return err
	}
	file, err := parser.ParseFile(s.fset, root+name, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}

	pkg := path.Join(structure.Module, path.Dir(name))
	if strings.HasSuffix(file.Name.Name, "_test") {
		pkg += "_test"
	}
	s.files[pkg] = append(s.files[pkg], file)
	s.syntax = slices.AppendSeq(s.syntax, ast.Preorder(file))
	return nil
}

// loadDependencies locates the export data of other modules in the build cache.
// Our own packages are never compiled, which keeps a run fast after an edit.
func (s *source) loadDependencies() error {
	exports := map[string]string{}
	for _, files := range s.files {
		for _, file := range files {
			for _, spec := range file.Imports {
				if pkg := strings.Trim(spec.Path.Value, `"`); s.files[pkg] == nil {
					exports[pkg] = ""
				}
			}
		}
	}

	args := []string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}
	cmd := exec.Command("go", slices.AppendSeq(args, maps.Keys(exports))...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return err
	}

	for line := range strings.Lines(string(out)) {
		pkg, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[pkg] = file
	}
	s.external = importer.ForCompiler(s.fset, "gc", func(pkg string) (io.ReadCloser, error) { return os.Open(exports[pkg]) })
	return nil
}

// Import implements types.Importer.
func (s *source) Import(pkg string) (_ *types.Package, err error) {
	if s.files[pkg] == nil {
		return s.external.Import(pkg)
	}
	if s.packages[pkg] == nil {
		config := types.Config{Importer: s}
		s.packages[pkg], err = config.Check(pkg, s.fset, s.files[pkg], &s.Info)
	}
	return s.packages[pkg], err
}

// positioned is a syntax node or a declared object.
type positioned interface{ Pos() token.Pos }

// locate returns FILE:LINE:COLUMN, relative to the repository.
func (s *source) locate(n positioned) string {
	return strings.TrimPrefix(s.fset.Position(n.Pos()).String(), root)
}

func (s *source) dir(n positioned) string { return path.Dir(s.locate(n)) }

func (s *source) inProduct(n positioned) bool {
	return strings.HasPrefix(s.fset.Position(n.Pos()).Filename, root) && !structure.IsWithin(s.dir(n), "lab")
}

// nodes returns all syntax nodes of type N, in a stable order.
func nodes[N ast.Node](s *source) (found []N) {
	for _, node := range s.syntax {
		if n, ok := node.(N); ok {
			found = append(found, n)
		}
	}
	return found
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func glob(t *testing.T, pattern string) []string {
	t.Helper()
	names, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	return names
}
