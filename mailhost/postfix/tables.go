package postfix

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/program"
)

// Some sites route mail to Dovecot with a lookup table entry for each domain.
// We don't edit those entries, since a control panel would keep adding new ones
// in the old form. Instead, we put a "translator" in front of each table: a
// pipemap (see DATABASE_README) that queries the table and maps any result that
// points to Dovecot to our transport. Other results don't match and fall
// through to the original table, so the tables' precedence is unchanged.

// tableParameters are the main.cf parameters that list transport lookup tables.
var tableParameters = []string{"transport_maps", "mailbox_transport_maps"}

// Custom parameters that we add to main.cf.
const (
	ourTransportParameter = "mailraft_transport"    // the transport to the members
	translationsParameter = "mailraft_translations" // maps Dovecot transports to our transport
)

// formatTranslation returns the inline table entry that maps transport to ours.
func formatTranslation(transport string) string {
	return "{" + transport + "=$" + ourTransportParameter + "}"
}

// formatTranslator returns the translator to put in front of table.
func formatTranslator(table string) string {
	return "pipemap:{" + table + ",inline:{$" + translationsParameter + "}}"
}

// addTranslators returns list with exactly one translator before each of the
// site's tables.
func addTranslators(list string) string {
	rest, done := removeTranslators(list), ""
	for _, table := range splitTables(rest) {
		before, after, _ := strings.Cut(rest, table)
		done, rest = done+before+formatTranslator(table)+" "+table, after
	}
	return done + rest
}

// removeTranslators undoes addTranslators, preserving any changes that the site
// has since made to list.
func removeTranslators(list string) string {
	for _, table := range splitTables(list) {
		if strings.Contains(table, translationsParameter) {
			before, after, _ := strings.Cut(list, table)
			list = before + strings.TrimLeft(after, " ,")
		}
	}
	return list
}

// splitTables splits a list such as "hash:/etc/postfix/transport, inline:{a=b,
// c=d}" into tables, ignoring separators inside braces.
func splitTables(list string) (tables []string) {
	depth, start := 0, 0
	for i, c := range list + " " {
		switch {
		case c == '{':
			depth++
		case c == '}':
			depth--
		case depth == 0 && strings.ContainsRune(", \t", c):
			if i > start {
				tables = append(tables, list[start:i])
			}
			start = i + 1
		}
	}
	return tables
}

// inspectTables looks up every user and user domain in a list of tables, and
// records the results that point to Dovecot. list is the name of one of
// tableParameters.
func (s *detector) inspectTables(ctx context.Context, list string) {
	keys := slices.Clone(s.users)
	for _, name := range s.users {
		keys = append(keys, name[strings.LastIndex(name, "@")+1:])
	}
	slices.Sort(keys)
	input := strings.Join(slices.Compact(keys), "\n") + "\n"

	tables := slices.DeleteFunc(splitTables(s.all[list]), func(table string) bool { return strings.Contains(table, Transport(nil)) })
	isSeen := map[string]bool{} // most entries share the same transport
	for _, table := range tables {
		rows, _ := program.Run(ctx, input, "postmap", "-q", "-", table) // fails if no key matches
		for row := range strings.Lines(rows) {
			key, transport, _ := strings.Cut(strings.TrimSpace(row), "\t")
			if !isSeen[transport] {
				isSeen[transport] = true
				s.addTableRoute(ctx, list, fmt.Sprintf("table %s routes mail for %s to %s", table, key, transport), transport)
			}
		}
	}

	if len(s.inTables[list]) > 0 && len(tables) != len(splitTables(removeTranslators(s.explicit[list]))) {
		s.reject("%s contains a variable that expands to several tables; list each table explicitly", list)
	}
}

// addTableRoute records a transport found in one of list's tables, if it
// delivers to Dovecot. description identifies the table entry in error
// messages.
func (s *detector) addTableRoute(ctx context.Context, list, description, transport string) {
	switch a := s.all.classifyTransport(ctx, transport); {
	case a == otherAgent:
		return
	case a == wrappedAgent, a == lmtpAgent && !isLocalDovecot(transport, s.lmtpPorts):
		s.reject("%s, which does not deliver directly to the local Dovecot; "+
			"remove such entries and run filters as milters or content filters",
			description)
		return
	case a == directAgent:
		s.addSample(list == "transport_maps")
	case a == lmtpAgent:
		s.preserveVerification(list)
	}

	s.recordHeaders(ctx, transport)
	s.inTables[list] = append(s.inTables[list], transport)
	s.Settings[ourTransportParameter], s.Settings[translationsParameter] = "", ""
}

// planTranslations returns the settings that translate every table route to
// Dovecot, including those found by earlier runs.
func (r Routes) planTranslations() Settings {
	plan := Settings{translationsParameter: r.explicit[translationsParameter]}
	for _, list := range tableParameters {
		for _, transport := range r.inTables[list] {
			plan[list] = addTranslators(r.explicit[list])
			if entry := formatTranslation(transport); !strings.Contains(plan[translationsParameter], entry) {
				plan[translationsParameter] = strings.TrimSpace(plan[translationsParameter] + " " + entry)
			}
		}
	}
	return plan
}
