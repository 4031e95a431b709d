package main

import (
	"cmp"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// verifyDatabaseCommand returns "database verify", which detects mail that a
// mailbox server has lost. A member checks one copy of the database, looking
// for each of the Safety Net's messages in its recipient's mailbox. With
// --restore, it resubmits any that are missing.
func verifyDatabaseCommand() *cli.Command {
	flags := []cli.Flag{
		stringFlag("copy", "`NAME` of the copy; default: the active copy"),
		stringFlag("recipient", "check only the mailbox with this `ADDRESS`"),
		stringFlag("start", "check only mail delivered at or after `TIME`, such as "+timeFormatsHelp),
		boolFlag("restore", "resubmit missing messages (active copy only)"),
		reasonFlag,
		outputFlag(outputTable, outputJSONLines),
	}
	return newCommand("verify NAME",
		"check mailboxes against the Safety Net for missing messages\n"+
			"The copy must be a Maildir or have an IMAP address. No changes are made without --restore.\n"+
			"Exits with status 1 if a message is not found or a mailbox cannot be read.\n"+
			example("mailraft database verify DB1 --copy b --start 6h"),
		connectedAction(oneArgument, verifyDatabase), append(flags, connectionFlags()...)...)
}

// verifySummary accumulates the results of mailbox checks.
type verifySummary struct {
	mailboxes, unreadable int // mailboxes tried, and how many of those couldn't be read
	// remaining counts the mailboxes not yet tried. It stays nonzero if the
	// member gives up, which it does after many unreadable ones in a row.
	remaining                  int
	present, deleted, notFound int       // message counts; deleted means found only in mail.ExpungedFolder
	firstMissing, lastMissing  mail.Time // earliest and latest delivery times of the missing messages
	incomplete                 []string  // mailboxes with missing messages
}

func (v *verifySummary) add(c api.MailboxCheck) {
	v.mailboxes++
	v.remaining = c.Remaining
	v.present += c.Present
	v.deleted += c.Deleted
	v.notFound += len(c.NotFound)
	if c.Error != "" {
		v.unreadable++
	}
	if len(c.NotFound) > 0 {
		v.incomplete = append(v.incomplete, c.Mailbox)
	}
	for _, m := range c.NotFound {
		v.firstMissing = min(cmp.Or(v.firstMissing, m.Delivered), m.Delivered)
		v.lastMissing = max(v.lastMissing, m.Delivered)
	}
}

// verifyDatabase implements "database verify". It exits with a failure status
// if any mail was missing, even with --restore, which only requests the
// resubmission.
func verifyDatabase(s *session) error {
	one, err := getDatabase(s)
	if err != nil {
		return err
	}
	d := one.Item
	copyName := cmp.Or(s.String("copy"), d.Active)
	if s.Bool("restore") && copyName != d.Active {
		return usageError("--restore works only on the active copy (%s); to update copy %s, fix its replication or activate it",
			d.Active, copyName)
	}

	v, err := checkMailboxes(s, copyName)
	if err != nil {
		return err
	}
	if v.mailboxes == 0 && s.IsSet("recipient") {
		return api.NotFoundf("nothing to check: the Safety Net has no matching deliveries to %s in %s",
			s.String("recipient"), d.Name)
	}

	// With -o jsonl, keep the summary off standard output.
	out := s.screen
	if s.output != outputTable {
		out = s.errs
	}
	printVerifySummary(out, v, d.Name, copyName)

	switch {
	case v.notFound == 0:
	case s.Bool("restore"):
		if err := restoreMail(s, out, v); err != nil {
			return err
		}
	case copyName == d.Active:
		out.println("To resubmit these messages, add --restore.")
	default:
		// Don't suggest activating the copy with --data-through set to
		// v.firstMissing. That would declare that the copy has all earlier
		// mail, but older messages that we didn't check may be missing too.
		out.println("To update this copy, wait for replication to catch up, or activate it and rerun with --restore.")
	}

	if v.notFound > 0 || v.unreadable > 0 {
		return exit{code: exitFailed}
	}
	return nil
}

// progressInterval is the minimum time between progress lines during verification.
const progressInterval = 5 * time.Second

// checkMailboxes verifies the named copy, printing each mailbox that is
// unreadable or missing mail. With -o jsonl, it prints every mailbox.
func checkMailboxes(s *session, copy string) (v verifySummary, err error) {
	s.warnIfWildcard("recipient", s.String("recipient"))
	q, err := s.readFilterFlags("recipient", "start")
	if err != nil {
		return v, err
	}
	q.Set("copy", copy)

	printed := time.Now()
	err = api.Each(s.ctx, s.client, apiPath("databases", s.argument, "verify"), q, func(c api.MailboxCheck) error {
		v.add(c)
		if time.Since(printed) >= progressInterval {
			printed = time.Now()
			s.errs.printf("checked %s of %s\n",
				formatCount(v.mailboxes), countItems(v.mailboxes+v.remaining, "mailbox"))
		}

		switch {
		case s.output == outputJSONLines:
			return mail.NewJSONEncoder(s.rawOut).Encode(c)
		case c.Error != "":
			s.printf("%s: not checked: %s\n", c.Mailbox, c.Error)
		case len(c.NotFound) > 0:
			s.printf("%s: %s of %s not found, oldest: %s\n",
				c.Mailbox, formatCount(len(c.NotFound)), countItems(c.Delivered, "message"), c.NotFound[0].ID)
		}
		return nil
	})
	return v, err
}

func printVerifySummary(w screen, v verifySummary, database, copy string) {
	mailboxes := countItems(v.mailboxes-v.unreadable, "mailbox")
	w.printf("Copy %s of %s, %s: %s present, %s deleted by users, %s not found.\n",
		copy, database, mailboxes, countItems(v.present, "message"), formatCount(v.deleted), formatCount(v.notFound))
	if v.unreadable > 0 {
		w.printf("Could not read or check %s.\n",
			countItems(v.unreadable+v.remaining, "other mailbox"))
	}
	w.println("Only messages in the Safety Net were checked, and only their headers.")
	if v.notFound > 0 {
		w.printf("The missing messages were delivered between %s and %s.\n",
			formatTime(v.firstMissing), formatTime(v.lastMissing))
		w.println("They are not necessarily lost. A rule may have discarded or redirected them, " +
			"or a user may have permanently deleted them.")
	}
}

// mailboxesPerRequest is the most recipients that a resubmit request can list.
const mailboxesPerRequest = 1000

// restoreMail creates resubmit requests covering the missing messages' delivery
// times. A request checks the mailboxes again, so it only sends what's still
// missing.
func restoreMail(s *session, w screen, v verifySummary) error {
	batches := [][]string{nil} // one request, for every mailbox
	switch {
	case s.IsSet("recipient"):
		batches = [][]string{{s.String("recipient")}}
	case v.unreadable > 0:
		// Leave out the unreadable mailboxes. The request would eventually send
		// their mail unchecked, and duplicate it.
		batches = slices.Collect(slices.Chunk(v.incomplete, mailboxesPerRequest))
	}

	for _, recipients := range batches {
		req := api.CreateResubmitRequest{Database: s.argument, Recipients: recipients}
		req.Start = api.MomentAt(v.firstMissing)
		req.End = api.MomentAt(v.lastMissing + 1) // End is exclusive
		added, err := post[api.AddedRequest](s, "/v1/requests", nil, &req)
		if err != nil {
			return err
		}
		s.printWarnings(added.Warnings...)
		printRequestAdded(w, added.ID)
	}
	return nil
}
