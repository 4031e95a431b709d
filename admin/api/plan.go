package api

import (
	"fmt"
	"strings"

	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file describes resubmit requests and their dry runs, so that the command line
// and the console say the same.

// Summary describes the deliveries that f selects, apart from the time range.
func (f RequestFilter) Summary() string {
	var parts []string
	add := func(name, value string) {
		if value != "" {
			parts = append(parts, name+" "+value)
		}
	}
	add("message", f.DescribeIDs())
	add("database", f.Database)
	add("recipient", strings.Join(f.Recipients, " or "))
	add("sender", f.Sender)
	add("message-id", f.MessageID)
	add("mail not restored by request", f.Unrestored)
	if f.Relayed {
		parts = append(parts, f.RelayFilter.Describe())
	}
	if f.Bounced {
		parts = append(parts, "bounced mail")
	}
	return strings.Join(parts, ", ")
}

// Percent formats r's progress.
func (r Request) Percent() string { return fmt.Sprintf("%d%%", int(100*r.Progress)) }

// PartialPlanWarning explains a [Plan] that has Partial set.
const PartialPlanWarning = "results are incomplete: the search timed out"

// Deliveries returns the number of deliveries that p would repeat, including those
// that have to wait for a member.
func (p *Plan) Deliveries() int {
	n := p.Total.Sent
	for _, w := range p.Waiting {
		n += w.Count
	}
	return n
}

// Shortcomings describes the mail that p would leave out or delay.
func (p *Plan) Shortcomings() []string {
	list := Shortcomings(Request{RequestCounts: p.RequestCounts, Waiting: p.Waiting}, p.Shadows)
	if p.Partial {
		list = append(list, PartialPlanWarning)
	}
	return list
}

// Shortcomings describes the mail that r and its shadow requests leave out or delay.
func Shortcomings(r Request, shadows []Request) (list []string) {
	for _, part := range append([]Request{r}, shadows...) {
		for _, g := range part.Gaps {
			list = append(list, "gap: "+g.Describe())
		}
		for _, skipped := range part.Skipped {
			if skipped.Reason != SkipAlreadySent {
				list = append(list, english.Plural(skipped.Count, "delivery", "")+" skipped: "+skipped.Reason.Describe())
			}
		}
	}
	for _, w := range r.Waiting {
		list = append(list, w.Describe())
	}
	return list
}

// Describe explains why a delivery is skipped.
func (r SkipReason) Describe() string { return skipReasonTexts[r] }

var skipReasonTexts = map[SkipReason]string{
	SkipAlreadySent: "this request already resubmits the message to the same mailbox",
	SkipInProgress:  "another request is resubmitting the message",
	SkipMoved:       "the mailbox has moved to another database",
	SkipRemoved:     "the mailbox no longer exists",
	SkipExternal:    "the recipient is not a mailbox in this cluster",
	SkipAlias:       "the address is now an alias and may belong to someone else",
	SkipReused:      "the mailbox was removed and added again, and may belong to someone else",
	SkipResent:      "an earlier request has resent the message; to send it once more, use --allow-duplicates",
	SkipUnknown:     "the next hop said that the recipient does not exist",
	SkipForbidden:   "the application may no longer send to the recipient",
	SkipUnrouted:    "the address is now local, or has no route",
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
