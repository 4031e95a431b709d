package main

import (
	"errors"
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/recovery"

	"github.com/hashicorp/go-hclog"
	"github.com/urfave/cli/v2"
)

// boundaryRecoverCommand is the last resort when a majority of the members is gone for good, so that Raft can commit
// nothing. It makes this stopped member the only member. That can lose mail which only the lost members had, so the
// command shows what is at risk, and acts only with --confirm. Package recovery does the work.
func boundaryRecoverCommand() *cli.Command {
	return newCommand("recover",
		"continue with this member alone, after a majority of the voters was lost permanently\n"+
			`Stop the member first. The command shows what may be lost, and changes nothing without --confirm.
If several members have survived, run it on each with --dry-run. `+
			`Continue with the member whose log ends at the highest term, then at the highest entry.
All other members must join again, including those that have survived. docs/operations/disaster-recovery.md describes all steps.`,
		withMemberConfig(recoverBoundary),
		append(changeFlags(), configFlag(),
			confirmFlag("boundary", "the mail and the changes are lost that this member lacks"),
			forceFlag("a program answers at the address of a lost member; you also need --confirm"),
			outputFlag(outputTable, outputJSON))...)
}

func recoverBoundary(s *session, cfg config.Config) error {
	r, err := recovery.Recover(cfg, recovery.RecoverOrder{
		DryRun:  s.isDryRun,
		Consent: s.String("confirm"),
		Alive:   s.Bool("force"),
		By:      currentUser(),
		Reason:  s.String("reason"),
	}, newWarningLog(s))
	if err != nil && !errors.Is(err, recovery.ErrConsent) {
		return err
	}

	if s.output == outputJSON {
		err = errors.Join(err, writeJSON(s.out, r))
	} else {
		printRecovery(s.screen, r)
	}

	switch {
	case r.Done:
		directories := "empty data directories"
		if r.Elsewhere > 0 {
			directories = "data directories that have only their old content/"
		}
		s.errs.printf("%s is now the only member of the boundary. Start it:\n\n  %s\n\n"+
			"then create a token for each of the other members, which join again with %s:\n\n"+
			"  %s\n",
			r.Member, s.startCommand(), directories, mail.ShellCommand("mailraft boundary token --replace NAME --socket", cfg.Socket))
	case s.isDryRun:
		s.errs.println("dry run: nothing was changed")
	case err != nil:
		return exit{exitNotAllowed, err}
	}
	return nil
}

// newWarningLog returns a log for commands that work without a running member.
func newWarningLog(s *session) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name:   s.Command.Name,
		Level:  hclog.Warn,
		Output: mail.EscapingWriter{Writer: s.App.ErrWriter},
	})
}

// missingShown limits how many messages with missing content a table lists.
const missingShown = 10

// printRecovery prints what the administrator needs for the decision: how far the log of this member reaches, and what
// is known about the lost members. The generation of a boundary rises with each recovery.
func printRecovery(w screen, r recovery.Recovery) {
	if r.Done && len(r.Lost) == 0 {
		w.printf("Boundary %s was recovered with %s before; it has generation %d\n", r.Name, r.Member, r.Generation)
		return
	}

	w.printf("Boundary %s, generation %d, according to the disk of %s\n\n", r.Name, r.Generation, r.Member)
	t := newTable(w, "")
	t.addRow("log ends at", fmt.Sprintf("entry %d of term %d", r.LastIndex, r.LastTerm), r.LastTime)
	t.addRow("applied up to", fmt.Sprintf("entry %d", r.AppliedIndex), r.AppliedTime)
	t.addFieldf("committed at least up to", "entry %d", r.CertainIndex)
	uncertainEntries := countItems(int(r.LastIndex-r.CertainIndex), "entry")
	t.addRow("perhaps not committed", uncertainEntries+" with "+countItems(r.Uncertain, "message"))
	t.addFieldf("messages", "%s, %s undelivered", formatCount(r.Messages), formatCount(r.Active))
	missing := countItems(len(r.Unstored), "message")
	t.addFieldf("content missing here", "%s (%s), %s undelivered",
		missing, formatSize(r.UnstoredBytes), formatCount(r.UnstoredCount))
	t.Flush()

	w.println()
	t = newTable(w, "lost member\tvoter\taddress\tits messages\tits last report\tqueue database id\tnote")
	for _, lost := range r.Lost {
		voter, note := "no", ""
		if lost.Voter {
			voter = "yes"
		}
		if lost.Answers {
			note = "A PROGRAM ANSWERS at this address: is the member really lost?"
		}
		messages := fmt.Sprintf("%s (%s)", countItems(lost.Active, "message"), formatSize(lost.ActiveBytes))
		lastReport := fmt.Sprintf("entry %d, content up to entry %d", lost.CommitIndex, lost.CompleteIndex)
		t.addRow(lost.Name, voter, lost.Address, messages, lastReport, lost.ID, note)
	}
	t.Flush()

	printMissingContent(w, r.Unstored)
	w.println()
	for _, text := range r.Warnings() {
		w.println("- " + localizeSentence(text))
	}
}

func printMissingContent(w screen, messages []api.Unstored) {
	if len(messages) == 0 {
		return
	}
	w.println("\nThe content of these messages may be lost permanently (-o json lists all of them):")
	t := newTable(w, "queue id\tsize\tsender\tstate")
	for _, u := range messages[:min(len(messages), missingShown)] {
		state := "Safety Net"
		if u.Active {
			state = "undelivered"
		}
		t.addRow(u.ID, formatSize(u.Size), senderText(u.Sender), state)
	}
	t.Flush()
}
