package main

import (
	"errors"
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/config"
	"mailraft/member/recovery"

	"github.com/hashicorp/go-hclog"
	"github.com/urfave/cli/v2"
)

// boundaryRecoverCommand returns "boundary recover", the last resort after a
// majority of the voters are permanently lost and Raft can no longer commit. It
// makes the local member, which must be stopped, the cluster's only member.
//
// Any mail that only the other members had can be lost, so the command shows
// what's at risk and requires --confirm. See [recovery.Recover].
func boundaryRecoverCommand() *cli.Command {
	return newCommand("recover",
		"rebuild the cluster from this member after permanently losing a majority of the voters\n"+
			`Stop the member first. The command shows what may be lost and makes no changes without --confirm.
If more than one member survived, run it with --dry-run on each. `+
			`Choose the member whose log ends at the highest term, or at the highest entry if the terms are equal.
All other members must rejoin, including any that survived. See docs/queue/recovery.md for the full procedure.`,
		surviveHangup(withMemberConfig(recoverBoundary)),
		append(changeFlags(), configFlag(),
			confirmFlag("cluster", "any mail and changes missing from this member will be lost"),
			forceFlag("something responds at a lost member's address, or a sole voter was rolled back; also requires --confirm"),
			outputFlag(outputTable, outputJSON))...)
}

// recoverBoundary implements "boundary recover". It prints the report of what's
// at risk even without --confirm, because that's what the administrator needs
// in order to decide.
func recoverBoundary(s *session, cfg config.Config) error {
	report, err := recovery.Recover(cfg, recovery.RecoverRequest{
		DryRun:  s.isDryRun,
		Confirm: s.String("confirm"),
		Force:   s.Bool("force"),
		By:      currentUser(),
		Reason:  s.String("reason"),
	}, newWarningLog(s))
	if err != nil && !errors.Is(err, recovery.ErrNotConfirmed) {
		return err
	}
	return reportRecovery(s, cfg, report, err)
}

// reportRecovery prints the report and the next steps, and returns the
// command's result. err is nil, or says why the recovery wasn't confirmed.
func reportRecovery(s *session, cfg config.Config, report recovery.Recovery, err error) error {
	// Even if the report can't be written, say whether the recovery took place.
	var writeErr error
	if s.output == outputJSON {
		writeErr = writeJSON(s.rawOut, report)
	} else {
		printRecovery(s.screen, report)
	}

	switch {
	case report.Done:
		directories := "empty data directories"
		// Elsewhere counts messages that this member was never meant to store,
		// such as another shard's. Their content is only on the other members'
		// disks, so it must be kept.
		if report.Elsewhere > 0 {
			directories = "data directories containing only their old content/"
		}
		s.errs.printf("%s is now the only member of the cluster. Start it:\n\n  %s\n\n"+
			"Then create a token for each of the other members, which must rejoin with %s:\n\n"+
			"  %s\n",
			report.Member, s.startCommand(), directories,
			phrase.ShellCommand("mailraft boundary token --replace NAME --socket", cfg.Socket))
	case s.isDryRun:
		s.errs.println("dry run: no changes made")
	case err != nil:
		return exit{exitNotAllowed, errors.Join(err, writeErr)}
	}
	return writeErr
}

// newWarningLog returns a logger for offline commands. It prints warnings and
// errors to standard error.
func newWarningLog(s *session) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name:   s.Command.Name,
		Level:  hclog.Warn,
		Output: mail.EscapingWriter{Writer: s.App.ErrWriter},
	})
}

const maxMissingContentRows = 10

// printRecovery prints what the administrator needs to know before confirming:
// where this member's Raft log ends, which messages it has no content for
// (r.MissingContent), and what we know about the members that the recovery removes
// (r.Lost). In r, "active" means not yet delivered.
func printRecovery(w screen, r recovery.Recovery) {
	// r.Done is also set if an earlier run did the recovery, and has therefore
	// removed the lost members already.
	if r.Done && len(r.Lost) == 0 && r.Outdated == "" {
		w.printf("Cluster %s has already been recovered from %s (generation %d)\n", r.Name, r.Member, r.Generation)
		return
	}

	w.printf("Cluster %s, generation %d, as stored on %s\n\n", r.Name, r.Generation, r.Member)
	t := newTable(w, "")
	t.addRow("log ends at", fmt.Sprintf("entry %d of term %d", r.LastIndex, r.LastTerm), r.LastTime)
	t.addRow("applied up to", fmt.Sprintf("entry %d", r.AppliedIndex), r.AppliedTime)
	t.addFieldf("committed at least up to", "entry %d", r.CertainIndex)
	uncertainEntries := countItems(int(r.LastIndex-r.CertainIndex), "entry")
	t.addRow("possibly uncommitted", uncertainEntries+" with "+countItems(r.Uncertain, "message"))
	t.addFieldf("messages", "%s, %s undelivered", formatCount(r.Messages), formatCount(r.Active))
	missing := countItems(len(r.MissingContent), "message")
	t.addFieldf("content missing locally", "%s (%s), %s undelivered",
		missing, api.FormatBytes(r.MissingContentBytes), formatCount(r.MissingContentActive))
	t.Flush()

	w.println()
	// Each row shows the undelivered messages that the member was responsible
	// for, and the progress that it last reported to the cluster. "Queue
	// database ID" is the user-facing term for a member ID.
	t = newTable(w, "lost member\tvoter\taddress\tmessages\tlast report\tqueue database id\tnote")
	for _, lost := range r.Lost {
		voter, note := "no", ""
		if lost.Voter {
			voter = "yes"
		}
		if lost.Reachable {
			note = "STILL RESPONDING at this address: is the member really lost?"
		}
		messages := fmt.Sprintf("%s (%s)", countItems(lost.Active, "message"), api.FormatBytes(lost.ActiveBytes))
		lastReport := fmt.Sprintf("entry %d, content up to entry %d", lost.CommitIndex, lost.CompleteIndex)
		t.addRow(lost.Name, voter, lost.Address, messages, lastReport, lost.ID, note)
	}
	t.Flush()

	printMissingContent(w, r.MissingContent)
	w.println()
	for _, text := range r.Warnings() {
		w.println("- " + localizeTimes(text))
	}
}

// printMissingContent lists the first few messages whose content may be lost.
func printMissingContent(w screen, messages []api.MissingContent) {
	if len(messages) == 0 {
		return
	}
	w.println("\nThe content of these messages may be permanently lost (use -o json for the full list):")
	t := newTable(w, "queue id\tsize\tsender\tstate")
	for _, u := range messages[:min(len(messages), maxMissingContentRows)] {
		state := "Safety Net"
		if u.Active {
			state = "undelivered"
		}
		t.addRow(u.ID, api.FormatBytes(u.Size), senderText(u.Sender), state)
	}
	t.Flush()
}
