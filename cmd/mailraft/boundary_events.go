package main

import (
	"cmp"
	"net/url"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// boundaryEventsCommand returns "boundary events", which shows the cluster's
// history: what failed, and who changed what.
func boundaryEventsCommand() *cli.Command {
	return newQuery("events",
		"list cluster events and administrative changes\n"+
			"Events are kept for a year. If members or database copies are flapping, only the most recent of those events are kept.\n"+
			example("mailraft boundary events --kind change --made-by anna --newer-than 30d"),
		noArguments, listBoundaryEvents, newFilterFlags(api.EventFilterNames, api.BoundaryEventKinds)...)
}

func listBoundaryEvents(s *session) error {
	q, err := s.readFilterFlags(api.EventFilterNames...)
	if err != nil {
		return err
	}
	return printEvents(s, q)
}

// printEvents prints the events that match the API query q, with timestamps in
// the local time zone. A table shows only the newest events unless q sets its
// own limit.
func printEvents(s *session, q url.Values) error {
	s.setDefaultTableLimit(q)
	return printList(s, "/v1/events", q, listing[api.BoundaryEvent]{
		// The API returns the newest events first so that a limit drops the
		// oldest. Sort them by Raft log index to print them in chronological
		// order.
		compare: func(a, b api.BoundaryEvent) int { return cmp.Compare(a.Index, b.Index) },
		noun:    "event",
		header:  "time\tevent\tby\treason\tfrom\tto\tdetail",
		id:      func(e api.BoundaryEvent) any { return e.Index },
		row: func(_ mail.Time, e api.BoundaryEvent) cells {
			short := func(text string) string { return orDash(truncateText(localizeTimes(text), 60)) }
			return cells{
				e.Time, localizeTimes(e.Text), orDash(e.By),
				short(e.Reason), short(e.From), short(e.To), localizeTimes(e.Detail),
			}
		},
	})
}
