// Package page reads the files and commands in the documents, so that tests can use them as they
// are printed. It finds code blocks by their text or their heading, and reports those that a test has
// not selected. It does not run commands, because each test does this in its own environment.
package page

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Page is the text of one or more documents. It remembers which code blocks a test has selected.
type Page struct {
	t        testing.TB
	text     string
	selected []string
}

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```")
	fileName  = regexp.MustCompile(`(?m)^# (/[\w/.@-]+\w)(, in addition|, at the end)?`)
)

// Read reads documents by their name, such as "standalone/bootstrap" for docs/standalone/bootstrap.md. The package of the test
// must be directly below "internal".
func Read(t testing.TB, names ...string) *Page {
	t.Helper()
	p := &Page{t: t}
	for _, name := range names {
		text, err := os.ReadFile("../../docs/" + name + ".md")
		if err != nil {
			t.Fatal(err)
		}
		p.text += string(text)
	}
	return p
}

// Replace replaces texts in the page, such as addresses, and returns the page.
func (p *Page) Replace(oldnew ...string) *Page {
	p.text = strings.NewReplacer(oldnew...).Replace(p.text)
	return p
}

// Block returns the first code block that contains the given text.
func (p *Page) Block(with string) string {
	p.t.Helper()
	for _, m := range codeBlock.FindAllStringSubmatch(p.text, -1) {
		if strings.Contains(m[2], with) {
			p.selected = append(p.selected, m[2])
			return m[2]
		}
	}
	p.t.Fatalf("no code block in the docs contains %q", with)
	return ""
}

// Line returns the first line that starts with prefix, ignoring indentation. It
// finds text outside fenced blocks, such as indented commands and table rows.
func (p *Page) Line(prefix string) string {
	p.t.Helper()
	for line := range strings.Lines(p.text) {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, prefix) {
			return line
		}
	}
	p.t.Fatalf("no line in the docs starts with %q", prefix)
	return ""
}

// Section returns the code blocks with commands below a heading. It omits blocks in a named
// language, such as toml.
func (p *Page) Section(heading string) (blocks []string) {
	p.t.Helper()
	_, text, ok := strings.Cut(p.text, "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	for _, m := range codeBlock.FindAllStringSubmatch(text, -1) {
		if m[1] == "" {
			blocks = append(blocks, m[2])
		}
	}
	if !ok || len(blocks) == 0 {
		p.t.Fatalf("section %q is missing from the docs or has no commands", heading)
	}
	p.selected = append(p.selected, blocks...)
	return blocks
}

// CheckComplete fails the test if it has not selected all code blocks above a heading, or all code
// blocks of the page if the heading is empty.
func (p *Page) CheckComplete(heading string) {
	p.t.Helper()
	text := p.text
	if heading != "" {
		var ok bool
		if text, _, ok = strings.Cut(text, "\n## "+heading+"\n"); !ok {
			p.t.Errorf("section %q is missing from the docs", heading)
			return
		}
	}
	for _, m := range codeBlock.FindAllStringSubmatch(text, -1) {
		if !slices.Contains(p.selected, m[2]) {
			p.t.Errorf("no test uses this code block:\n%s", m[2])
		}
	}
}

// FileName returns the path in the first comment of a code block that is a file. isAddition reports
// whether the block belongs at the end of an existing file.
func FileName(block string) (path string, isAddition bool) {
	m := fileName.FindStringSubmatch(block)
	if m == nil {
		return "", false
	}
	return m[1], m[2] != ""
}
