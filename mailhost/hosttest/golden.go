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

// Golden files are meant to produce diffs that a reviewer can read. They record
// the state a command leaves behind rather than the order of its steps, omit
// comments, and for most sites show only the differences from BaseSite.

var rewrite = flag.Bool("rewrite", false, "regenerate the golden files")

// BaseSite is the recording that other sites are compared with. It was made
// from lab/hosts/testdata/site.sh on Debian 12.
const BaseSite = "dovecot-2.3"

// sites lists all recordings: BaseSite, its Debian 13 equivalent, and the
// setups in docs/pair/installers.md. A "-prepared" variant has that page's
// fixes applied.
var sites = []string{BaseSite, "dovecot-2.4", "Debian", "Debian-prepared", "ISPConfig", "ISPmail", "iRedMail", "iRedMail-prepared",
	"Mail-in-a-Box", "Modoboa"}

// maxDiffLines is the longest diff worth showing. Beyond that, the full result
// is easier to read.
const maxDiffLines = 150

// CompareSites runs scenario on a new Host for each recorded site, and compares
// the combined results with testdata/NAME.golden. An error from scenario is
// recorded in the golden file and doesn't fail the test.
func CompareSites(t *testing.T, name string, scenario func(*testing.T, *Host) (string, error)) {
	var all string
	results := map[string]string{}
	for _, site := range sites {
		t.Log("site", site) // no subtests: the golden file needs every site
		result, err := scenario(t, New(t, site))
		if err != nil {
			all += fmt.Sprintf("==== %s is refused\n%v\n\n", site, err)
			continue
		}

		// Show "X-prepared" as a diff against X, if X succeeded. Show any other
		// site as a diff against BaseSite.
		baseline := strings.TrimSuffix(site, "-prepared")
		if results[baseline] == "" {
			baseline = BaseSite
		}
		results[site] = result

		if difference := Diff(results[baseline], result); site != BaseSite && strings.Count(difference, "\n") <= maxDiffLines {
			all += fmt.Sprintf("==== %s, compared with %s\n%s\n", site, baseline, difference)
		} else {
			all += fmt.Sprintf("==== %s\n%s\n", site, result)
		}
	}
	Compare(t, name, all)
}

// randomText matches a host invitation token ("mailraft-host1.…"), a secret (26
// base32 characters) or a SHA-256 in hex. The last of these covers the HAProxy
// configuration's checksum, which changes whenever a comment does.
var randomText = regexp.MustCompile(`mailraft-host1\.[\w-]+|\b[A-Z2-7]{26}\b|\b[0-9a-f]{64}\b`)

// mask replaces the parts of text that vary between runs.
func mask(text string) string { return randomText.ReplaceAllString(text, "RANDOM") }

// Compare fails the test if text differs from testdata/NAME.golden, ignoring
// random values such as secrets. With the -rewrite flag, it updates the file
// first unless the test has already failed.
func Compare(t *testing.T, name, text string) {
	t.Helper()
	path, got := "testdata/"+name+".golden", []byte(mask(text))
	if *rewrite && !t.Failed() {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, _ := os.ReadFile(path) // a missing file shows up in the diff
	if d := diff.Diff(path, want, "now", got); d != nil {
		t.Errorf("if this change is intended, run \"make generate\":\n%s", d)
	}
}

// Diff returns the lines removed from old and added in text, grouped under the
// file or top-level section they belong to. It's a unified diff without line
// numbers or context, so that making the same change to both inputs doesn't
// affect the result.
func Diff(old, text string) (changed string) {
	old, text = mask(old), mask(text)
	oldLines := strings.SplitAfter(old, "\n")
	_, hunks, _ := strings.Cut(string(diff.Diff("", []byte(old), "", []byte(text))), "+++ \n")

	var consumed int // lines of old before the current line of the diff
	var lastHeading string
	// isInChange is set if the previous line was added or removed. We never
	// print a heading in the middle of such a run.
	var isInChange bool
	for line := range strings.Lines(hunks) {
		switch line[0] {
		case '@':
			_, _ = fmt.Sscanf(line, "@@ -%d", &consumed) // a hunk header, which numbers lines from 1
			consumed = max(consumed-1, 0)
		case ' ':
			consumed++
		default:
			if heading := findHeading(oldLines[:consumed]); !isInChange && heading != lastHeading {
				changed, lastHeading = changed+"  "+heading, heading
			}
			changed += line[:1] + " " + line[1:]
			if line[0] == '-' {
				consumed++
			}
		}
		isInChange = line[0] == '-' || line[0] == '+'
	}
	return changed
}

// findHeading returns the opening line of the top-level section that is still
// open at the end of lines, such as "service lmtp {". If there isn't one, it
// returns the last "== NAME" heading, as written by the Describe methods.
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
	// an unindented line that opens a section, such as "service lmtp {"
	outerSection = regexp.MustCompile(`^\S.*\{\n`)
	// a blank line, a comment line, or a trailing " # comment"
	commentOrBlank = regexp.MustCompile(`(?m)^[ \t]*(#.*)?\n| # .*`)
	// a comma followed by a key, such as ,"hosts":
	jsonField = regexp.MustCompile(`,("[a-z_]+":)`)
	// The list in "dport != { 24, 8125, }". Many firewall rules repeat it, so
	// DescribeFiles abbreviates it to INNER.
	internalPorts = regexp.MustCompile(`dport != \{ ([^}]*), \}`)
)

// DescribeFiles returns the name, mode and contents of every file under dir.
// Comments and blank lines are removed, and JSON and nftables files are
// reformatted for readable diffs.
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
		case strings.HasSuffix(name, ".nft") && internalPorts.MatchString(text):
			list := internalPorts.FindStringSubmatch(text)[1]
			text = "INNER = " + list + "\n" + strings.ReplaceAll(text, list, "INNER")
		case strings.HasSuffix(name, ".json"):
			text = jsonField.ReplaceAllString(strings.ReplaceAll(text, "},{", "},\n  {"), ",\n $1")
		}
		all += fmt.Sprintf("== %s/%s %v\n%s", dir, name, info.Mode(), text)
		return err
	}))
	return all
}

// DescribePostfix returns the fake Postfix's main.cf, sorted, and its master.cf
// with each service option on its own line.
func (h *Host) DescribePostfix() string {
	parameters := strings.Join(slices.Sorted(strings.Lines(h.Outputs["postconf -n"])), "")
	return "== main.cf\n" + parameters + "== master.cf\n" + strings.ReplaceAll(h.Outputs["postconf -M"], " -o ", "\n  -o ")
}

// DescribeChanges returns the state-changing commands that have run since the
// last call, sorted and deduplicated.
func (h *Host) DescribeChanges() string {
	commands := slices.Compact(slices.Sorted(slices.Values(h.Changes)))
	h.Changes = nil
	return "== commands, sorted\n" + strings.Join(append(commands, ""), "\n")
}
