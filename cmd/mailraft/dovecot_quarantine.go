package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"mailraft/internal/phrase"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/replication/scheduler"

	"github.com/urfave/cli/v2"
)

// When messages disappear from the active server without a recorded deletion,
// they may have been lost, so the passive server sets its copies aside
// (quarantines them) instead of deleting them. If syncing a mailbox could
// destroy mail, its replication is suspended altogether.
//
// The commands in this file let an administrator review the missing mail, and
// then recover it or accept the loss. "Accepted" mail is mail whose loss has
// been accepted. It can still be recovered for 30 days (acceptedRetention in
// package replication).
//
// These commands talk to the replication service rather than to a member, so
// they have no session and print directly to c.App.Writer.

func dovecotQuarantineCommand() *cli.Command {
	help := "list mailboxes with quarantined mail or suspended replication, or one user's quarantined messages\n" +
		"When messages disappear from the active server without being deleted, " +
		"the passive server quarantines them until you recover them or accept the loss. " +
		"Mail counts as accepted if you accepted its loss, or if many messages disappeared from a folder where other users may delete. " +
		"Mailboxes that both servers have lost, and those of removed users, are also listed. Run this on either server.\n\n" +
		example("mailraft dovecot quarantine anna@example.org")
	return newCommand("quarantine [USER]", help, replicationAction(optionalArgument, func(c *cli.Context, service scheduler.Control) error {
		if c.Args().Present() {
			return printMissingMessages(c, service, c.Args().First())
		}
		affected, removed, err := service.ListMailboxes(c.Context)
		if err != nil {
			return err
		}
		return errors.Join(printAffectedMailboxes(c, affected), printRemovedMailboxes(c, removed))
	}), dovecotConfigFlag)
}

func dovecotRecoverCommand() *cli.Command {
	help := "restore mail that is quarantined or exists only on the passive server\n" +
		"Run this on either server for the mailboxes reported by \"mailraft status\". " +
		"Messages are restored to their original folders, and replication resumes if it was suspended. " +
		"No mail is deleted. The command stops if it finds that the active server's copy of a message is corrupt.\n\n" +
		example("mailraft dovecot recover anna@example.org")
	return newCommand("recover USER...", help, replicationAction(someArguments, recoverMail),
		boolFlag("accepted", "recover mail previously written off with \"mailraft dovecot accept-loss\""), dovecotConfigFlag)
}

func dovecotAcceptLossCommand() *cli.Command {
	help := "accept the loss of a mailbox's missing messages\n" +
		"Run this on either server to clear the warning and resume replication if it was suspended. " +
		"The missing messages are kept for 30 days. Without --confirm, the command only counts them. " +
		"With --removed, it instead deletes a removed user's archive that has no expiry date, immediately and permanently.\n\n" +
		example("mailraft dovecot accept-loss --confirm anna@example.org anna@example.org")
	return newCommand("accept-loss USER", help, replicationAction(oneArgument, acceptLoss),
		boolFlag("removed", "delete the archived mailbox that is being kept for a removed user"),
		confirmFlag("user", "the missing messages will be deleted"), dovecotConfigFlag)
}

func dovecotReseedCommand() *cli.Command {
	help := "rebuild a mailbox on the passive server from the active one\n" +
		"Run this on either server if mail was replicated with the wrong Dovecot plugins. " +
		"The old copy is kept for 7 days. Other damage is repaired automatically.\n\n" +
		example("mailraft dovecot reseed anna@example.org")
	return newCommand("reseed USER", help, replicationAction(oneArgument, reseed), dovecotConfigFlag)
}

func dovecotPurgedFoldersCommand() *cli.Command {
	help := "list or add folders that are purged externally (for example, by cron)\n" +
		"Messages that disappear from these folders, in any mailbox, are treated as deleted and don't trigger a warning. " +
		"Run this on either server.\n\n" +
		example("mailraft dovecot purged-folders Junk")
	return newCommand("purged-folders [FOLDER...]", help, replicationAction(anyArguments, editPurgedFolders),
		boolFlag("remove", "remove the given folders from the list"), dovecotConfigFlag)
}

// replicationAction returns an action that checks the arguments and calls run
// with a client for the service that replicates the pair's mailboxes.
func replicationAction(arguments arity, run func(*cli.Context, scheduler.Control) error) cli.ActionFunc {
	return arguments.checkBefore(func(c *cli.Context) error {
		service, err := scheduler.OpenControl(c.Context, localDovecot(c))
		if err != nil {
			return err
		}
		return run(c, service)
	})
}

// printWaiting explains the delay that follows. The replication service only
// handles a request about a mailbox the next time it syncs that mailbox.
func printWaiting(c *cli.Context) {
	fmt.Fprintf(c.App.ErrWriter, "Waiting for %s to run its next sync.\n", hostconfig.Service)
}

func printNotes(c *cli.Context, answer replication.Answer) {
	for _, note := range answer.Notes {
		fmt.Fprintln(c.App.Writer, note)
	}
}

func printAffectedMailboxes(c *cli.Context, mailboxes []scheduler.AffectedMailbox) error {
	if len(mailboxes) == 0 {
		fmt.Fprintln(c.App.Writer, "No mailboxes have quarantined mail or suspended replication.")
		return nil
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MAILBOX\tREPLICATION\tQUARANTINED\tACCEPTED")
	for _, m := range mailboxes {
		replicationState := "running"
		if m.IsSuspended {
			replicationState = "suspended"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%d", m.User, replicationState, m.Quarantined, m.Accepted)
		if m.Lost > 0 {
			fmt.Fprintf(table, "\twiped on both servers (had %d messages)", m.Lost)
		}
		fmt.Fprintln(table)
	}
	return table.Flush()
}

// printRemovedMailboxes lists the archived mailboxes of users who have been
// removed, if there are any.
func printRemovedMailboxes(c *cli.Context, mailboxes []replication.RemovedMailbox) error {
	if len(mailboxes) == 0 {
		return nil
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nREMOVED USER\tSERVER\tKEPT UNTIL\tPATH")
	for _, m := range mailboxes {
		until := m.DeleteAt.Format(time.DateOnly)
		if m.IsKept {
			until = "you delete it"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", m.User, m.Server, until, m.Path)
	}

	if slices.ContainsFunc(mailboxes, func(m replication.RemovedMailbox) bool { return m.IsKept }) {
		fmt.Fprintln(table, "\nAn archive without a date may have the only copy of mail that was lost before the account was disabled.\n"+
			`To restore it, see "Restore a removed user's mail" in docs/pair/routine.md.`+"\n"+
			"To delete it, run: mailraft dovecot accept-loss --removed USER")
	}
	return table.Flush()
}

func printMissingMessages(c *cli.Context, service scheduler.Control, user string) error {
	printWaiting(c)
	answer, err := service.ListMessages(c.Context, user)
	defer printNotes(c, answer)
	if err != nil {
		return err
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "STATE\tFOLDER\tRECEIVED\tFROM\tSUBJECT")
	for _, m := range answer.Messages {
		state := "quarantined"
		if m.IsAccepted {
			state = "accepted"
		}
		// Senders control these strings, so quote them to keep control
		// characters away from the terminal.
		fmt.Fprintf(table, "%s\t%q\t%s\t%.40q\t%.60q\n", state, m.Folder, m.Received.Format(time.DateTime), m.From, m.Subject)
	}
	return table.Flush()
}

// recoverMail implements "dovecot recover". A failure for one user doesn't
// prevent it from trying the others.
func recoverMail(c *cli.Context, service scheduler.Control) (err error) {
	restore := service.Recover
	if c.Bool("accepted") {
		restore = service.RecoverAccepted
	}

	printWaiting(c)
	for _, user := range c.Args().Slice() {
		answer, failure := restore(c.Context, user)
		if failure == nil {
			fmt.Fprintf(c.App.Writer, "%s: messages copied to the active server: %d\n", user, answer.Count)
		}
		printNotes(c, answer)
		err = errors.Join(err, failure)
	}
	return err
}

// acceptLoss implements "dovecot accept-loss". Unless --confirm names the same
// user, it changes nothing and returns an error saying how many messages are at
// stake.
func acceptLoss(c *cli.Context, service scheduler.Control) error {
	user := c.Args().First()
	if c.Bool("removed") {
		return deleteKeptArchives(c, service, user)
	}
	printWaiting(c)

	if c.String("confirm") != user {
		answer, err := service.ListMessages(c.Context, user)
		printNotes(c, answer)
		if err != nil {
			return err
		}
		missing := slices.DeleteFunc(answer.Messages, func(m replication.MissingMessage) bool { return m.IsAccepted })
		if len(missing) == 0 {
			return fmt.Errorf("mailbox %s has no recoverable messages; to keep the active mailbox as it is, run: %s",
				user, phrase.ShellCommand("mailraft dovecot accept-loss --confirm", user, user))
		}
		return fmt.Errorf("mailbox %s is missing %d messages on the active server, which would be deleted after 30 days; "+
			"to list them, run: %s; to accept the loss, run: %s", user, len(missing),
			phrase.ShellCommand("mailraft dovecot quarantine", user),
			phrase.ShellCommand("mailraft dovecot accept-loss --confirm", user, user))
	}

	answer, err := service.Accept(c.Context, user)
	if err == nil {
		fmt.Fprintf(c.App.Writer, "%s: messages kept for 30 days: %d\n", user, answer.Count)
	}
	printNotes(c, answer)
	return err
}

// deleteKeptArchives implements "dovecot accept-loss --removed".
func deleteKeptArchives(c *cli.Context, service scheduler.Control, user string) error {
	_, removed, err := service.ListMailboxes(c.Context)
	if err != nil {
		return err
	}
	var places []string
	for _, m := range removed {
		if m.User == user && m.IsKept {
			places = append(places, m.Path+" on "+m.Server)
		}
	}
	archives := strings.Join(places, " and ")

	switch {
	case len(places) == 0:
		return fmt.Errorf(`%s has no archive that is kept until you delete it; run "mailraft dovecot quarantine" to list them`, user)
	case c.String("confirm") != user:
		return fmt.Errorf("%s may have the only copy of the mail of %s; to delete it permanently, run: %s",
			archives, user, phrase.ShellCommand("mailraft dovecot accept-loss --removed --confirm", user, user))
	}

	if err := service.DeleteKept(c.Context, user); err != nil {
		return err
	}
	fmt.Fprintf(c.App.Writer, "%s: %s will delete %s in its next round\n", user, hostconfig.Service, archives)
	return nil
}

// reseed implements "dovecot reseed".
func reseed(c *cli.Context, service scheduler.Control) error {
	printWaiting(c)
	err := service.Reseed(c.Context, c.Args().First())
	if err == nil {
		fmt.Fprintf(c.App.Writer, "%s: reseed scheduled; the old copy will be kept for 7 days, and %s will log its path\n",
			c.Args().First(), hostconfig.Service)
	}
	return err
}

// editPurgedFolders adds the named folders to the list of externally purged
// folders, or removes them with --remove, and prints the list. The change
// applies to both servers.
func editPurgedFolders(c *cli.Context, service scheduler.Control) error {
	named := c.Args().Slice()
	// Drop the named folders even when adding them, so they aren't listed twice.
	folders := slices.DeleteFunc(service.PurgedFolders(), func(name string) bool { return slices.Contains(named, name) })
	if !c.Bool("remove") {
		folders = append(folders, named...)
	}

	if len(named) > 0 {
		if err := service.SetPurgedFolders(c.Context, folders); err != nil {
			return err
		}
	}
	if len(folders) == 0 {
		folders = []string{"none"}
	}
	fmt.Fprintf(c.App.Writer, "Externally purged folders: %s\n", strings.Join(folders, ", "))
	return nil
}
