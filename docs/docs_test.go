// Package docs_test checks the documentation against the code, and writes its
// generated sections.
package docs_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"

	"mailraft/frontend"
	"mailraft/fsm/params"
	"mailraft/internal/structure"
	"mailraft/member/config"
)

// TestMain changes to the repository root, because paths in the documentation
// are relative to it.
func TestMain(m *testing.M) {
	if err := os.Chdir(".."); err != nil {
		panic(err)
	}
	m.Run()
}

var (
	requirement = regexp.MustCompile(`(?m)^(?:require)?\s+(\S+) v\S+( // indirect)?$`)
	tool        = regexp.MustCompile(`(?m)^(?:tool)?\s+([a-z]\S*/\S*)$`)
	listed      = regexp.MustCompile("(?m)^\\| `([^`]+)` \\|")
)

// docs/development/dependencies.md must justify every module and tool that we
// use, and list no others.
func TestDependenciesAreListed(t *testing.T) {
	text := read(t, "go.mod") + read(t, "lab/go.mod")
	var modules []string
	need := map[string]bool{}
	for _, m := range requirement.FindAllStringSubmatch(text, -1) {
		modules = append(modules, m[1])
		if m[2] == "" && m[1] != structure.Module {
			need[m[1]] = true
		}
	}
	if len(modules) < 10 {
		t.Fatalf("read only %q from go.mod", modules)
	}
	owner := func(imp string) string {
		best := ""
		for _, m := range modules {
			if structure.IsWithin(imp, m) && len(m) > len(best) {
				best = m
			}
		}
		return best
	}
	for _, m := range tool.FindAllStringSubmatch(text, -1) {
		need[owner(m[1])] = true
	}
	for _, f := range structure.ReadTree(t) {
		for _, imp := range f.Imports {
			if o := owner(imp); o != "" && o != structure.Module {
				need[o] = true
			}
		}
	}
	have := map[string]bool{}
	for _, m := range listed.FindAllStringSubmatch(read(t, "docs/development/dependencies.md"), -1) {
		have[m[1]] = true
	}
	for m := range need {
		if !have[m] {
			t.Errorf("docs/development/dependencies.md has no reason for %s", m)
		}
	}
	for m := range have {
		if !need[m] {
			t.Errorf("docs/development/dependencies.md gives a reason for %s, which is not used", m)
		}
	}
}

// docs/reference/parameters.md lists every parameter in package fsm/params.
func TestParametersDocument(t *testing.T) {
	var b strings.Builder
	b.WriteString("\n| Parameter | Description | Default | Allowed values | Exchange equivalent |\n|---|---|---|---|---|\n")
	for _, d := range params.Parameters {
		exchange := d.Exchange
		if d.ExchangeName != "" {
			exchange = "`" + d.ExchangeName + "`, " + d.Exchange
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s |\n", d.Name, d.Doc, d.Default, d.Allowed(), exchange)
	}
	checkGenerated(t, "docs/reference/parameters.md", b.String())
}

// Every configuration key must appear in a sample in the documentation, and the
// samples mustn't contain unknown keys.
func TestKeysAreDocumented(t *testing.T) {
	samples := regexp.MustCompile("(?s)\n```(?:toml)?\n(.*?)\n```")
	for _, c := range []struct {
		config any
		docs   []string
	}{
		{&config.Config{}, []string{
			"docs/reference/configuration.md", "docs/queue/receiving.md", "docs/queue/sending.md", "docs/queue/recipients.md",
			"docs/queue/install.md", "docs/queue/mailbox-servers.md", "docs/pair/without-postfix.md",
		}},
		{&frontend.Config{}, []string{"docs/queue/frontend.md"}},
	} {
		var all strings.Builder
		for _, name := range c.docs {
			for _, sample := range samples.FindAllStringSubmatch(read(t, name), -1) {
				all.WriteString(sample[1] + "\n")
				if !strings.Contains(sample[0], "```toml") {
					continue
				}
				meta, err := toml.Decode(sample[1], c.config)
				if err != nil || len(meta.Undecoded()) > 0 {
					t.Errorf("%s: %v, unknown keys %v:\n%s", name, err, meta.Undecoded(), sample[1])
				}
			}
		}
		for _, key := range keysOf(reflect.TypeOf(c.config)) {
			if !regexp.MustCompile(`(?m)(^[# ]*|[{,] )` + key + ` *=|^\[\w+\.` + key + `]`).MatchString(all.String()) {
				t.Errorf("%s: no sample has the key %s", c.docs[0], key)
			}
		}
	}
}

// The packaged configuration file must be valid once "boundary init" has filled
// in the blanks.
func TestPackagedConfiguration(t *testing.T) {
	d, err := config.LoadDraft("deploy/packaging/mailraft.toml")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Complete(); !errors.Is(err, config.ErrNoMember) {
		t.Errorf("got %v, want %v", err, config.ErrNoMember)
	}
	for _, err := range []error{d.Set("name", "m1"), d.Set("hostname", "mx1.example.org"), d.Set("cluster.listen", "192.0.2.11:8025")} {
		if err != nil {
			t.Error(err)
		}
	}
	c, err := d.Complete()
	if err != nil {
		t.Fatal(err)
	}
	got := []string{c.Name, c.Hostname, c.Cluster.Listen}
	if want := []string{"m1", "mx1.example.org", "192.0.2.11:8025"}; !slices.Equal(got, want) {
		t.Errorf("got values %q, want %q", got, want)
	}
}

// The defaults that the samples show must match the code.
func TestDefaultsAreDocumented(t *testing.T) {
	text := read(t, "docs/reference/configuration.md") + read(t, "docs/queue/receiving.md")
	defaults := config.Config{Name: "m1", Dir: "/var/lib/mailraft", Cluster: config.Cluster{Listen: "192.0.2.11:8025"}}
	if err := defaults.Complete(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		heading string
		part    func(*config.Config) any
	}{
		{"General settings", func(c *config.Config) any {
			c.Pressure.MaxMemory = "" // depends on the machine
			return []any{c.LogLevel, c.LogJSON, c.Socket, c.HTTP, c.Disk, c.Log, c.Content,
				c.Pressure.MemoryMedium, c.Pressure.MemoryHigh, c.Pressure.QueueMedium, c.Pressure.QueueHigh}
		}},
		{"SMTP limits", func(c *config.Config) any { return c.SMTP.Limits.Parsed() }},
	} {
		_, section, _ := strings.Cut(text, "\n## "+c.heading+"\n")
		_, sample, _ := strings.Cut(section, "\n```")
		_, sample, _ = strings.Cut(sample, "\n")
		sample, _, _ = strings.Cut(sample, "\n```")
		documented := config.Config{Name: "m1", Dir: "/var/lib/mailraft", Cluster: config.Cluster{Listen: "192.0.2.11:8025"}}
		if _, err := toml.Decode(sample, &documented); err != nil {
			t.Fatalf("%s: %v", c.heading, err)
		}
		if err := documented.Complete(); err != nil {
			t.Fatalf("%s: %v", c.heading, err)
		}
		// Compare as text, so that empty and nil lists are equal.
		if got, want := fmt.Sprintf("%+v", c.part(&documented)), fmt.Sprintf("%+v", c.part(&defaults)); got != want {
			t.Errorf("%s: documented defaults are\n%s\nbut the actual ones are\n%s", c.heading, got, want)
		}
	}
}

// keysOf returns a type's TOML keys, including those of nested types.
func keysOf(t reflect.Type) (keys []string) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return keysOf(t.Elem())
	case reflect.Struct:
	default:
		return nil
	}
	for f := range t.Fields() {
		key, ok := f.Tag.Lookup("toml")
		if !ok || key == "-" {
			continue
		}
		below := keysOf(f.Type)
		if len(below) == 0 {
			keys = append(keys, key)
		}
		keys = append(keys, below...)
	}
	return keys
}

var (
	fence = regexp.MustCompile("(?s)```.*?```")
	link  = regexp.MustCompile(`\]\(([^)#\s]*)(?:#([^)]*))?\)`)

	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// Links within the repository must point to an existing file and heading.
func TestLinks(t *testing.T) {
	for _, p := range documents(t) {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(read(t, p), ""), -1) {
			target, anchor := p, m[2]
			switch {
			case strings.Contains(m[1], "://") || strings.HasPrefix(m[1], "mailto:"):
				continue
			case m[1] != "":
				target = filepath.Join(filepath.Dir(p), m[1])
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", p, m[1], err)
			} else if anchor != "" && !slices.Contains(anchorsOf(read(t, target)), anchor) {
				t.Errorf("%s links to the heading %s, which %s does not have", p, anchor, target)
			}
		}
	}
}

// anchorsOf returns the anchors for a page's headings.
func anchorsOf(page string) (anchors []string) {
	for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(page, ""), -1) {
		words := punctuation.ReplaceAllString(strings.ToLower(m[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	return anchors
}

func TestIndexLinksToEveryPage(t *testing.T) {
	index := read(t, "docs/README.md")
	for _, p := range documents(t) {
		name, isPage := strings.CutPrefix(p, "docs/")
		if isPage && name != "README.md" && !strings.Contains(index, "]("+name) {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

// Only the bootstrap guide's commands are run on real hosts, so the README must
// quote them.
func TestReadmeQuotesTheBootstrapGuide(t *testing.T) {
	commands := regexp.MustCompile(`(?m)^(mailraft boundary .*?) *#`).FindAllStringSubmatch(read(t, "README.md"), -1)
	if len(commands) == 0 {
		t.Fatal("the README doesn't bootstrap a cluster")
	}
	for _, m := range commands {
		if !strings.Contains(read(t, "docs/queue/install.md"), "\n"+m[1]) {
			t.Errorf("the bootstrap guide doesn't run %q", m[1])
		}
	}
}

var goPath = regexp.MustCompile("`((?:cmd|mailhost|member|smtpd|deliver|resubmit|admin|cluster|fsm|store|frontend|lab|internal)(?:/[a-z0-9]+)*)`")

// Packages mentioned in the documentation must exist.
func TestNamedPackagesExist(t *testing.T) {
	pages := []string{
		"README.md", "CONTRIBUTING.md", "docs/development/life-of-a-message.md", "docs/development/testing.md",
		"docs/development/style.md", "docs/development/extending.md", "docs/development/maintaining.md",
	}
	for _, p := range pages {
		var named []string
		for _, m := range goPath.FindAllStringSubmatch(read(t, p), -1) {
			named = append(named, m[1])
		}
		slices.Sort(named)
		for _, dir := range slices.Compact(named) {
			if _, err := os.Stat(dir); err != nil {
				t.Errorf("%s names the package %s: %v", p, dir, err)
			}
		}
	}
}

// functionLink matches a link from docs/development/life-of-a-message.md to a
// function or method.
var functionLink = regexp.MustCompile("\\[`(?:(\\w+)\\.)?(\\w+)`\\]\\(\\.\\./\\.\\./([^)]+\\.go)\\)")

// Each function mentioned in docs/development/life-of-a-message.md must be in
// the file that it links to.
func TestNamedFunctionsExist(t *testing.T) {
	links := functionLink.FindAllStringSubmatch(read(t, "docs/development/life-of-a-message.md"), -1)
	if len(links) == 0 {
		t.Fatal("docs/development/life-of-a-message.md names no function")
	}
	for _, m := range links {
		receiver, name, file := m[1], m[2], m[3]
		if receiver != "" {
			receiver = `\(\w+ \*?` + receiver + `\) `
		}
		declaration := regexp.MustCompile(`(?m)^func ` + receiver + name + `\(`)
		if !declaration.MatchString(read(t, file)) {
			t.Errorf("docs/development/life-of-a-message.md links to %s, but that file has no such function", m[0])
		}
	}
}

// The samples must have CRLF line endings, regardless of git's configuration.
func TestSampleMail(t *testing.T) {
	samples, err := filepath.Glob("testdata/mail/*.eml")
	if err != nil || len(samples) < 12 {
		t.Fatalf("%d samples (%v)", len(samples), err)
	}
	for _, p := range samples {
		text := read(t, p)
		if bare := strings.ReplaceAll(text, "\r\n", ""); strings.ContainsAny(bare, "\r\n\x00") {
			t.Errorf("%s has a bare CR or LF, or a NUL", p)
		}
		if !strings.HasSuffix(text, "\r\n") {
			t.Errorf("%s does not end with CRLF", p)
		}
	}
}

func documents(t *testing.T) []string {
	t.Helper()
	var all []string
	err := filepath.WalkDir(".", func(p string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && p != "." && (strings.HasPrefix(d.Name(), ".") || p == "bin") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(p, ".md") {
			all = append(all, p)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func read(t *testing.T, p string) string {
	t.Helper()
	b, err := os.ReadFile(p)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
