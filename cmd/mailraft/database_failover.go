package main

import (
	"net/url"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// activationCommands are the subcommands of "database" for failover. They change the active copy, record how complete
// the other copies are (so that a failover sends less mail again), and show the history of activations.
func activationCommands() []*cli.Command {
	copyFlag := stringFlag("copy", "`NAME` of a copy; default: the whole database")
	hostFlag := stringFlag("host", "`HOST` from which the databases were moved away; they stay where they are")
	dataThrough := stringFlag("data-through", dataThroughUsage)
	requiredDataThrough := requiredFlag("data-through", dataThroughUsage)
	return []*cli.Command{
		newChange("activate [DATABASE]",
			"activate another copy, and send it the mail that it lacks\n"+
				"Mail is sent again from the time up to which the copy is known to be complete, minus its replay lag and replication slack.\n"+
				"If that time is unknown, everything in the Safety Net is sent again.\n"+
				"If mailraft synchronizes two Dovecots and the active one runs, the users' sessions end first, and their last changes are copied.\n"+
				"After you have restored the active copy from a backup, activate it again with --data-through.\n"+
				"After a reboot, users return to the copy that you have activated last.\n"+
				"--dry-run shows how much would be sent, from which time, and why.\n"+
				example("mailraft database activate DB1 --copy b --dry-run"),
			optionalArgument, activateCopy,
			stringFlag("copy", "`NAME` of the copy"),
			dataThrough,
			stringFlag("away-from",
				"move all databases away from the mailbox server `HOST`, and activate no copy there automatically until they return"),
			stringFlag("back-to", "move the databases back that have left `HOST`, also after a failover"),
			boolFlag("force", "continue even if the service of a Dovecot pair cannot copy the last changes of some or all users")),
		hide(newChange("report DATABASE",
			"record up to which time a copy is complete\n"+
				"Call this from the program that replicates the mailboxes, with the time at which its run began.\n"+
				"A failover then sends less mail again. A copy never counts as more complete than its source.\n"+
				"If the database has only two copies, --copy and --from may be left out.\n"+
				example("mailraft database report DB1 --copy b --from a --data-through 2026-03-01T09:00:00Z"),
			oneArgument, reportCopy,
			stringFlag("copy", "`NAME` of the copy that was filled"),
			stringFlag("from", "`NAME` of the copy that it was filled from"),
			requiredDataThrough)),
		newChange("suspend-activation DATABASE", "suspend the automatic activation of another copy when the active one fails",
			oneArgument, suspendActivation, copyFlag),
		newChange("resume-activation [DATABASE]", "resume the automatic activation of copies",
			optionalArgument, resumeActivation, copyFlag, hostFlag),
		newQuery("history DATABASE",
			"list the events of a database, with the reasoning of each activation\n"+
				"Use it to find out why a failover has sent mail again from a certain time.\n"+
				"It is short for: boundary events --database DATABASE",
			oneArgument, databaseHistory),
	}
}

func reportCopy(s *session) error {
	through, err := s.parseMoment("data-through")
	if err != nil {
		return err
	}
	path := apiPath("databases", s.argument, "report")
	report := api.CopyReport{Copy: s.String("copy"), From: s.String("from"), DataThrough: through}
	if report.From == "" {
		return s.sendChange(path, nil, &report)
	}
	// A tool reports both directions without knowing the active copy, so a skipped report is no error.
	_, err = s.change(path, nil, &report)
	return err
}

// changeActivation suspends or resumes the automatic activation of a database, or of one copy.
func changeActivation(s *session, op ops.Op) error {
	if name := s.String("copy"); name != "" {
		return changeDatabase(s, op, api.Copy{Name: name})
	}
	return changeDatabase(s, op)
}

func suspendActivation(s *session) error { return changeActivation(s, ops.SuspendActivation) }

func resumeActivation(s *session) error {
	if host := s.String("host"); host != "" {
		return changeHost(s, host, ops.Resume)
	}
	if s.NArg() == 0 {
		return usageError("name a database, or use --host")
	}
	return changeActivation(s, ops.ResumeActivation)
}

func databaseHistory(s *session) error {
	return printEvents(s, url.Values{"database": {s.argument}})
}
