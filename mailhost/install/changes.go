package install

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"mailraft/mailhost/dovecot"

	"github.com/dustin/go-humanize/english"
	"github.com/rogpeppe/go-internal/diff"
)

// The commands rewrite files of other programs as root. They print each change, so that the administrator can check it first.

// printFileChanges prints the diff of each file that other users may read.
func printFileChanges(w io.Writer, setup *dovecot.Setup, plan *dovecot.Plan) {
	fmt.Fprintf(w, "Dovecot %s (%s): %s to change.\n", setup.Version, setup.Config, english.Plural(len(plan.Files), "file", ""))
	for _, f := range plan.Files {
		switch isSecret := f.Mode&0o004 == 0; { // other users may not read the file
		case f.IsBinary:
			fmt.Fprintf(w, "\n%s\n  (binary file; readable only by root)\n", f.Path)
		case isSecret:
			fmt.Fprintf(w, "\n%s\n  (contains the secret; readable only by root)\n", f.Path)
		default:
			printDiff(w, f.Path, f.Old, f.New)
		}
	}
	fmt.Fprintln(w)
}

// printNotes prints what the administrator should know about a plan.
func printNotes(w io.Writer, plan *dovecot.Plan) {
	for _, note := range plan.Notes {
		fmt.Fprintln(w, "Note:", note)
	}
}

// printDiff prints the change of a file as a unified diff, or nothing if the texts are equal. It hides the values in the lines
// of context, because the administrator's settings may have a password there.
func printDiff(w io.Writer, path, old, text string) {
	unified := diff.Diff(path, []byte(old), path, []byte(text))
	if _, lines, differs := strings.Cut(string(unified), "\n"); differs { // the first line only repeats the path
		fmt.Fprint(w, "\n", unchangedSetting.ReplaceAllString(lines, "$1 ..."))
	}
}

var unchangedSetting = regexp.MustCompile(`(?m)^( .*?=).+`)
