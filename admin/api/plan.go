package api

import (
	"fmt"

	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// PartialPlanWarning explains a [Plan] that has Partial set.
const PartialPlanWarning = "results are incomplete: the search timed out"

// Shortcomings describes the mail that p would leave out or delay.
func (p *Plan) Shortcomings() (list []string) {
	for _, r := range append([]Request{{RequestCounts: p.RequestCounts}}, p.Shadows...) {
		for _, g := range r.Gaps {
			list = append(list, "gap: "+g.Describe())
		}
		if n := r.CountSkipped(); n > 0 {
			list = append(list, english.Plural(n, "delivery", "")+" will be skipped")
		}
	}
	for _, w := range p.Waiting {
		list = append(list, w.Describe())
	}
	if p.Partial {
		list = append(list, PartialPlanWarning)
	}
	return list
}

// Describe says which mail is missing, and why.
func (g RequestGap) Describe() string {
	text := fmt.Sprintf("from %s to %s", g.Start, g.End) + phrase.Prefix(", Primary Safety Net on ", g.Member)
	if g.Count > 0 {
		return text + fmt.Sprintf(": no member has the message content for %s", english.Plural(g.Count, "delivery", ""))
	}
	if g.Purged {
		return text + ": an administrator purged some mail from this period; see: mailraft boundary events --object message"
	}
	return text + ": no longer in the Safety Net"
}

// Describe says what the deliveries are waiting for.
func (w RequestWait) Describe() string {
	text := fmt.Sprintf("%s must wait for %s", english.Plural(w.Count, "delivery", ""), w.Member)
	if w.ContentMissing {
		return text + " because no other member is known to have the message content"
	}
	return text + " to come back up, or for its shadow servers to take over after unresponsive-primary-timeout"
}
