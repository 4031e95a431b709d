package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// timelineRow is an entry in the "What happened" timeline on a message's page.
// The timeline helps answer "where is my mail?" by describing the recorded
// events in plain language, followed by what will happen next.
type timelineRow struct {
	Time        *timeText
	Mark        string // status symbol; see marks
	Title, Text string
	Reply       string // for a delivery attempt or rejection, the SMTP reply
	Later       bool   // the row describes something that hasn't happened yet
}

// buildTimeline returns the rows for msg: its events, any rejections and
// resubmissions, and what will happen next. isStored is false if the message itself
// is gone and the cluster only has its tracking record.
func buildTimeline(snap snapshot, msg *api.Message, isStored bool) (rows []timelineRow) {
	deferrals := map[string]int{}
	for _, e := range msg.Detail.Events {
		if row, ok := rowForEvent(msg, &e, deferrals); ok {
			row.Time = snap.At(e.Time)
			rows = append(rows, row)
		}
	}

	// A rejection is recorded as a recipient's state rather than as an event.
	// Repeated rejections share one record, so r.Attempts counts them and
	// r.Done is the time of the latest.
	for _, r := range msg.Detail.Recipients {
		if r.State == api.StateRejected && r.Reply != nil {
			rows = append(rows, timelineRow{
				Time:  snap.At(r.Done),
				Mark:  markNo,
				Title: "Rejected" + forRecipient(msg, r.Address),
				Text:  formatRepeats(r.Attempts),
				Reply: r.Reply.String(),
			})
		}
	}

	for _, id := range msg.Detail.Resubmitted {
		rows = append(rows, timelineRow{Time: snap.At(id.Time()), Mark: markAgain, Title: "Resubmitted as " + id.String()})
	}

	return append(rows, futureRows(snap, msg, isStored)...)
}

// rowForEvent returns the timeline row for e, or false if e is an internal
// event that shouldn't be shown. It updates deferrals, a running count of
// deferrals per recipient.
func rowForEvent(msg *api.Message, e *api.Event, deferrals map[string]int) (row timelineRow, ok bool) {
	who := forRecipient(msg, e.Recipient)
	attemptRow := func(mark, title string) timelineRow {
		by := joinTexts(phrase.Prefix("by ", e.Member), phrase.Prefix("server ", e.Server))
		return timelineRow{Mark: mark, Title: title + who, Text: by, Reply: e.Text}
	}

	switch e.Event {
	case api.TrackReceive:
		// For this event, e.Text describes the client, starting with its
		// address. If msg is one piece of a larger message, it names
		// the original message instead.
		text := fmt.Sprintf("From %s.", cmp.Or(joinTexts(msg.Detail.Helo, e.Text), "an unknown client"))
		if !msg.Parent.IsZero() {
			text = fmt.Sprintf("Split from message %s, which has many recipients.", msg.Parent)
		}
		if len(msg.Detail.Holders) > 0 {
			text += fmt.Sprintf(" Written to disk on %s before the 250 reply.", english.WordSeries(msg.Detail.Holders, "and"))
		}
		return timelineRow{Mark: markOK, Title: "Accepted by " + e.Member, Text: text}, true
	case api.TrackDefer, api.TrackDeferUncertain, api.TrackResubmitDefer:
		// One event can stand for several deferrals, which e.Times counts.
		deferrals[e.Recipient] += max(e.Times, 1)
		if e.Times > 1 {
			return attemptRow(markWarn, fmt.Sprintf("%d attempts deferred", e.Times)), true
		}
		return attemptRow(markWarn, fmt.Sprintf("Attempt %d deferred", deferrals[e.Recipient])), true
	case api.TrackDeliver:
		return attemptRow(markOK, "Delivered"), true
	case api.TrackSend:
		return attemptRow(markOK, "Relayed to the next hop"), true
	case api.TrackDuplicate:
		return attemptRow(markOK, "Already in the mailbox"), true
	case api.TrackFail, api.TrackResubmitFail:
		return attemptRow(markNo, "Not delivered"), true
	case api.TrackTakeover:
		text := phrase.Prefix("now handled by ", e.Member)
		return timelineRow{Mark: markOK, Title: "Taken over by another member" + who, Text: text}, true
	}

	row, ok = otherRows[e.Event]
	row.Title += who
	row.Text = e.Describe()
	return row, ok
}

// otherRows gives the mark and title for the remaining events that appear in
// the timeline.
var otherRows = map[api.EventName]timelineRow{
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

// futureRows returns what will happen to msg next. A queued message will be
// retried. A finished one stays in the Safety Net until its hold time expires,
// and can be resubmitted until then if it reached a mailbox.
func futureRows(s snapshot, msg *api.Message, isStored bool) []timelineRow {
	switch {
	case !isStored:
		return nil
	case msg.State == api.StateSafetyNet:
		text := "Its hold time expires."
		if hasRecipient(msg, api.StateDelivered) {
			text += " It can be resubmitted until then."
		}
		return []timelineRow{
			{Mark: markNone, Later: true, Time: s.Minute(msg.Detail.Expires), Title: "Will leave the Safety Net", Text: text},
		}
	case msg.Suspension != "":
		return []timelineRow{{Mark: markWarn, Later: true, Title: "Waits until it is resumed", Text: msg.Suspension}}
	case msg.NextAttempt > s.Now:
		return []timelineRow{
			{Mark: markNone, Later: true, Time: s.At(msg.NextAttempt), Title: "Next attempt in " + formatSpan(msg.NextAttempt.Sub(s.Now))},
			{Mark: markNone, Later: true, Title: "Will bounce if all attempts fail"},
		}
	}
	return nil
}

// forRecipient returns " for ADDRESS", or "" if address is empty or msg has
// only one recipient.
func forRecipient(msg *api.Message, address string) string {
	if msg.RecipientsTotal < 2 {
		return ""
	}
	return phrase.Prefix(" for ", address)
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
