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

// lifeStep is a line in the list "What happened" on the page of a message. The list answers a user's question
// "where is my mail?": it tells the events that the members have recorded in plain sentences, and then what will
// happen next.
type lifeStep struct {
	Time        *timeText
	Mark        string // it names a symbol in marks
	Title, Text string
	Reply       string // another server has answered this
	Later       bool   // it has not happened yet
}

// describeLife turns the events of a message into steps, and adds the future steps. held is false if the boundary
// has only the record of the message, and not the message itself.
func describeLife(m moment, x *api.Message, held bool) (steps []lifeStep) {
	attempts := map[string]int{}
	for _, e := range x.Detail.Events {
		if step, ok := describeLifeEvent(x, &e, attempts); ok {
			step.Time = m.At(e.Time)
			steps = append(steps, step)
		}
	}

	for _, r := range x.Detail.Recipients {
		if r.State == api.StateRejected && r.Reply != nil {
			steps = append(steps, lifeStep{
				Time:  m.At(r.Done),
				Mark:  markNo,
				Title: "Rejected" + forRecipient(x, r.Address),
				Text:  formatRepeats(r.Attempts),
				Reply: r.Reply.String(),
			})
		}
	}

	return append(steps, describeFuture(m, x, held)...)
}

// describeLifeEvent returns the step for an event, or false for events that only matter to the members.
// attempts counts the deferrals of each recipient so far.
func describeLifeEvent(x *api.Message, e *api.Event, attempts map[string]int) (step lifeStep, ok bool) {
	who := forRecipient(x, e.Recipient)
	attempt := func(mark, title string) lifeStep {
		by := joinTexts(mail.Prefix("by ", e.Member), mail.Prefix("server ", e.Server))
		return lifeStep{Mark: mark, Title: title + who, Text: by, Reply: e.Text}
	}

	switch e.Event {
	case api.TrackReceive:
		text := fmt.Sprintf("From %s.", cmp.Or(joinTexts(x.Detail.Helo, e.Text), "an unknown client"))
		if len(x.Detail.Holders) > 0 {
			text += fmt.Sprintf(" Written to disk on %s before the 250 reply.", english.WordSeries(x.Detail.Holders, "and"))
		}
		return lifeStep{Mark: markOK, Title: "Accepted by " + e.Member, Text: text}, true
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
		return lifeStep{Mark: markOK, Title: "Taken over by another member" + who, Text: mail.Prefix("now handled by ", e.Member)}, true
	}

	step, ok = otherSteps[e.Event]
	step.Title += who
	step.Text = e.Describe()
	return step, ok
}

// otherSteps has the marks and titles of the other events that matter to administrators.
var otherSteps = map[api.EventName]lifeStep{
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

// describeFuture returns the next steps of a message. A finished message stays in the Safety Net for the hold time,
// so that it can be sent again. If only its record is left (held is false), nothing more will happen.
func describeFuture(m moment, x *api.Message, held bool) []lifeStep {
	switch {
	case !held:
		return nil
	case x.State == api.StateSafetyNet:
		text := "Its hold time expires."
		if hasRecipient(x, api.StateDelivered) {
			text += " It can be resubmitted until then."
		}
		return []lifeStep{{Mark: markNone, Later: true, Time: m.Minute(x.Detail.Expires), Title: "Will leave the Safety Net", Text: text}}
	case x.NextAttempt > m.Now:
		return []lifeStep{
			{Mark: markNone, Later: true, Time: m.At(x.NextAttempt), Title: "Next attempt in " + formatSpan(x.NextAttempt.Sub(m.Now))},
			{Mark: markNone, Later: true, Title: "Will bounce if all attempts fail"},
		}
	}
	return nil
}

// forRecipient names a recipient if the message has several.
func forRecipient(x *api.Message, address string) string {
	if x.RecipientsTotal < 2 {
		return ""
	}
	return mail.Prefix(" for ", address)
}

// formatRepeats says how often something has happened, or returns "" if it has happened only once.
func formatRepeats(n int) string {
	if n < 2 {
		return ""
	}
	return formatCount(n) + " times"
}

// joinTexts joins the texts that are not empty.
func joinTexts(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(s string) bool { return s == "" }), ", ")
}
