package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// timelineRow is an entry in the "What happened" timeline on a message's page.
// The timeline helps answer "where is my mail?" by describing the recorded
// events in plain language, followed by what will happen next.
type timelineRow struct {
	Time        *timeText
	Mark        string // status symbol; see marks
	Title, Text string
	Reply       string // the remote server's reply, if any
	Later       bool   // the step is in the future
}

// buildTimeline returns the past and future steps for message x. held is false
// if the cluster only has a tracking record and no longer has the message
// itself.
func buildTimeline(m snapshot, x *api.Message, held bool) (steps []timelineRow) {
	attempts := map[string]int{}
	for _, e := range x.Detail.Events {
		if step, ok := stepForEvent(x, &e, attempts); ok {
			step.Time = m.At(e.Time)
			steps = append(steps, step)
		}
	}

	for _, r := range x.Detail.Recipients {
		if r.State == api.StateRejected && r.Reply != nil {
			steps = append(steps, timelineRow{
				Time:  m.At(r.Done),
				Mark:  markNo,
				Title: "Rejected" + forRecipient(x, r.Address),
				Text:  formatRepeats(r.Attempts),
				Reply: r.Reply.String(),
			})
		}
	}

	return append(steps, futureSteps(m, x, held)...)
}

// stepForEvent returns the timeline step for e, or false if e is an internal
// event that shouldn't be shown. It updates attempts, a running count of
// deferrals per recipient.
func stepForEvent(x *api.Message, e *api.Event, attempts map[string]int) (step timelineRow, ok bool) {
	who := forRecipient(x, e.Recipient)
	attempt := func(mark, title string) timelineRow {
		by := joinTexts(mail.Prefix("by ", e.Member), mail.Prefix("server ", e.Server))
		return timelineRow{Mark: mark, Title: title + who, Text: by, Reply: e.Text}
	}

	switch e.Event {
	case api.TrackReceive:
		text := fmt.Sprintf("From %s.", cmp.Or(joinTexts(x.Detail.Helo, e.Text), "an unknown client"))
		if len(x.Detail.Holders) > 0 {
			text += fmt.Sprintf(" Written to disk on %s before the 250 reply.", english.WordSeries(x.Detail.Holders, "and"))
		}
		return timelineRow{Mark: markOK, Title: "Accepted by " + e.Member, Text: text}, true
	case api.TrackDefer, api.TrackDeferUncertain, api.TrackResubmitDefer:
		attempts[e.Recipient] += max(e.Times, 1)
		if e.Times > 1 {
			return attempt(markWarn, fmt.Sprintf("%d attempts deferred", e.Times)), true
		}
		return attempt(markWarn, fmt.Sprintf("Attempt %d deferred", attempts[e.Recipient])), true
	case api.TrackDeliver:
		return attempt(markOK, "Delivered"), true
	case api.TrackSend:
		return attempt(markOK, "Relayed to the next hop"), true
	case api.TrackDuplicate:
		return attempt(markOK, "Already in the mailbox"), true
	case api.TrackFail, api.TrackResubmitFail:
		return attempt(markNo, "Not delivered"), true
	case api.TrackTakeover:
		return timelineRow{Mark: markOK, Title: "Taken over by another member" + who, Text: mail.Prefix("now handled by ", e.Member)}, true
	}

	step, ok = otherSteps[e.Event]
	step.Title += who
	step.Text = e.Describe()
	return step, ok
}

// otherSteps gives the mark and title for the remaining events that appear in
// the timeline.
var otherSteps = map[api.EventName]timelineRow{
	api.TrackExpand:       {Mark: markNone, Title: "Group expanded"},
	api.TrackDSN:          {Mark: markOK, Title: "Sender notified"},
	api.TrackAdmin:        {Mark: markWarn, Title: "Changed by an administrator"},
	api.TrackRedirect:     {Mark: markAgain, Title: "Redirected"},
	api.TrackPoison:       {Mark: markNo, Title: "Suspended after causing internal errors"},
	api.TrackResubmit:     {Mark: markAgain, Title: "Resubmitted from the Safety Net"},
	api.TrackFilter:       {Mark: markNone, Title: "Changed by a mail filter"},
	api.TrackQuarantine:   {Mark: markWarn, Title: "Quarantined by a mail filter"},
	api.TrackDeliverStale: {Mark: markWarn, Title: "Delivered to a copy that was no longer active"},
}

// futureSteps returns what will happen to x next. A finished message can be
// resubmitted from the Safety Net until its hold time expires. If held is
// false, only the tracking record is left and there are no more steps.
func futureSteps(m snapshot, x *api.Message, held bool) []timelineRow {
	switch {
	case !held:
		return nil
	case x.State == api.StateSafetyNet:
		text := "Its hold time expires."
		if hasRecipient(x, api.StateDelivered) {
			text += " It can be resubmitted until then."
		}
		return []timelineRow{
			{Mark: markNone, Later: true, Time: m.Minute(x.Detail.Expires), Title: "Will leave the Safety Net", Text: text},
		}
	case x.NextAttempt > m.Now:
		return []timelineRow{
			{Mark: markNone, Later: true, Time: m.At(x.NextAttempt), Title: "Next attempt in " + formatSpan(x.NextAttempt.Sub(m.Now))},
			{Mark: markNone, Later: true, Title: "Will bounce if all attempts fail"},
		}
	}
	return nil
}

// forRecipient returns " for ADDRESS" if x has multiple recipients, and "" otherwise.
func forRecipient(x *api.Message, address string) string {
	if x.RecipientsTotal < 2 {
		return ""
	}
	return mail.Prefix(" for ", address)
}

// formatRepeats returns "N times", or "" if n is less than 2.
func formatRepeats(n int) string {
	if n < 2 {
		return ""
	}
	return formatCount(n) + " times"
}

// joinTexts joins the non-empty texts with commas.
func joinTexts(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(s string) bool { return s == "" }), ", ")
}
