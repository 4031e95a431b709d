package main

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// trackCommand returns "message track", which finds out what happened to a
// message. It searches the members' tracking records.
func trackCommand() *cli.Command {
	return newQuery("track [WORD...|ID|<MESSAGE-ID>]",
		"trace accepted or rejected mail, even weeks later\n"+
			"Given only an ID, prints that message's events. Otherwise, lists the most recent matching messages.\n"+
			"Each WORD matches all or part of an address or the subject. "+
			"Use \"since\" or \"before\" followed by a time to narrow the search.\n"+
			example("mailraft message track anna@example.org invoice since friday"),
		anyArguments, trackMessages, filterFlags()...)
}

// trackMessages implements "message track". The arguments are free text, such
// as "invoice since friday". They're converted to query parameters, and any
// filter flags override them.
func trackMessages(s *session) error {
	flags, err := s.readFilterFlags(api.FilterNames...)
	if err != nil {
		return err
	}

	text := strings.Join(s.Args().Slice(), " ")
	q := api.ParseSearch(text, time.Now())
	if s.Args().Present() && len(q) == 0 { // probably an unset variable in a script
		return usageError("%q contains no search terms", text)
	}
	maps.Copy(q, flags)

	// Given only a queue ID or a <Message-ID>, show that message's events,
	// which come from /v1/tracking/events. Treat anything else as a search, which uses
	// /v1/tracking.
	isOnlyTerm := len(flags) == 0 && len(strings.Fields(text)) == 1
	switch {
	case isOnlyTerm && q.Has("id"):
	case isOnlyTerm && strings.HasPrefix(text, "<") && strings.Contains(text, "@"):
		q = url.Values{"message_id": {text}}
	default:
		return searchTracking(s, text, flags, q)
	}

	return printList(s, "/v1/tracking/events", q, listing[api.Event]{
		noun:   "event",
		header: eventHeader,
		row:    eventRow,
		id:     func(e api.Event) any { return e.Message },
	})
}

// searchTracking prints one row per matching message, oldest first. It then
// explains any gaps in the results, such as a member that didn't respond. q combines
// text and flags.
func searchTracking(s *session, text string, flags, q url.Values) error {
	found, err := api.Search(text, flags, time.Now(), func(q url.Values) (api.Tracked, error) {
		return get[api.Tracked](s, "/v1/tracking", q)
	})
	if err != nil {
		return err
	}

	if s.output == outputID || s.output == outputJSONLines {
		if found.More || len(found.DescribeGaps()) > 0 {
			s.errs.println("mailraft: the list is incomplete; run without --output to see why")
		}
		for _, m := range found.Items {
			if err := printDocument(s, m, m.ID, nil /* printText */); err != nil {
				return err
			}
		}
		return nil
	}

	return printDocument(s, found, nil /* id */, func(w screen) {
		t := newTable(w, "time\tid\tclient\tsender\trecipient\tresult\tsubject\treply")
		for _, m := range slices.Backward(found.Items) {
			t.addRow(trackingRow(m, q)...)
		}
		t.Flush()

		w.printf("%d found", len(found.Items))
		if found.TimedOut {
			// found.Next is the queue ID at which the search stopped, and IDs
			// contain a timestamp.
			reached := formatTime(found.Next.Time().Add(time.Second)) // round up, since formatTime truncates
			w.printf(" so far; the search timed out; to continue, add --older-than %s", reached)
		} else if found.More {
			w.printf("; use --limit N or --older-than TIME to show more")
		}
		if found.Since != 0 {
			w.printf("; records go back to %s", formatTime(found.Since))
		}
		w.println()

		if len(found.Items) == 0 && s.NArg() > 1 {
			w.println("every word must appear in the sender, a recipient or the subject; try fewer words")
		}
		for _, gap := range found.DescribeGaps() {
			w.println(gap)
		}
	})
}

// trackingRow summarizes m. If it has several recipients, the row shows the one
// that q searched for, or else the one with the worst result.
func trackingRow(m api.Message, q url.Values) cells {
	others := len(m.Detail.Recipients) - 1
	// If q names a recipient, this drops all the others.
	m = m.ForRecipient(q)
	subject := truncateText(orDash(m.Subject), 50)
	if hasNoRecipient := others < 0; hasNoRecipient {
		return cells{m.Accepted, m.ID, m.Detail.Client, senderText(m.Sender), "-", m.State, subject}
	}

	r := api.WorstRecipient(m.Detail.Recipients)
	at := m.Accepted
	recipient := truncateText(orDash(r.Address), 40)
	result := string(r.State)
	reply := ""
	if others > 0 {
		recipient += fmt.Sprintf(" (+%d)", others)
	}
	if r.State == api.StateRejected {
		// Repeated rejections share one record, so m.Accepted may be the time
		// of an attempt up to an hour earlier. Show the latest one.
		at = r.Done
		if r.Attempts > 1 {
			result += fmt.Sprintf(" %d times", r.Attempts)
		}
	}
	result += phrase.Prefix(", resubmitted: ", r.DescribeResubmission())
	if r.Reply != nil {
		reply = truncateText(r.Reply.String(), 80)
	}

	return cells{at, m.ID, m.Detail.Client, senderText(m.Sender), recipient, result, subject, reply}
}
