package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/pair"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/site"

	"github.com/urfave/cli/v2"
)

// These commands decide about mail that has vanished on the active server of a pair, and that the other server still has.

func dovecotQuarantineCommand() *cli.Command {
	help := "list the mailboxes that are suspended or have quarantined mail, or the messages of one\n" +
		"If messages vanish on the active server without a deletion, the other server keeps them until you decide. " +
		"It also lists the mailboxes of removed users. Run it on either server.\n\n" +
		example("mailraft dovecot quarantine anna@example.org")
	return newCommand("quarantine [USER]", help, controlService(optionalArgument, func(c *cli.Context, service pair.Control) error {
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
	help := "give users the mail that was quarantined, or that only the passive server has\n" +
		`Run it on either server, for the mailboxes that "mailraft status" names. ` +
		"The messages return to their folders, and a suspended mailbox is copied again. It deletes no mail.\n\n" +
		example("mailraft dovecot recover anna@example.org")
	return newCommand("recover USER...", help, controlService(someArguments, recoverMail),
		boolFlag("accepted", `recover the mail whose loss "mailraft dovecot accept-loss" has accepted`), dovecotConfigFlag)
}

func dovecotAcceptCommand() *cli.Command {
	help := "declare that the active server is right about a mailbox\n" +
		"Run it on either server. It ends the warning or the suspension. " +
		"The mail that the user does not have is kept for 30 days. Without --confirm, it only counts that mail.\n\n" +
		example("mailraft dovecot accept-loss --confirm anna@example.org anna@example.org")
	return newCommand("accept-loss USER", help, controlService(oneArgument, acceptLoss),
		confirmFlag("user", "the mail is deleted after 30 days"), dovecotConfigFlag)
}

func dovecotCleanedCommand() *cli.Command {
	help := "declare the folders whose files a job of yours deletes, or list them\n" +
		"A message that vanishes from such a folder of any user counts as deleted, and causes no warning. " +
		"Run it on either server.\n\n" +
		example("mailraft dovecot purged-folders Junk")
	return newCommand("purged-folders [FOLDER...]", help, controlService(anyArguments, declareCleaned),
		boolFlag("remove", "take the declaration of these folders back"), dovecotConfigFlag)
}

// controlService returns an action that needs the synchronization of the pair.
func controlService(arguments arity, run func(*cli.Context, pair.Control) error) cli.ActionFunc {
	return arguments.guard(func(c *cli.Context) error {
		service, err := pair.OpenControl(c.Context, localDovecot(c))
		if err != nil {
			return err
		}
		return run(c, service)
	})
}

func printWaiting(c *cli.Context) {
	fmt.Fprintf(c.App.ErrWriter, "Waiting for the next round of the service %s.\n", site.Service)
}

func printAffectedMailboxes(c *cli.Context, mailboxes []pair.AffectedMailbox) error {
	if len(mailboxes) == 0 {
		fmt.Fprintln(c.App.Writer, "No mailbox is suspended or has quarantined mail.")
		return nil
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MAILBOX\tCOPYING\tQUARANTINED\tACCEPTED")
	for _, m := range mailboxes {
		copying := "goes on"
		if m.IsSuspended {
			copying = "suspended"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\n", m.User, copying, m.Quarantined, m.Accepted)
	}
	return table.Flush()
}

func printRemovedMailboxes(c *cli.Context, mailboxes []replication.RemovedMailbox) error {
	if len(mailboxes) == 0 {
		return nil
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nREMOVED USER\tSERVER\tKEPT UNTIL\tPATH")
	for _, m := range mailboxes {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", m.User, m.Server, m.DeleteAt.Format(time.DateOnly), m.Path)
	}
	return table.Flush()
}

func printMissingMessages(c *cli.Context, service pair.Control, user string) error {
	printWaiting(c)
	messages, err := service.ListMessages(c.Context, user)
	if err != nil {
		return err
	}

	table := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "STATE\tFOLDER\tRECEIVED\tFROM\tSUBJECT")
	for _, m := range messages {
		state := "quarantined"
		if m.IsAccepted {
			state = "accepted"
		}
		// Strangers have written these texts, so quotes keep their control characters from the terminal.
		fmt.Fprintf(table, "%s\t%q\t%s\t%.40q\t%.60q\n", state, m.Folder, m.Received.Format(time.DateTime), m.From, m.Subject)
	}
	return table.Flush()
}

func recoverMail(c *cli.Context, service pair.Control) (err error) {
	restore := service.Recover
	if c.Bool("accepted") {
		restore = service.RecoverAccepted
	}

	printWaiting(c)
	for _, user := range c.Args().Slice() {
		count, failure := restore(c.Context, user)
		if failure == nil {
			fmt.Fprintf(c.App.Writer, "%s: messages copied to the active server: %d\n", user, count)
		}
		err = errors.Join(err, failure)
	}
	return err
}

func acceptLoss(c *cli.Context, service pair.Control) error {
	user := c.Args().First()
	printWaiting(c)

	if c.String("confirm") != user {
		messages, err := service.ListMessages(c.Context, user)
		if err != nil {
			return err
		}
		missing := slices.DeleteFunc(messages, func(m replication.MissingMessage) bool { return m.IsAccepted })
		return fmt.Errorf("the mailbox %s on the active server lacks %d messages, which would be deleted after 30 days; to see them, run: %s; "+
			"to accept their loss, run: %s", user, len(missing), mail.ShellCommand("mailraft dovecot quarantine", user),
			mail.ShellCommand("mailraft dovecot accept-loss --confirm", user, user))
	}

	count, err := service.Accept(c.Context, user)
	if err == nil {
		fmt.Fprintf(c.App.Writer, "%s: messages that are kept for 30 days: %d\n", user, count)
	}
	return err
}

func declareCleaned(c *cli.Context, service pair.Control) error {
	named := c.Args().Slice()
	folders := slices.DeleteFunc(service.CleanedFolders(), func(name string) bool { return slices.Contains(named, name) })
	if !c.Bool("remove") {
		folders = append(folders, named...)
	}

	if len(named) > 0 {
		if err := service.SetCleanedFolders(c.Context, folders); err != nil {
			return err
		}
	}
	if len(folders) == 0 {
		folders = []string{"none"}
	}
	fmt.Fprintf(c.App.Writer, "Folders in which vanished messages count as deleted: %s\n", strings.Join(folders, ", "))
	return nil
}
