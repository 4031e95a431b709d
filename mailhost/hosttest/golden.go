package hosttest

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/system"

	"github.com/rogpeppe/go-internal/diff"
)

// A reviewer must be able to read the change of a golden file. So these files have the state that a command leaves instead of
// the order of its steps, no comments, and for most sites only what differs from BaseSite.

var rewrite = flag.Bool("rewrite", false, "regenerate the golden files")

// BaseSite is lab/hosts/testdata/site.sh on Debian 12.
const BaseSite = "dovecot-2.3"

// sites also has that site on Debian 13, and those of docs/install/installers.md. A prepared site has got the remedies of that page.
var sites = []string{BaseSite, "dovecot-2.4", "Debian", "Debian-prepared", "ISPConfig", "ISPmail", "iRedMail", "iRedMail-prepared",
	"Mail-in-a-Box", "Modoboa"}

// readableDiff is the number of changed lines above which the whole result is easier to read.
const readableDiff = 150

// CompareSites runs a scenario on each recorded site, and compares the results or refusals with a golden file.
func CompareSites(t *testing.T, name string, scenario func(*testing.T, *Host) (string, error)) {
	var all string
	results := map[string]string{}
	for _, site := range sites {
		t.Log("site", site) // no subtest, because the golden file needs all sites
		result, err := scenario(t, New(t, site))
		if err != nil {
			all += fmt.Sprintf("==== %s is refused\n%v\n\n", site, err)
			continue
		}

		model := strings.TrimSuffix(site, "-prepared")
		if results[model] == "" {
			model = BaseSite
		}
		results[site] = result

		if difference := Diff(results[model], result); site != BaseSite && strings.Count(difference, "\n") <= readableDiff {
			all += fmt.Sprintf("==== %s, compared with %s\n%s\n", site, model, difference)
		} else {
			all += fmt.Sprintf("==== %s\n%s\n", site, result)
		}
	}
	Compare(t, name, all)
}

// randomText matches secrets, tokens, and the checksum of HAProxy's file, which changes with its comments.
var randomText = regexp.MustCompile(`mailraft-host1\.[\w-]+|\b[A-Z2-7]{26}\b|\b[0-9a-f]{64}\b`)

// mask replaces the parts of a text that differ from run to run.
func mask(text string) string { return randomText.ReplaceAllString(text, "RANDOM") }

// Compare compares a text with testdata/NAME.golden.
func Compare(t *testing.T, name, text string) {
	t.Helper()
	path, got := "testdata/"+name+".golden", []byte(mask(text))
	if *rewrite && !t.Failed() {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, _ := os.ReadFile(path) // the diff shows a missing file
	if d := diff.Diff(path, want, "now", got); d != nil {
		t.Errorf("if this change is intended, run \"make generate\":\n%s", d)
	}
}

// Diff returns the removed and added lines, each below the file or outermost section that has it. It has no line numbers and no
// other context, so that a change to both texts leaves it as it is.
func Diff(old, text string) (changed string) {
	old, text = mask(old), mask(text)
	oldLines := strings.SplitAfter(old, "\n")
	_, hunks, _ := strings.Cut(string(diff.Diff("", []byte(old), "", []byte(text))), "+++ \n")

	var passed int // lines of old
	var lastHeading string
	var isInChange bool
	for line := range strings.Lines(hunks) {
		switch line[0] {
		case '@':
			_, _ = fmt.Sscanf(line, "@@ -%d", &passed) // each header begins so
			passed = max(passed-1, 0)
		case ' ':
			passed++
		default:
			if heading := findHeading(oldLines[:passed]); !isInChange && heading != lastHeading {
				changed, lastHeading = changed+"  "+heading, heading
			}
			changed += line[:1] + " " + line[1:]
			if line[0] == '-' {
				passed++
			}
		}
		isInChange = line[0] == '-' || line[0] == '+'
	}
	return changed
}

// findHeading returns the outermost section that is open after some lines, or else the last line that begins with "==".
func findHeading(lines []string) string {
	isClosed := false
	for _, line := range slices.Backward(lines) {
		isClosed = isClosed || line == "}\n"
		if strings.HasPrefix(line, "==") || !isClosed && outerSection.MatchString(line) {
			return line
		}
	}
	return ""
}

var (
	outerSection   = regexp.MustCompile(`^\S.*\{\n`)
	commentOrBlank = regexp.MustCompile(`(?m)^[ \t]*(#.*)?\n| # .*`)
	jsonField      = regexp.MustCompile(`,("[a-z_]+":)`)
	innerPorts     = regexp.MustCompile(`dport != \{ ([^}]*), \}`) // many rules of the firewall repeat this list
)

// DescribeFiles returns the name, mode and text of each file below a directory.
func (h *Host) DescribeFiles(dir string) (all string) {
	h.Must(fs.WalkDir(os.DirFS(system.Path(dir)), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		h.Must(err)
		content, err := system.ReadFile(dir + "/" + name)

		text := commentOrBlank.ReplaceAllString(string(content)+"\n", "")
		switch {
		case strings.HasSuffix(name, ".nft") && innerPorts.MatchString(text):
			list := innerPorts.FindStringSubmatch(text)[1]
			text = "INNER = " + list + "\n" + strings.ReplaceAll(text, list, "INNER")
		case strings.HasSuffix(name, ".json"):
			text = jsonField.ReplaceAllString(strings.ReplaceAll(text, "},{", "},\n  {"), ",\n $1")
		}
		all += fmt.Sprintf("== %s/%s %v\n%s", dir, name, info.Mode(), text)
		return err
	}))
	return all
}

// DescribePostfix returns main.cf and master.cf, with a line for each option of a service.
func (h *Host) DescribePostfix() string {
	parameters := strings.Join(slices.Sorted(strings.Lines(h.Answers["postconf -n"])), "")
	return "== main.cf\n" + parameters + "== master.cf\n" + strings.ReplaceAll(h.Answers["postconf -M"], " -o ", "\n  -o ")
}

// DescribeChanges returns Changes as a sorted set, and empties that list.
func (h *Host) DescribeChanges() string {
	commands := slices.Compact(slices.Sorted(slices.Values(h.Changes)))
	h.Changes = nil
	return "== commands, sorted\n" + strings.Join(append(commands, ""), "\n")
}
