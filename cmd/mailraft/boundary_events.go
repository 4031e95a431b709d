package main

import (
	"fmt"
	"net/url"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

func boundaryEventsCommand() *cli.Command {
	text := textFilter
	return &cli.Command{
		Name: "events", Usage: "list what happened to the boundary, and what administrators changed, the newest first",
		Description: "Events are kept for a year. If members or database copies fail and return very often, only the latest of these events are kept.\n" +
			example("mailraft boundary events --kind change --by anna --start 30d"),
		Flags: withMemberFlags([]cli.Flag{
			text("kind", "`KIND`, or several with commas: "+ops.List(api.BoundaryEventKinds)),
			text("by", "`NAME` of the administrator"),
			text("object", "`NAME` of an object, such as min-voters, m3 or DB1, or a kind of objects, such as parameter"),
			text("start", "happened at `TIME` or later, such as "+momentForms),
			text("end", "happened before `TIME`"),
			text("after", "happened after the event with this `INDEX`"),
			limitFlag(flagsFilter),
		}),
		Action: askMember(0, 0, listBoundaryEvents),
	}
}

func listBoundaryEvents(s *session) error {
	q := url.Values{}
	for _, name := range []string{"kind", "by", "object", "after", "limit"} {
		if s.IsSet(name) {
			q.Set(name, fmt.Sprint(s.Value(name)))
		}
	}
	for _, name := range []string{"start", "end"} {
		m, err := s.parseMoment(name)
		if err != nil {
			return err
		}
		if text, _ := m.MarshalText(); !m.IsZero() {
			q.Set(name, string(text))
		}
	}
	s.limitTable(q)
	return printList(s, apiPath("events"), q, listing[api.BoundaryEvent]{
		noun: "event", header: "time\tevent\tby\treason\tfrom\tto",
		id: func(e api.BoundaryEvent) string { return fmt.Sprint(e.Index) },
		row: func(_ mail.Time, e api.BoundaryEvent) []string {
			return []string{e.Time.String(), e.Text, orDash(e.By), orDash(truncateText(e.Reason, 60)), orDash(truncateText(e.From, 60)), orDash(truncateText(e.To, 60))}
		},
	})
}
