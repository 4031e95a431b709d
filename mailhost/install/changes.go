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

// The commands rewrite other programs' files as root, so they print each change
// for the admin to review.

// printFileChanges prints a diff for each Dovecot file that plan would change.
// It omits the contents of binary files, and of files that aren't
// world-readable because those hold the pair's shared secret.
func printFileChanges(w io.Writer, setup *dovecot.Setup, plan *dovecot.Plan) {
	fmt.Fprintf(w, "Dovecot %s (%s): %s to change.\n", setup.Version, setup.Config, english.Plural(len(plan.Files), "file", ""))
	for _, f := range plan.Files {
		switch isSecret := f.Mode&0o004 == 0; {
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

// printNotes prints plan's notes for the admin.
func printNotes(w io.Writer, plan *dovecot.Plan) {
	for _, note := range plan.Notes {
		fmt.Fprintln(w, "Note:", note)
	}
}

// printDiff prints a unified diff between two versions of the file at path, or
// nothing if they're equal. Values in context lines are masked, because the
// admin's settings may include passwords.
func printDiff(w io.Writer, path, oldText, newText string) {
	unified := diff.Diff(path, []byte(oldText), path, []byte(newText))
	if _, lines, differs := strings.Cut(string(unified), "\n"); differs { // drop the "diff PATH PATH" header
		fmt.Fprint(w, "\n", unchangedSetting.ReplaceAllString(lines, "$1 ..."))
	}
}

// unchangedSetting matches a diff context line (one that starts with a space)
// that assigns a value. Group 1 ends at the first "=", so printDiff turns "
// password = hunter2" into " password = ...".
var unchangedSetting = regexp.MustCompile(`(?m)^( .*?=).+`)
