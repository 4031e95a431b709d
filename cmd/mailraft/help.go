package main

// helpTemplate is the template of "mailraft --help". The commands of an ordinary week fill its first screen.
// Package cli aligns the text after tabs.
const helpTemplate = `mailraft is a {{.Usage}}.

Usage: mailraft COMMAND [FLAG…] [ARGUMENT…]
       mailraft COMMAND --help
       mailraft --version

Everyday commands:
   status	see whether mail flows, and what to do if not
   console	see and control everything in a browser
   queue list	see where mail waits, and why
   queue retry	try to deliver deferred mail now
   message list	list the messages that wait
   message track	find out what became of a message
   resubmit add	send delivered mail again, to restore a mailbox
   database activate	switch to another mailbox server
   host compare	see how the two servers behind Postfix differ
   dovecot quarantine	see mail that has vanished from the active Dovecot
   directory mailbox add	add an address, if no Postfix is in front
   boundary events	see what happened, and who changed what

All commands, by topic:
{{range .VisibleCategories}}
{{.Name}}:
{{range .VisibleCommands}}   {{printf "%-10s" .Name}} {{.Usage}}
{{end}}{{end}}
{{.Description}}
`
