package docs_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	codeBlock  = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```")
	recipeLink = regexp.MustCompile(`Follow \[([^]]+)\]\(services\.md#[\w-]+\) on (both servers|all three hosts)`)
	hostsNamed = map[string]int{"both servers": 2, "all three hosts": 3}
)

// subsectionHosts is the number of hosts that run the blocks under each
// subheading of a recipe. Zero means that they aren't part of the initial setup.
var subsectionHosts = map[string]int{
	"Stop MariaDB replication": 0,
	"Choose the Redis primary": 1,
}

// TestWalkthroughEffort checks the published number of commands and files
// against the walkthrough and the recipes that it tells the reader to follow.
func TestWalkthroughEffort(t *testing.T) {
	setup, _, _ := strings.Cut(read(t, "docs/pair/install-by-hand.md"), "\n## Replace a server")
	var total effort
	total.add(setup, 1)

	for _, m := range recipeLink.FindAllStringSubmatch(setup, -1) {
		_, recipe, found := strings.Cut(read(t, "docs/pair/services.md"), "\n## "+m[1]+"\n")
		if !found {
			t.Fatalf("docs/pair/services.md has no recipe %q", m[1])
		}
		recipe, _, _ = strings.Cut(recipe, "\n## ")

		sections := strings.Split(recipe, "\n### ")
		total.add(sections[0], hostsNamed[m[2]])
		for _, section := range sections[1:] {
			title, _, _ := strings.Cut(section, "\n")
			hosts, isKnown := subsectionHosts[title]
			if !isKnown && codeBlock.MatchString(section) {
				t.Errorf("add %q to subsectionHosts", title)
			}
			if hosts > 0 {
				total.add(section, hosts)
			}
		}
	}

	want := fmt.Sprintf("%d commands and %d files", total.commands, total.files)
	published := regexp.MustCompile(`\d+ commands and \d+ files`)
	if got := published.FindAllString(setup, -1); !slices.Equal(got, []string{want}) {
		t.Errorf("the page says %q, but its steps take %s", got, want)
	}
}

// effort counts command lines and edited files, once for each host.
type effort struct{ commands, files int }

// add counts the code blocks in text. Each applies to defaultHosts hosts,
// unless its comments say where to run it.
func (e *effort) add(text string, defaultHosts int) {
	for _, m := range codeBlock.FindAllStringSubmatch(text, -1) {
		language, block, hosts := m[1], m[2], defaultHosts
		switch {
		case language != "": // sample output
			continue
		case strings.Contains(block, "# on both servers"):
			hosts = 2
		case strings.Contains(block, "# on mbx"):
			hosts = 1
		}

		if strings.HasPrefix(block, "# /") {
			e.files += hosts
			continue
		}
		for line := range strings.Lines(block) {
			if command, _, _ := strings.Cut(line, "#"); strings.TrimSpace(command) != "" {
				e.commands += hosts
			}
		}
	}
}
