package main

import (
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// A filter, such as --sender or --older-than, selects messages or events. Package api defines the filters and their help. This
// file turns them into flags, and the flags back into a query, so that a filter means the same in every command.

// filterFlags returns the own flags of a command, followed by those that select messages.
func filterFlags(own ...cli.Flag) []cli.Flag {
	return slices.Concat(own, newFilterFlags(api.FilterNames, api.States()))
}

// newFilterFlags returns the flags for filters of the API. choices are the values of --state or --kind.
func newFilterFlags[T ~string](filters []string, choices []T) (flags []cli.Flag) {
	for _, filter := range filters {
		name, usage := flagName(filter), api.FilterHelp[filter]
		if slices.Contains(api.TimeFilters, filter) {
			usage += ", such as " + momentForms
		}

		switch filter {
		case "id": // IDs are arguments
		case "limit":
			flags = append(flags, limitFlag(flagsFilter))
		case "state", "kind":
			flags = append(flags, &cli.StringSliceFlag{
				Name:     name,
				Category: flagsFilter,
				Usage:    usage + ": " + ops.List(choices),
			})
		default:
			flags = append(flags, &cli.StringFlag{Name: name, Category: flagsFilter, Usage: usage})
		}
	}
	return flags
}

// flagName returns the name of the command-line flag for an API filter.
func flagName(filter string) string {
	switch filter {
	case "words":
		return "search"
	case "older", "newer":
		return filter + "-than"
	}
	return strings.ReplaceAll(filter, "_", "-")
}

func limitFlag(category string) cli.Flag {
	return &cli.IntFlag{Name: "limit", Category: category, Usage: api.FilterHelp["limit"]}
}

// readQuery returns the query parameters for those of the filters whose flags are set.
func (s *session) readQuery(filters ...string) (url.Values, error) {
	q := url.Values{}
	for _, filter := range filters {
		name := flagName(filter)
		switch {
		case !s.IsSet(name):
		case filter == "state" || filter == "kind":
			q[filter] = s.StringSlice(name)
		case slices.Contains(api.TimeFilters, filter):
			m, err := s.parseMoment(name)
			if err != nil {
				return nil, err
			}
			text, _ := m.MarshalText()
			q.Set(filter, string(text))
		default:
			q.Set(filter, s.String(name))
		}
	}
	return q, nil
}

// readFilter returns the query for the flags of filterFlags and the arguments. arguments is the filter that
// the arguments belong to: "id" or "queue".
func (s *session) readFilter(arguments string) (url.Values, error) {
	q, err := s.readQuery(api.FilterNames...)
	if err != nil {
		return nil, err
	}
	names, err := s.readNames(0)
	if err != nil {
		return nil, err
	}
	if len(names) > 0 {
		q[arguments] = append(q[arguments], names...)
	}
	if _, err := api.ParseLabeledFilter(q, flagName); err != nil {
		return nil, usageError("--%w", err)
	}
	return q, nil
}

// hasSelection reports whether a query of readFilter has any filter other than --limit.
func hasSelection(q url.Values) bool { return len(q) > 1 || len(q) == 1 && !q.Has("limit") }

// limitTable limits a table for which the user has not set --limit.
func (s *session) limitTable(q url.Values) {
	const rows = "100"
	if s.output == outputTable && !q.Has("limit") {
		q.Set("limit", rows)
	}
}

// warnOfPattern warns if a flag that takes only complete addresses has a pattern, which would select no mail.
// It is no error, because an address may contain "*".
func (s *session) warnOfPattern(name string, values ...string) {
	if strings.Contains(strings.Join(values, ""), "*") {
		s.printWarnings("--" + name + " requires a full address here; * is not treated as a wildcard")
	}
}
