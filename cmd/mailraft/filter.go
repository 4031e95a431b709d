package main

import (
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// Filters such as --sender and --older-than select messages or events. Package
// api defines them, along with their help text. This file converts them to
// flags, and flags back to query parameters, so that a filter behaves the same
// way in every command.

// filterFlags returns a command's own flags followed by the flags that select messages.
func filterFlags(own ...cli.Flag) []cli.Flag {
	return slices.Concat(own, newFilterFlags(api.FilterNames, api.States()))
}

// newFilterFlags returns a flag for each of the named API filters, in the help
// text's "Filters" category (flagsFilter). If they include "state" or "kind",
// choices lists that filter's valid values.
func newFilterFlags[T ~string](filters []string, choices []T) (flags []cli.Flag) {
	for _, filter := range filters {
		name, usage := flagName(filter), api.FilterHelp[filter]
		if slices.Contains(api.TimeFilters, filter) {
			usage += ", such as " + timeFormatsHelp
		}

		switch filter {
		case "id": // no flag, because IDs are positional arguments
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
	return strings.ReplaceAll(filter, "_", "-")
}

func limitFlag(category string) cli.Flag {
	return &cli.IntFlag{Name: "limit", Category: category, Usage: api.FilterHelp["limit"]}
}

// readFilterFlags converts the flags for the named filters to query parameters,
// omitting any flags that aren't set. A time filter takes either an absolute
// time or an age such as 2h.
func (s *session) readFilterFlags(filters ...string) (url.Values, error) {
	q := url.Values{}
	for _, filter := range filters {
		name := flagName(filter)
		switch {
		// IsSet is also false if there's no such flag, as for "id".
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
			// String returns the text of any type of flag, including the
			// integer --limit.
			q.Set(filter, s.String(name))
		}
	}
	return q, nil
}

// readSelection returns the query parameters that select what a command acts
// on, and checks that they're valid. They come from the [filterFlags] and the
// positional arguments, where "-" reads more arguments from standard input.
// argFilter says what those arguments are: "id" for message IDs, or "queue" for
// queue names. The selection may be empty; see hasSelection.
func (s *session) readSelection(argFilter string) (url.Values, error) {
	q, err := s.readFilterFlags(api.FilterNames...)
	if err != nil {
		return nil, err
	}
	names, err := s.readNames(0 /* arguments to skip */)
	if err != nil {
		return nil, err
	}
	if len(names) > 0 {
		q[argFilter] = append(q[argFilter], names...)
	}
	// The parser starts its error with flagName of the invalid filter, so
	// prefixing "--" gives a message such as "--sender is empty".
	if _, err := api.ParseLabeledFilter(q, flagName); err != nil {
		return nil, usageError("--%w", err)
	}
	return q, nil
}

// hasSelection reports whether q contains any filter other than the limit.
func hasSelection(q url.Values) bool { return len(q) > 1 || len(q) == 1 && !q.Has("limit") }

// setDefaultTableLimit adds a default limit to q if we're printing a table and the user
// didn't set --limit.
func (s *session) setDefaultTableLimit(q url.Values) {
	const rows = "100"
	if s.output == outputTable && !q.Has("limit") {
		q.Set("limit", rows)
	}
}

// warnIfWildcard prints a warning if a value of the named flag, which only
// takes full addresses, looks like a pattern. It probably won't match anything,
// but it isn't an error because "*" is legal in an address.
func (s *session) warnIfWildcard(name string, values ...string) {
	if strings.Contains(strings.Join(values, ""), "*") {
		s.printWarnings("--" + name + " requires a full address here; * is not treated as a wildcard")
	}
}
