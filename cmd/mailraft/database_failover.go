package main

import (
	"net/url"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// activationCommands returns the "database" subcommands related to failover.
// The commands activate a copy, control automatic activation, and list past
// activations. There's also one to record how current a copy is, which reduces
// the mail resubmitted after a failover.
func activationCommands() []*cli.Command {
	copyFlag := stringFlag("copy", "`NAME` of a copy; default: the whole database")
	hostFlag := stringFlag("host", "`HOST` that the databases were moved away from; does not move them back")
	dataThrough := stringFlag("data-through", dataThroughUsage)
	requiredDataThrough := requiredFlag("data-through", dataThroughUsage)
	return []*cli.Command{
		newChange("activate [DATABASE]",
			"activate another copy and resubmit any mail it is missing\n"+
				"Resubmission starts from when the copy was last known to be in sync (its data-through time), minus its replay lag and replication slack.\n"+
				"If that time is unknown, everything in the Safety Net is resubmitted.\n"+
				"In a Dovecot pair whose active server is running, users are first disconnected and their latest changes are replicated.\n"+
				"After restoring the active copy from a backup, activate it again with --data-through.\n"+
				"After a reboot, users fail back to the copy you last activated.\n"+
				"Use --dry-run to see how much mail would be resubmitted, starting when, and why.\n"+
				example("mailraft database activate DB1 --copy b --dry-run"),
			optionalArgument, activateCopy,
			stringFlag("copy", "`NAME` of the copy"),
			dataThrough,
			stringFlag("away-from",
				"move all databases off mailbox server `HOST` and suspend automatic activation there until they are moved back"),
			stringFlag("back-to", "move databases back to `HOST` after a switchover or failover"),
			boolFlag("force", "continue even if a Dovecot pair cannot replicate the latest changes for some or all users")),
		newChange("report DATABASE",
			"record when a copy was last in sync\n"+
				"Call this from your mailbox replication job, passing the time the run started.\n"+
				"This reduces the amount of mail resubmitted after a failover. A copy is never considered more current than its source.\n"+
				"If the database has only two copies, --copy and --from are optional.\n"+
				example("mailraft database report DB1 --copy b --from a --data-through 2026-03-01T09:00:00Z"),
			oneArgument, reportCopy,
			stringFlag("copy", "`NAME` of the destination copy"),
			stringFlag("from", "`NAME` of the source copy"),
			requiredDataThrough),
		newChange("suspend-activation DATABASE", "suspend automatic activation (failover) for a database or copy",
			oneArgument, suspendActivation, copyFlag),
		newChange("resume-activation [DATABASE]", "resume automatic activation",
			optionalArgument, resumeActivation, copyFlag, hostFlag),
		newQuery("history DATABASE",
			"list a database's events, with an explanation of each activation\n"+
				"Use this to find out how a failover chose the start time for resubmission.\n"+
				"Shorthand for: boundary events --database DATABASE",
			oneArgument, databaseHistory),
	}
}

// reportCopy implements "database report", which records a passive copy's
// data-through time.
func reportCopy(s *session) error {
	through, err := s.parseMoment("data-through")
	if err != nil {
		return err
	}
	path := apiPath("databases", s.argument, "report")
	report := api.CopyReport{Copy: s.String("copy"), From: s.String("from"), DataThrough: through}
	if report.From == "" {
		return s.sendChange(path, nil /* query */, &report)
	}
	// The member skips reports about the active copy, which sendChange treats
	// as an error. With --from, the caller may be a replication job that
	// reports both directions without knowing which copy is active, so a skip
	// isn't an error.
	_, err = s.sendChangeAllowingSkips(path, nil /* query */, &report)
	return err
}

// changeAutoActivation suspends or resumes automatic activation for a database,
// or for just the copy named by --copy.
func changeAutoActivation(s *session, op ops.Op) error {
	if name := s.String("copy"); name != "" {
		return changeDatabase(s, op, api.Copy{Name: name})
	}
	return changeDatabase(s, op)
}

func suspendActivation(s *session) error { return changeAutoActivation(s, ops.SuspendActivation) }

// resumeActivation resumes automatic activation for one database or copy, or
// with --host, for all of the databases on a mailbox server.
func resumeActivation(s *session) error {
	if host := s.String("host"); host != "" {
		return changeMailboxServer(s, host, ops.Resume)
	}
	if s.NArg() == 0 {
		return usageError("specify a database or --host")
	}
	return changeAutoActivation(s, ops.ResumeActivation)
}

func databaseHistory(s *session) error {
	return printEvents(s, url.Values{"database": {s.argument}})
}
