package docs_test

import (
	"go/ast"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mailraft/internal/structure"
)

var (
	// pageReference matches the path of a page, with any quoted headings before it and an anchor after it.
	pageReference = regexp.MustCompile(`((?:"[^"\n]+"(?:,| and| or)? )+(?:in|of) )?(\]\()?([\w$./-]*\w\.md)\b(?:#([\w-]+))?`)
	quoted        = regexp.MustCompile(`"([^"]+)"`)
	commentWrap   = regexp.MustCompile(`\n\s*(?:#|//) `)
)

// TestLinksInSource checks the pages, anchors and quoted headings that are
// mentioned outside of Markdown files.
func TestLinksInSource(t *testing.T) {
	for _, f := range structure.ReadTree(t) {
		if !strings.Contains(f.Text, ".md") {
			continue
		}
		for _, comment := range f.Syntax.Comments {
			checkReferences(t, f.Locate(comment), comment.Text())
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			text, ok := joinLiterals(n)
			checkReferences(t, f.Path, text)
			return !ok
		})
	}

	err := fs.WalkDir(os.DirFS("."), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && isExempt(name):
			return fs.SkipDir
		case entry.Type().IsRegular() && path.Ext(name) != ".go" && path.Ext(name) != ".md":
			if text := read(t, name); !strings.Contains(text, "\x00") {
				checkReferences(t, name, strings.ReplaceAll(text, `\"`, `"`))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// isExempt reports whether a directory holds build output, tool state or frozen releases.
func isExempt(dir string) bool {
	if strings.HasPrefix(dir, ".") {
		return !structure.IsWithin(dir, ".", ".ci", ".github")
	}
	return dir == "bin" || dir == "testdata/releases"
}

// joinLiterals returns the text of a string literal, or of a concatenation.
// complete is false if the node has other operands.
func joinLiterals(node ast.Node) (text string, complete bool) {
	switch n := node.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(n.Value)
		return text, err == nil
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			left, leftOK := joinLiterals(n.X)
			right, rightOK := joinLiterals(n.Y)
			return left + right, leftOK && rightOK
		}
	}
	return " ", false
}

func checkReferences(t *testing.T, location, text string) {
	if !strings.Contains(text, ".md") {
		return
	}

	text = strings.Join(strings.Fields(commentWrap.ReplaceAllString(text, " ")), " ")
	for _, m := range pageReference.FindAllStringSubmatch(text, -1) {
		headings, isLink, name, anchor := m[1], m[2] != "", m[3], m[4]
		if isExternal(name) {
			continue
		}
		target := findPage(t, path.Dir(location), name, isLink)
		if target == "" {
			t.Errorf("%s refers to %s, which doesn't exist", location, name)
			continue
		}

		page := read(t, target)
		if anchor != "" && !slices.Contains(anchorsOf(page), anchor) {
			t.Errorf("%s refers to #%s, which isn't an anchor in %s", location, anchor, target)
		}
		for _, title := range quoted.FindAllStringSubmatch(headings, -1) {
			if !strings.Contains(fence.ReplaceAllString(page, ""), "# "+title[1]+"\n") {
				t.Errorf("%s refers to %s, which isn't a heading in %s", location, title[0], target)
			}
		}
	}
}

// isExternal reports whether a path is build output, or outside the repository.
func isExternal(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return first == "bin" || (first == "" || first[0] == '$') && !strings.Contains(name, "/docs/")
}

// findPage resolves a page that a file in dir refers to, or returns "".
func findPage(t *testing.T, dir, name string, isLink bool) string {
	if _, below, ok := strings.Cut(name, "/docs/"); ok { // such as the installed copy
		name = "docs/" + below
	}

	bases := []string{dir, path.Dir(dir), "."} // subpackages share their parent's design notes
	if isLink {                                // a Markdown link is relative to the page that's generated from it
		for _, page := range documents(t) {
			if strings.Contains(read(t, page), "]("+name) {
				bases = append(bases, path.Dir(page))
			}
		}
	}
	for _, base := range bases {
		if _, err := os.Stat(path.Join(base, name)); err == nil {
			return path.Join(base, name)
		}
	}
	return ""
}
