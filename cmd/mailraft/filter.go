package main

import (
	"net/url"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// filterFlags select messages.
func filterFlags() []cli.Flag {
	text := textFilter
	return []cli.Flag{
		text("sender", "`ADDRESS` of the sender, @DOMAIN, or <> for the null reverse-path; * matches any text"),
		text("recipient", "`ADDRESS` of a recipient, or @DOMAIN; * matches any text"),
		text("user", "`NAME` with which the sender authenticated; * matches any text"),
		text("message-id", "`ID` in the Message-ID field"),
		text("database", "`NAME` of the recipient's mailbox database"),
		text("queue", "`NAME` of the recipient's queue, as \"queue list\" shows it, or of a next hop, such as smtp://host:25"),
		&cli.StringSliceFlag{Name: "state", Category: flagsFilter, Usage: "`STATE`, or several with commas: " + ops.List(api.States())},
		text("older", "accepted more than `TIME` ago, such as 2h or 1d"),
		text("newer", "accepted less than `TIME` ago"),
		text("size", "`MIN..MAX` size, such as 1MB.. or ..10KB"),
		text("member", "`NAME` of the primary or shadow server"),
		text("request", "`ID` of the resubmit request that created the message"),
		text("reason-match", "`REGEXP` that matches the last reply or error of a recipient"),
		text("start", "accepted at `TIME` or later, such as "+momentForms),
		text("end", "accepted before `TIME`"),
		limitFlag(flagsFilter),
	}
}

func textFilter(name, usage string) cli.Flag {
	return &cli.StringFlag{Name: name, Category: flagsFilter, Usage: usage}
}

func limitFlag(category string) cli.Flag {
	return &cli.IntFlag{Name: "limit", Category: category, Usage: "maximum number `N` of results"}
}

// readFilter returns the query for the filter flags and the arguments. arguments is the filter that
// the arguments belong to: "id" or "queue".
func (s *session) readFilter(arguments string) (url.Values, error) {
	q := url.Values{}
	for _, f := range filterFlags() {
		name := f.Names()[0]
		if !s.IsSet(name) {
			continue
		}
		key := strings.ReplaceAll(name, "-", "_")
		if name == "start" || name == "end" {
			m, err := s.parseMoment(name)
			if err != nil {
				return nil, err
			}
			text, _ := m.MarshalText()
			q.Set(key, string(text))
			continue
		}
		switch f.(type) {
		case *cli.StringSliceFlag:
			q[key] = s.StringSlice(name)
		case *cli.IntFlag:
			q.Set(key, formatInt(s.Int(name)))
		default:
			q.Set(key, s.String(name))
		}
	}
	names, err := s.readNames(0)
	if err != nil {
		return nil, err
	}
	if len(names) > 0 {
		q[arguments] = append(q[arguments], names...)
	}
	if _, err := api.ParseFilter(q); err != nil {
		return nil, usageError("--%w", err)
	}
	return q, nil
}

// hasSelection reports whether a query of readFilter selects messages by more than
// their number.
func hasSelection(q url.Values) bool { return len(q) > 1 || len(q) == 1 && !q.Has("limit") }

// limitTable limits a table for which the user has not set --limit.
func (s *session) limitTable(q url.Values) {
	const rows = "100"
	if s.output == "table" && !q.Has("limit") {
		q.Set("limit", rows)
	}
}
