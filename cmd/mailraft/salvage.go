package main

import (
	"errors"
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/recovery"

	"github.com/urfave/cli/v2"
)

// salvageCommand rescues mail from the disk of a former member. After "boundary recover" or the restore of a backup, such a
// disk may have accepted messages that the running boundary does not know. The command reads the directory, asks a member
// which messages are unknown, and submits these again.
func salvageCommand() *cli.Command {
	return newCommand("salvage DIR",
		"send the undelivered mail of a data directory that is out of use\n"+
			`The command shows the messages that the boundary has never received, or whose content it lacks.
It sends them only with --confirm.
The member of DIR must not be running. DIR is not changed, and can also be an image of a disk, even an old one.
Each message is accepted only once, so you can interrupt and repeat the command, and use the directories of several members.
Begin with the directory whose log ends last, because it shows which messages are delivered.`,
		askMember(oneArgument, salvageMessages),
		append(connectionFlags(), outputFlag(outputTable, outputJSON),
			confirmFlag("boundary", "messages are sent that may have been delivered before"),
			forceFlag("the state in DIR is damaged; messages that it cannot list are given up"))...)
}

// salvageReport is the JSON output of the command.
type salvageReport struct {
	Boundary  string                     `json:"boundary,omitempty"` // name; empty if no member could compare the messages
	LastIndex uint64                     `json:"last_index"`         // where the log of the directory ends
	LastTerm  uint64                     `json:"last_term"`
	LastTime  mail.Time                  `json:"last_time"`
	Sent      int                        `json:"sent"`
	Messages  []recovery.SalvagedMessage `json:"messages"`
}

func salvageMessages(s *session) error {
	dir, err := recovery.OpenSalvage(s.argument, newWarningLog(s))
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := dir.Damage(); err != nil && !s.Bool("force") {
		return fmt.Errorf("%w; so some undelivered messages cannot be listed. Use the directories of other members first. "+
			"Then add --force to send what can be read, and to give up the rest", err)
	}

	// Compare the directory with the boundary in a dry run first.
	var report salvageReport
	report.LastIndex, report.LastTerm, report.LastTime = dir.End()
	report.Boundary, report.Messages, err = dir.Find(s.ctx, s.client, api.Order{DryRun: true})
	if err != nil {
		report.Messages = dir.All()
		err = fmt.Errorf("these are all undelivered messages in the directory. "+
			"Some of them may be known to the boundary, because no member could compare them: %w", err)
		return errors.Join(s.printSalvage(report), err)
	}

	if s.String("confirm") != report.Boundary || len(report.Messages) == 0 {
		err := s.printSalvage(report)
		if err == nil && len(report.Messages) > 0 {
			err = exit{exitNotAllowed, fmt.Errorf("nothing was sent. "+
				"Read the list, then add %s, the name of the boundary", mail.ShellCommand("--confirm", report.Boundary))}
		}
		return err
	}

	// With consent, let the boundary record the list, so that it accepts these messages.
	if _, report.Messages, err = dir.Find(s.ctx, s.client, api.Order{By: currentUser()}); err != nil {
		return err
	}

	for i := range report.Messages {
		m := &report.Messages[i]
		if m.Missing {
			continue
		}
		if err = dir.Send(s.ctx, s.client, m); err != nil {
			err = fmt.Errorf("%d of %d messages are sent, then one failed; run the command again: %w",
				report.Sent, len(report.Messages), err)
			break
		}
		if m.Refused == "" {
			report.Sent++
		}
	}
	return errors.Join(s.printSalvage(report), err)
}

// salvageShown is how many messages a table lists.
const salvageShown = 20

func (s *session) printSalvage(r salvageReport) error {
	if s.output == outputJSON {
		return writeJSON(s.out, r)
	}

	var size int64
	missing := 0
	for _, m := range r.Messages {
		size += m.Size
		if m.Missing {
			missing++
		}
	}
	if len(r.Messages) > 0 {
		printStranded(s.screen, r.Messages[:min(len(r.Messages), salvageShown)])
		if n := len(r.Messages) - salvageShown; n > 0 {
			s.printf("and %d more; -o json lists all of them\n", n)
		}
		s.println()
	}

	what := "undelivered in this directory"
	if r.Boundary != "" {
		what = "that boundary " + r.Boundary + " lacks"
	}
	s.printf("%s (%s) %s\n", countItems(len(r.Messages), "message"), formatSize(size), what)
	if missing > 0 {
		s.printf("The content of %s is not in this directory. Use the directory of another member for them.\n",
			countItems(missing, "message"))
	}
	if r.Sent > 0 {
		s.printf("%s sent\n", countItems(r.Sent, "message"))
	}

	s.printf("The log of this directory ends at entry %d of term %d (%s).\n",
		r.LastIndex, r.LastTerm, formatTime(r.LastTime))
	return nil
}

func printStranded(w screen, list []recovery.SalvagedMessage) {
	t := newTable(w, "queue id\taccepted\tsize\tsender\trecipients\tnote")
	for _, m := range list {
		note := ""
		switch {
		case m.Missing:
			note = "content is missing here"
		case m.Refused != "":
			note = m.Refused
		case !m.NewID.IsZero():
			note = "sent as " + m.NewID.String()
		case m.ContentOnly:
			note = "only its content is needed"
		}

		const recipientsShown = 3
		recipients := strings.Join(m.Recipients[:min(len(m.Recipients), recipientsShown)], ", ")
		if n := len(m.Recipients) - recipientsShown; n > 0 {
			recipients += fmt.Sprintf(" and %d more", n)
		}

		t.addRow(m.ID, m.Accepted, formatSize(m.Size), senderText(m.Sender), recipients, note)
	}
	t.Flush()
}
