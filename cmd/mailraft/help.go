package main

import (
	"fmt"
	"strings"
)

// everydayCommands are the commands of an ordinary week. They fill the first screen of the help.
var everydayCommands = []struct{ name, purpose string }{
	{"status", "see whether mail flows, and what to do if not"},
	{"console", "see and control everything in a browser"},
	{"queue list", "see where mail waits, and why"},
	{"queue retry", "try to deliver deferred mail now"},
	{"message list", "list the messages that wait"},
	{"message track", "find out what became of a message"},
	{"resubmit add", "send delivered mail again, to restore a mailbox"},
	{"directory mailbox add", "add the address of a user"},
	{"database activate", "switch to another mailbox server"},
	{"boundary events", "see what happened, and who changed what"},
}

// helpTemplate returns the template of "mailraft --help". Package cli aligns the text after tabs.
func helpTemplate() string {
	var everyday strings.Builder
	for _, c := range everydayCommands {
		fmt.Fprintf(&everyday, "   %s\t%s\n", c.name, c.purpose)
	}
	return `mailraft is a {{.Usage}}.

Usage: mailraft COMMAND [FLAG…] [ARGUMENT…]
       mailraft COMMAND --help
       mailraft --version

Everyday commands:
` + everyday.String() + `
All commands, by topic:
{{range .VisibleCategories}}
{{.Name}}:
{{range .VisibleCommands}}   {{printf "%-10s" .Name}} {{.Usage}}
{{end}}{{end}}
{{.Description}}
`
}
