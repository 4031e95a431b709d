// Package page extracts commands and configuration files from the
// documentation, so that tests can use them verbatim.
//
// [Read] loads a [Page], from which a test selects code blocks by content or by
// heading. [Page.CheckComplete] then reports any blocks that the test missed.
// Running the commands is left to the caller, since each test has its own
// environment.
package page

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A Page holds the text of one or more documents and tracks which code blocks
// the test has selected. Its methods fail the test if they can't find what was
// requested.
type Page struct {
	t        testing.TB
	text     string
	selected []string
}

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```")
	fileName  = regexp.MustCompile(`(?m)^# (/[\w/.@-]+\w)(, in addition|, at the end)?`)
)

// Read loads and concatenates the named documents. For example,
// "queue/install" refers to docs/queue/install.md. The calling
// test's package must be two levels below the repository root, like lab/hosts.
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

// Replace replaces strings in the page, for example to substitute test
// addresses, and returns p. Its arguments are old, new pairs, as for
// [strings.NewReplacer].
func (p *Page) Replace(oldnew ...string) *Page {
	p.text = strings.NewReplacer(oldnew...).Replace(p.text)
	return p
}

// Block selects and returns the first code block that contains substr.
func (p *Page) Block(substr string) string {
	p.t.Helper()
	for _, m := range codeBlock.FindAllStringSubmatch(p.text, -1) {
		if strings.Contains(m[2], substr) {
			p.selected = append(p.selected, m[2])
			return m[2]
		}
	}
	p.t.Fatalf("no code block in the docs contains %q", substr)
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

// Section selects and returns the command blocks under a second-level heading.
// It skips blocks tagged with a language, such as toml.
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

// CheckComplete fails the test if any code block before the given second-level
// heading hasn't been selected. If heading is empty, it checks the whole page.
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

// FileName returns the path of the file that a code block represents, taken
// from its first comment of the form "# /path". It returns "" if there is no
// such comment. isAddition reports whether the block should be appended to an
// existing file.
func FileName(block string) (path string, isAddition bool) {
	m := fileName.FindStringSubmatch(block)
	if m == nil {
		return "", false
	}
	return m[1], m[2] != ""
}
