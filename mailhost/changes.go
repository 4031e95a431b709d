package mailhost

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"mailraft/mailhost/dovecot"

	"github.com/dustin/go-humanize/english"
)

// The commands rewrite files of other programs as root. They print each change, so that the administrator can check it first.

// printFileChanges prints the lines that are removed from each file and added to it.
func printFileChanges(w io.Writer, setup *dovecot.Setup, plan *dovecot.Plan) {
	fmt.Fprintf(w, "Dovecot %s with %s: %s to change.\n", setup.Version, setup.Config, english.Plural(len(plan.Files), "file", ""))
	for _, f := range plan.Files {
		fmt.Fprintf(w, "\n%s\n", f.Path)
		if f.IsBinary {
			fmt.Fprintln(w, "  (a copy of a program; only root can read it)")
			continue
		}
		if isSecret := f.Mode&0o004 == 0; isSecret { // other users may not read the file
			fmt.Fprintln(w, "  (the secret; only root can read it)")
			continue
		}
		printMissingLines(w, "- ", f.Old, f.New)
		printMissingLines(w, "+ ", f.New, f.Old)
	}
	fmt.Fprintln(w)
}

// printNotes prints what the administrator should know about a plan.
func printNotes(w io.Writer, plan *dovecot.Plan) {
	for _, note := range plan.Notes {
		fmt.Fprintln(w, "Note:", note)
	}
}

// printMissingLines prints the lines of text that other lacks.
func printMissingLines(w io.Writer, mark, text, other string) {
	others := strings.Split(other, "\n")
	for _, line := range strings.Split(text, "\n") {
		if !slices.Contains(others, line) {
			fmt.Fprintln(w, mark+line)
		}
	}
}
