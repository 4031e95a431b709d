package main

import (
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// queueCommand returns the "queue" commands, which show where mail is queued
// and why, and suspend, resume or retry delivery.
func queueCommand() *cli.Command {
	by := flagWithDefault("by", "destination", "`KEY` to group by: "+ops.List(api.Groupings()))
	ages := boolFlag("ages", "count each group's recipients by message age; for example, the 15m column covers 5 to 15 minutes")
	return newGroup("queue",
		"manage pending mail by destination\n"+
			"Specify a queue by the name shown in \"queue list\", such as db/DB1 or relay/smtp://host:25, "+
			"or by its database name.\n"+
			example("mailraft queue suspend DB1 --reason upgrade"),
		newQuery("list [QUEUE…|-]",
			"list destinations that have pending mail or are suspended\n"+
				"With --ages or a different --by key, prints totals for each group, largest first.\n"+
				"Errors that differ only in addresses, times, numbers or IDs are grouped together.\n"+
				example("mailraft queue list --by error"),
			anyArguments, listQueues, filterFlags(by, ages)...),
		queueChange(ops.Suspend,
			"suspend delivery to destinations or from applications; new mail is still accepted and does not expire while suspended"),
		queueChange(ops.Resume, "resume delivery to suspended destinations or from suspended applications\n"+
			"--all undoes \"queue suspend --all\". Queues that were suspended by name stay suspended."),
		queueChange(ops.Retry, "retry queued messages now, even if their server was down"),
	)
}

// listQueues implements "queue list". By default, it prints one row per queue.
// With --ages or another --by key, it prints a summary instead.
func listQueues(s *session) error {
	q, err := s.readSelection("queue")
	if err != nil {
		return err
	}
	if api.Grouping(s.String("by")) != api.ByDestination || s.Bool("ages") {
		return summarizeQueues(s, q)
	}

	return printList(s, "/v1/queues", q, listing[api.Queue]{
		noun:          "queue",
		header:        "queue\tstate\t" + groupColumns + "\tlast error",
		fitToTerminal: true,
		row: func(now mail.Time, queue api.Queue) cells {
			state, lastError := "active", queue.LastError
			switch {
			case queue.Suspended:
				state = "suspended"
				if queue.Reason != "" {
					lastError = "suspended: " + queue.Reason
				}
			// Delivery is on hold while the database switches over to another
			// mailbox server. Switchover is the deadline for that, so don't
			// show an earlier time for the next try.
			case queue.Switchover != 0:
				state, lastError = "waiting", "switchover is waiting for replication"
				queue.NextAttempt = max(queue.NextAttempt, queue.Switchover)
			}
			return slices.Concat(cells{queue.Name, state}, groupRow(now, queue.QueueGroup), cells{joinLines(lastError)})
		},
	})
}

// groupColumns is the table header for [groupRow].
const groupColumns = "messages\trecipients\tdeferred\tsize\toldest\tnext try"

// groupRow formats the totals for a group of pending messages, such as those
// for one destination or from one sender.
func groupRow(now mail.Time, g api.QueueGroup) cells {
	next := "-"
	if g.NextAttempt != 0 {
		next = formatDue(now, g.NextAttempt)
	} else if g.Recipients > 0 {
		next = "when resumed"
	}
	return cells{
		g.Messages, g.Recipients, g.Deferred,
		api.FormatBytes(g.Bytes), formatAge(now, g.Oldest), next,
	}
}

func summarizeQueues(s *session, q url.Values) error {
	by := s.String("by")
	q.Set("by", by)
	l := listing[api.QueueGroup]{noun: "group", fitToTerminal: true, id: func(group api.QueueGroup) any { return group.Name }}
	switch {
	case s.Bool("ages"):
		l.header, l.row = agesHeader(by), agesRow
	// The group's name is the error text. Put it in the last column, which is
	// the one that's truncated to fit the terminal.
	case api.Grouping(by) == api.ByError:
		l.header = groupColumns + "\terror"
		l.row = func(now mail.Time, group api.QueueGroup) cells { return append(groupRow(now, group), group.Name) }
	default:
		l.header = by + "\t" + groupColumns + "\tlast error"
		l.row = func(now mail.Time, group api.QueueGroup) cells {
			return slices.Concat(cells{truncateText(group.Name, 60)}, groupRow(now, group), cells{joinLines(group.LastError)})
		}
	}
	return printList(s, "/v1/queues/summary", q, l)
}

// agesHeader returns the table header for [agesRow]. Each age bucket is labeled
// with its upper bound.
func agesHeader(by string) string {
	names := []string{"recipients"}
	for _, limit := range api.QueueAges {
		names = append(names, mail.FormatDuration(limit))
	}
	return strings.Join(append(names, "older", by), "\t")
}

func agesRow(_ mail.Time, group api.QueueGroup) cells {
	row := cells{group.Recipients}
	for _, n := range group.Ages {
		row = append(row, n)
	}
	return append(row, joinLines(group.Name))
}

// queueChange returns a command that applies op to the named queues, or to
// every queue with --all. An argument of "-" reads the names from standard
// input.
func queueChange(op ops.Op, usage string) *cli.Command {
	flags := []cli.Flag{boolFlag("all", "select all destinations")}
	if op != ops.Retry {
		flags = append(flags, listFlag("application",
			"`NAME` of an application, or else a login or IP address, to select its queued and new mail; can be repeated"))
	}

	return newChange(string(op)+" QUEUE…|-", usage,
		anyArguments, func(s *session) error {
			keys, err := s.readNames(0 /* arguments to skip */)
			if err != nil {
				return err
			}
			for _, name := range s.StringSlice("application") {
				keys = append(keys, string(mail.QueueApplication.Key(name)))
			}
			if err := s.checkSelection(len(keys) > 0); err != nil {
				return err
			}

			req := api.QueueRequest{All: s.Bool("all")}
			for _, key := range keys {
				req.Keys = append(req.Keys, mail.QueueKey(key))
			}
			return s.sendChange(apiPath("queues", string(op)), nil /* query */, &req)
		},
		flags...)
}

// checkSelection returns a usage error unless the user either selected
// something or passed --all, but not both. Requiring --all means that a
// forgotten argument can't affect everything.
func (s *session) checkSelection(selected bool) error {
	switch {
	case !selected && !s.Bool("all"):
		return usageError("nothing selected; use --all to select everything; see: %s --help", s.Command.HelpName)
	case selected && s.Bool("all"):
		return usageError("--all cannot be combined with a selection")
	}
	return nil
}
