package main

import (
	"errors"
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/recovery"

	"github.com/urfave/cli/v2"
)

// salvageCommand returns "salvage", which recovers mail from a former member's
// data directory. When a cluster is rebuilt with "boundary recover" or restored
// from a backup, it can lose the most recently accepted messages, but an old
// data directory may still have them. The command asks a running member which
// of the directory's messages the cluster is missing, then submits those.
func salvageCommand() *cli.Command {
	return newCommand("salvage DIR",
		"recover undelivered mail from a data directory no longer in use\n"+
			"Lists messages that the cluster never received or whose content it is missing, "+
			"and sends them only if you add --confirm.\n"+
			"The member that used DIR must not be running. DIR isn't modified, and can come from a disk image, even an old one.\n"+
			"Each message is accepted only once, so it is safe to interrupt and rerun the command, "+
			"or to salvage several members' directories.\n"+
			"Start with the directory that has the most recent log, because it shows which messages have been delivered.",
		connectedAction(oneArgument, salvageMessages),
		append(connectionFlags(), outputFlag(outputTable, outputJSON),
			confirmFlag("cluster", "some messages may be delivered twice"),
			forceFlag("the log or state in DIR is corrupt; messages that can't be listed are abandoned"))...)
}

// salvageReport is the result of "salvage", and also its JSON output.
type salvageReport struct {
	Boundary  string                     `json:"boundary,omitempty"` // cluster name; empty if no member could check the messages
	LastIndex uint64                     `json:"last_index"`         // index, term and time of the last entry in the directory's Raft log
	LastTerm  uint64                     `json:"last_term"`
	LastTime  mail.Time                  `json:"last_time"`
	Sent      int                        `json:"sent"`
	Messages  []recovery.SalvagedMessage `json:"messages"`
}

// salvageMessages lists the messages that the cluster is missing, and sends
// them if --confirm gives the cluster's name.
func salvageMessages(s *session) error {
	dir, err := recovery.OpenSalvage(s.argument, newWarningLog(s))
	if err != nil {
		return err
	}
	defer dir.Close()

	// Corruption may hide some messages. Once we confirm, the cluster treats
	// any message that's in this directory's log but not in our list as
	// finished, and rejects it from other directories too.
	if err := dir.Damage(); err != nil && !s.Bool("force") {
		return fmt.Errorf("%w; some undelivered messages cannot be listed. Salvage the other members' directories first, "+
			"then add --force to send the readable messages and abandon the rest", err)
	}

	// Start with a dry run to find out what the cluster is missing.
	var report salvageReport
	report.LastIndex, report.LastTerm, report.LastTime = dir.LastEntry()
	report.Boundary, report.Messages, err = dir.Offer(s.ctx, s.client, api.ChangeRequest{DryRun: true})
	if err != nil {
		report.Messages = dir.All()
		err = fmt.Errorf("showing all undelivered messages in the directory. The cluster may already have some of them, "+
			"but no member was able to check: %w", err)
		return errors.Join(s.printSalvage(report), err)
	}

	if s.String("confirm") != report.Boundary {
		err := s.printSalvage(report)
		if err == nil && len(report.Messages) > 0 {
			err = exit{exitNotAllowed, fmt.Errorf("nothing was sent. Review the list, then add %s (the cluster name)",
				phrase.ShellCommand("--confirm", report.Boundary))}
		}
		return err
	}

	// The user has confirmed, so repeat the offer, this time not as a dry run.
	// The cluster then records which messages it's missing, and will accept
	// them from us. This matters even if there are none, because it keeps an
	// older directory from resending what this one knows was delivered.
	if _, report.Messages, err = dir.Offer(s.ctx, s.client, api.ChangeRequest{By: currentUser()}); err != nil {
		return err
	}

	for i := range report.Messages {
		m := &report.Messages[i]
		if m.MissingContent {
			continue
		}
		if err = dir.Send(s.ctx, s.client, m); err != nil {
			err = fmt.Errorf("failed after sending %d of %d messages; run the command again: %w",
				report.Sent, len(report.Messages), err)
			break
		}
		// If the content is corrupt or the cluster permanently rejects it, Send
		// sets Refused instead of returning an error.
		if m.Refused == "" {
			report.Sent++
		}
	}

	if left := len(report.Messages) - report.Sent; err == nil && left > 0 {
		err = fmt.Errorf("%s could not be sent; keep this directory, and try another member's", countItems(left, "message"))
	}
	return errors.Join(s.printSalvage(report), err)
}

// maxSalvageRows limits the table of salvaged messages.
const maxSalvageRows = 20

func (s *session) printSalvage(r salvageReport) error {
	if s.output == outputJSON {
		return writeJSON(s.rawOut, r)
	}

	var size int64
	withoutContent := 0
	for _, m := range r.Messages {
		size += m.Size
		if m.MissingContent {
			withoutContent++
		}
	}
	if len(r.Messages) > 0 {
		printSalvagedMessages(s.screen, r.Messages[:min(len(r.Messages), maxSalvageRows)])
		if n := len(r.Messages) - maxSalvageRows; n > 0 {
			s.printf("and %d more; use -o json for the full list\n", n)
		}
		s.println()
	}

	what := "undelivered in this directory"
	if r.Boundary != "" {
		what = "missing from cluster " + r.Boundary
	}
	s.printf("%s (%s) %s\n", countItems(len(r.Messages), "message"), api.FormatBytes(size), what)
	if withoutContent > 0 {
		s.printf("This directory is missing the content of %s. Try another member's directory.\n",
			countItems(withoutContent, "message"))
	}
	if r.Sent > 0 {
		s.printf("%s sent\n", countItems(r.Sent, "message"))
	}

	if r.LastIndex == 0 {
		s.println("This directory has no readable state, so it can only supply the content of messages that the cluster knows about.")
		return nil
	}
	s.printf("This directory's log ends at entry %d of term %d (%s).\n",
		r.LastIndex, r.LastTerm, formatTime(r.LastTime))
	return nil
}

func printSalvagedMessages(w screen, list []recovery.SalvagedMessage) {
	t := newTable(w, "queue id\taccepted\tsize\tsender\trecipients\tnote")
	for _, m := range list {
		note := ""
		switch {
		case m.MissingContent:
			note = "content not in this directory"
		case m.Refused != "":
			note = m.Refused
		case !m.NewID.IsZero():
			note = "sent as " + m.NewID.String()
		case m.ContentOnly:
			note = "only its content is needed"
		}

		const maxRecipients = 3
		recipients := strings.Join(m.Recipients[:min(len(m.Recipients), maxRecipients)], ", ")
		if n := len(m.Recipients) - maxRecipients; n > 0 {
			recipients += fmt.Sprintf(" and %d more", n)
		}

		t.addRow(m.ID, m.Accepted, api.FormatBytes(m.Size), senderText(m.Sender), recipients, note)
	}
	t.Flush()
}
