package main

// helpTemplate is the template for "mailraft --help". The most common commands
// come first so that they fit on one screen. Package cli aligns the
// tab-separated columns.
const helpTemplate = `mailraft is a {{.Usage}}.

Usage: mailraft COMMAND [FLAG…] [ARGUMENT…]
       mailraft COMMAND --help
       mailraft --version

Everyday commands:
   status	check mail flow and get suggested fixes
   console	manage the cluster in a browser
   queue list	show where mail is queued and why
   queue retry	retry deferred mail now
   message list	list queued messages
   message track	find out what happened to a message
   resubmit add	resubmit delivered mail to restore a mailbox
   database activate	switch over to another mailbox server
   host compare	compare the two servers behind Postfix
   dovecot quarantine	list mail missing from the active Dovecot
   directory mailbox add	add an address (when not behind Postfix)
   boundary events	show cluster events and who changed what

All commands, by topic:
{{range .VisibleCategories}}
{{.Name}}:
{{range .VisibleCommands}}   {{printf "%-10s" .Name}} {{.Usage}}
{{end}}{{end}}
{{.Description}}
`
