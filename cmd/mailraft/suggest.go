package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"github.com/xrash/smetrics"
)

// commandSynonyms maps Postfix, Exim and Exchange commands, and other words
// that users might try, to their mailraft equivalents. We suggest these when a
// command isn't recognized.
var commandSynonyms = map[string][]string{
	"bootstrap":  {"boundary init", "host init"},
	"failback":   {"database activate"},
	"failover":   {"database activate"},
	"flush":      {"queue retry --all"},
	"freeze":     {"message suspend", "queue suspend"},
	"hold":       {"message suspend", "queue suspend"},
	"mailq":      {"queue list", "message list"},
	"postcat":    {"message cat ID"},
	"postqueue":  {"queue list", "message list", "queue retry --all"},
	"postsuper":  {"message suspend", "message resume", "message remove"},
	"qshape":     {"queue list --ages"},
	"redeliver":  {"resubmit add"},
	"release":    {"message resume", "queue resume"},
	"replay":     {"resubmit add"},
	"requeue":    {"queue retry --all"},
	"resend":     {"resubmit add"},
	"sendmail":   {"queue list", "queue retry --all"},
	"summary":    {"queue list --by KEY", "safetynet summary"},
	"switchover": {"database activate"},
	"thaw":       {"message resume", "queue resume"},
	"verify":     {"database verify", "disk check", "user test-password"},

	// Exchange cmdlets, as listed in docs/queue/from-exchange.md.
	"add-resubmitrequest":           {"resubmit add"},
	"export-message":                {"message export"},
	"get-mailboxdatabasecopystatus": {"database list"},
	"get-message":                   {"message list"},
	"get-messagetrackinglog":        {"message track"},
	"get-queue":                     {"queue list"},
	"get-resubmitrequest":           {"resubmit list"},
	"get-serverhealth":              {"status"},
	"get-transportconfig":           {"config show"},
	"get-transportservice":          {"config show"},
	"move-activemailboxdatabase":    {"database activate"},
	"redirect-message":              {"boundary drain"},
	"remove-message":                {"message bounce", "message remove"},
	"remove-resubmitrequest":        {"resubmit cancel"},
	"resume-message":                {"message resume"},
	"resume-queue":                  {"queue resume"},
	"retry-queue":                   {"queue retry"},
	"search-adminauditlog":          {"boundary events --kind change"},
	"set-mailboxdatabasecopy":       {"database copy set"},
	"set-resubmitrequest":           {"resubmit suspend", "resubmit resume"},
	"set-servercomponentstate":      {"boundary drain"},
	"set-transportconfig":           {"config set"},
	"set-transportservice":          {"config set"},
	"suspend-mailboxdatabasecopy":   {"database suspend-activation"},
	"suspend-message":               {"message suspend"},
	"suspend-queue":                 {"queue suspend"},
}

// viewingCommands lists the names that groups use for displaying their contents.
var viewingCommands = []string{"show", "list", "summary", "status", "members"}

// suggestCommands returns the commands that the user probably meant by an
// unknown word. groupWords is the part of the command name before that word,
// and siblings holds that group's commands, which are preferred. For example, in
// "mailraft queue hold", groupWords is ["queue"] and word is "hold", so we
// suggest "queue suspend" but not "message suspend".
func suggestCommands(all, siblings []*cli.Command, groupWords []string, word string) []string {
	// group is a prefix such as "queue ", or "" at the top level.
	group := strings.Join(append(slices.Clone(groupWords), ""), " ")
	names := commandSynonyms[strings.ToLower(word)]
	if len(names) == 0 {
		names = findSimilar(all, word)
	}
	inGroup := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !strings.HasPrefix(name, group) })
	if len(inGroup) > 0 {
		return inGroup
	}
	// A group that lacks one of the viewing commands usually has another.
	if len(groupWords) > 0 && slices.Contains(viewingCommands, word) {
		for _, c := range siblings {
			if slices.Contains(viewingCommands, c.Name) {
				return []string{group + c.Name}
			}
		}
	}
	return slices.Clone(names)
}

// maxSuggestions limits how many equally good matches findSimilar returns.
const maxSuggestions = 3

// findSimilar returns the full names of the commands whose last word best
// matches word, or nil if none is close enough.
func findSimilar(all []*cli.Command, word string) (names []string) {
	best := 0.85 // minimum Jaro-Winkler similarity; 1 is an exact match

	var visit func([]*cli.Command, string)
	visit = func(commands []*cli.Command, group string) {
		for _, c := range commands {
			for _, name := range c.Names() {
				const boostThreshold, prefixLength = 0.7, 4 // standard Jaro-Winkler parameters
				similarity := smetrics.JaroWinkler(strings.ToLower(word), name, boostThreshold, prefixLength)
				if similarity > best {
					best, names = similarity, nil
				}
				if similarity == best && len(names) < maxSuggestions {
					names = append(names, group+name)
				}
			}
			visit(c.Subcommands, group+c.Name+" ")
		}
	}

	visit(all, "")
	return names
}
