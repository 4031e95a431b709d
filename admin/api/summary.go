package api

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"mailraft/internal/mail"
)

// WriteSummary writes the top of the status as text for people: the headline, the answers to its
// questions, the commands that help, and the health with all problems. The command "status" and the alerts
// share this text.
func (st *Status) WriteSummary(w io.Writer) {
	fmt.Fprintf(w, "%s\n\n", st.Headline.Text)

	// The answers of a site get their whole questions, because "failover  Yes" would read as if there had been one.
	if site := st.Answers.ListForSite(); site != nil {
		st.writeAnswers(w, site, func(a NamedAnswer) string { return a.Question })
		fmt.Fprintln(w)
	}
	st.writeAnswers(w, st.Answers.ListForMail(), func(a NamedAnswer) string { return a.Name })

	if len(st.Actions) > 0 {
		fmt.Fprintln(w, "\nWhat to do:")
	}
	for _, a := range st.Actions {
		fmt.Fprintf(w, "\n  # %s\n  %s\n", a.Describe(), a.Command)
	}

	b := &st.Boundary
	fmt.Fprintf(w, "\nCluster %s is %s: %d of %d voters up, %d can fail\n", b.Name, st.Health, b.VotersUp, b.Voters, b.Tolerance)
	for _, r := range slices.Concat(st.Reasons, st.Warnings) {
		fmt.Fprintln(w, "  "+r)
	}
}

// writeAnswers writes a table of answers, whose first column comes from labelOf.
func (st *Status) writeAnswers(w io.Writer, answers []NamedAnswer, labelOf func(NamedAnswer) string) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, a := range answers {
		word := a.Short
		if a.Since != 0 {
			word += " (for " + mail.FormatDuration(max(st.Now().Sub(a.Since), 0).Round(time.Second)) + ")"
		}
		fmt.Fprintf(t, "  %s\t%s\t%s\n", labelOf(a), word, a.Text)
	}
	_ = t.Flush() // the caller notices errors of w
}

// Describe returns what the command is for, where to run it, and what follows.
func (a *Action) Describe() string {
	text := a.Label
	if a.Host != "" {
		text += " (on " + a.Host + ")"
	}
	return text + mail.Prefix(". ", a.Effect)
}
