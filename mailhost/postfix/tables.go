package postfix

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/program"
)

// Some sites name the way to Dovecot in a row for each domain, which their panel also writes for future domains. We edit no row.
// Instead, each table is preceded by a table that asks it, and that answers only if it can translate the result (see
// DATABASE_README on pipemap). So a table that sends some mail elsewhere keeps its precedence.

// tableLists are the parameters whose tables name transports.
var tableLists = []string{"transport_maps", "mailbox_transport_maps"}

// These are our own parameters in main.cf.
const (
	transportParameter = "mailraft_transport"    // leads to the members
	translationsList   = "mailraft_translations" // has an entry for each result that leads to Dovecot
)

func formatTranslation(transport string) string {
	return "{" + transport + "=$" + transportParameter + "}"
}

func formatTranslator(table string) string {
	return "pipemap:{" + table + ",inline:{$" + translationsList + "}}"
}

// addTranslators returns a list of tables with one translator before each table of the site.
func addTranslators(list string) string {
	rest, done := removeTranslators(list), ""
	for _, table := range splitTables(rest) {
		before, after, _ := strings.Cut(rest, table)
		done, rest = done+before+formatTranslator(table)+" "+table, after
	}
	return done + rest
}

// removeTranslators returns a list of tables as the site has written it, including its changes since addTranslators.
func removeTranslators(list string) string {
	for _, table := range splitTables(list) {
		if strings.Contains(table, translationsList) {
			before, after, _ := strings.Cut(list, table)
			list = before + strings.TrimLeft(after, " ,")
		}
	}
	return list
}

// splitTables returns the items of a list such as "hash:/etc/postfix/transport, inline:{a=b, c=d}".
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

// searchTables finds the results of a list of tables that send the mail of a user, or of a user's domain, to Dovecot.
func (s *search) searchTables(ctx context.Context, list string) {
	keys := slices.Clone(s.users)
	for _, name := range s.users {
		keys = append(keys, name[strings.LastIndex(name, "@")+1:])
	}
	slices.Sort(keys)
	input := strings.Join(slices.Compact(keys), "\n") + "\n"

	tables := slices.DeleteFunc(splitTables(s.all[list]), func(table string) bool { return strings.Contains(table, Transport(nil)) })
	isSeen := map[string]bool{} // by transport, because most rows name the same one
	for _, table := range tables {
		rows, _ := program.Run(ctx, input, "postmap", "-q", "-", table) // fails if it finds nothing
		for row := range strings.Lines(rows) {
			key, transport, _ := strings.Cut(strings.TrimSpace(row), "\t")
			if !isSeen[transport] {
				isSeen[transport] = true
				s.addRow(ctx, list, fmt.Sprintf("table %s routes mail for %s to %s", table, key, transport), transport)
			}
		}
	}

	if len(s.rows[list]) > 0 && len(tables) != len(splitTables(removeTranslators(s.own[list]))) {
		s.refuse("%s contains a variable that expands to several tables; list each table explicitly", list)
	}
}

// addRow records the result of a table. The description is for an error.
func (s *search) addRow(ctx context.Context, list, description, transport string) {
	switch a := s.all.findAgent(ctx, transport); {
	case a == otherAgent:
		return
	case a == wrappedAgent, a == lmtpAgent && !leadsHere(transport, s.lmtpPorts):
		s.refuse("%s, which does not deliver directly to the local Dovecot; "+
			"remove such entries and run filters as milters or content filters",
			description)
		return
	case a == directAgent:
		s.addSamples(list == "transport_maps")
	case a == lmtpAgent:
		s.keepVerification(list)
	}

	s.keepFields(ctx, transport)
	s.rows[list] = append(s.rows[list], transport)
	s.Settings[transportParameter], s.Settings[translationsList] = "", ""
}

// planTranslations returns the parameters that translate all results which were found, now or by an earlier search.
func (w Ways) planTranslations() Settings {
	plan := Settings{translationsList: w.own[translationsList]}
	for _, list := range tableLists {
		for _, transport := range w.rows[list] {
			plan[list] = addTranslators(w.own[list])
			if entry := formatTranslation(transport); !strings.Contains(plan[translationsList], entry) {
				plan[translationsList] = strings.TrimSpace(plan[translationsList] + " " + entry)
			}
		}
	}
	return plan
}
