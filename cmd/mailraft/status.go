package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
)

const statusTimeout = 10 * time.Second

// statusCommand returns "status", which shows whether mail is flowing and what
// to do if it isn't. The member evaluates the cluster's health. This file only
// formats the result, for people ("status") and for monitoring systems
// ("check").
func statusCommand() *cli.Command {
	return newQuery(statusName,
		"show cluster and member health\n"+
			"Exit code: 0 healthy, 1 degraded (working, but another failure could cause an outage), 2 critical, 3 unknown.\n"+
			"For Nagios and similar monitoring systems, \"mailraft check\" prints a one-line summary.",
		noArguments, func(s *session) error {
			return showHealth(func(w screen, st api.Status) { printStatus(w, st, s.Bool("verbose")) })(s)
		},
		boolFlag("verbose", "also show this member's lease, back pressure, storage and certificates"))
}

const statusName, checkName = "status", "check"

func checkCommand() *cli.Command {
	return newQuery(checkName,
		"print a one-line health summary for Nagios and similar tools\n"+
			"Exit code: 0 healthy, 1 degraded, 2 critical, 3 unknown. Performance data follows the vertical bar.",
		noArguments, showHealth(printCheck))
}

func (s *session) fetchStatus(ctx context.Context) (status api.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	err = s.client.Get(ctx, "/v1/status", nil, &status)
	return status, err
}

// showHealth returns the implementation of a command that prints the status
// with printText and reports the cluster's health in its exit code. It prints
// an error message only if it can't fetch or print the status.
func showHealth(printText func(screen, api.Status)) func(*session) error {
	return func(s *session) error {
		st, err := s.fetchStatus(s.ctx)
		if err != nil {
			return fmt.Errorf("unknown: %w", err)
		}
		if err := printDocument(s, st, st.Health /* id */, func(w screen) { printText(w, st) }); err != nil {
			return err
		}
		if code := api.HealthCode(st.Health); code != api.Healthy {
			return exit{code: code}
		}
		return nil
	}
}

// printStatus prints the report for "status". It covers the whole cluster first
// (summary, servers, members, queue and databases), then the member that we're
// connected to. The advice comes last, where it can't scroll out of view.
func printStatus(w screen, st api.Status, verbose bool) {
	self, now := st.Member, st.Now()
	var summary strings.Builder
	st.WriteSummary(&summary)
	w.println(localizeTimes(summary.String()))
	printServers(w, st)

	t := newTable(w, memberHeader(&st))
	for _, info := range st.Members {
		t.addRow(memberRow(now, &st, info)...)
	}
	t.Flush()
	w.println()

	// A member that has no leader receives no updates, so its data may be stale.
	// One that knows of no voters has never received any.
	if self.Leader == 0 && st.Boundary.Voters > 0 {
		w.printf("%s has no current queue or database information. Last known state, from %s ago:\n",
			self.Name, shortDuration(self.StateAge.Std()))
	}
	q := st.Queue
	queued := countItems(q.Messages, "message")
	// The member may have stopped counting before the end of the queue.
	if q.Truncated {
		queued = formatCount(q.Messages) + " or more messages"
	}
	w.printf("Queue   %s, %s, %s deferred, oldest %s\n", queued, api.FormatBytes(q.Bytes),
		formatCount(q.Deferred), formatAge(now, q.Oldest))
	if until := st.Boundary.GraceUntil; until != 0 {
		w.printf("        no mail from before the outage or clock jump expires until %s\n", formatTime(until))
	}
	if len(st.Suspensions) > 0 {
		queues := strings.Join(st.Suspensions, " ")
		resume := phrase.ShellCommand("mailraft queue resume", st.Suspensions...)
		if slices.Contains(st.Suspensions, api.AllQueues) {
			resume = "mailraft queue resume --all"
		}
		w.printf("        suspended: %s; resume with: %s\n", queues, resume)
	}

	printDatabases(w, st)
	if at := st.Boundary.NextFormatAt; at > now {
		w.printf("Upgrade can be rolled back until %s; to use the new format now: mailraft boundary finish-upgrade\n", formatTime(at))
	} else if at != 0 {
		w.println("Upgrade will finish once all members are up")
	}

	printMember(w, self, now, verbose)

	var advice strings.Builder
	st.WriteAdvice(&advice)
	w.printf("%s", localizeTimes(advice.String()))
}

// printMember describes the member that we're connected to. Unless verbose is
// set, it omits the internals that are normal.
func printMember(w screen, self api.MemberStatus, now mail.Time, verbose bool) {
	lease := ""
	if verbose || self.LeaseLeft <= 0 {
		lease = ", lease " + formatLease(self.LeaseLeft)
	}
	w.printf("%-7s %s, version %s%s, up %s, %s\n", self.Name, self.Role, self.Version,
		lease, shortDuration(self.Uptime.Std()), countItems(self.Sessions, "SMTP session"))
	if text := self.Pressure.DescribeHeadroom(); text != "" && (verbose || self.Pressure.Level != api.PressureNormal) {
		w.printf("        pressure %s: %s\n", self.Pressure.Level, text)
	}
	if self.Refill.Missing > 0 {
		w.printf("        %s\n", refillText(self.Refill))
	}
	if self.Refill.Damaged > 0 {
		w.printf("        found %s, repaired %d\n", countItems(self.Refill.Damaged, "corrupt message"), self.Refill.Repaired)
	}
	if self.Scrub.LastDamageTime != 0 {
		w.printf("        corruption last found %s ago: %s\n", formatAge(now, self.Scrub.LastDamageTime), self.Scrub.LastDamage)
	}
	if !verbose {
		return
	}

	w.printf("        disk %s free of %s; content %s in %s, state %s, log %s\n",
		api.FormatBytes(self.DiskFree), api.FormatBytes(self.DiskTotal),
		api.FormatBytes(self.ContentBytes), countItems(self.ContentSegments, "segment"),
		api.FormatBytes(self.StateBytes), api.FormatBytes(self.LogBytes))
	if self.TrackedSince != 0 {
		w.printf("        records for \"mailraft message track\" go back %s\n", formatAge(now, self.TrackedSince))
	}
	for _, c := range self.SMTPCerts {
		w.printf("        SMTP certificate %s expires %s\n", c.File, formatTime(c.NotAfter))
	}
	w.printf("        certificate expires %s\n", orDash(formatTime(self.CertNotAfter)))
}

// printServers prints a table of the mail servers in an installation behind
// Postfix, with a short description of each component's health, such as
// "works". It prints nothing for other clusters.
func printServers(w screen, st api.Status) {
	if len(st.Servers) == 0 {
		return
	}

	t := newTable(w, "server\trole\tpostfix\thaproxy\tdovecot\tdisk\tbehind")
	for _, s := range st.Servers {
		postfix, disk := s.Postfix.Short, s.Disk.Short
		if s.Queued > 0 {
			postfix += ", " + formatCount(s.Queued) + " queued, " + s.DescribeMirror()
		}
		if s.DiskTotal > 0 {
			disk += ", " + api.FormatBytes(s.DiskFree) + " free"
		}

		role, behind := "passive", "not seeded"
		switch {
		case s.Active:
			role, behind = "active", "-"
		case st.Member.Leader == 0: // without a leader, the state is stale
			behind = "unknown"
		case s.Behind != nil:
			behind = shortDuration(s.Behind.Std())
		}
		t.addRow(s.Name, role, postfix, s.Proxy.Short, s.Dovecot.Short, disk, behind)
	}
	t.Flush()
	w.println()
}

// printDatabases summarizes the mailbox databases, the Safety Net and the open
// resubmit requests. It also lists any reasons why mail is being kept longer
// than the hold time.
func printDatabases(w screen, st api.Status) {
	if len(st.Databases) > 0 {
		counts := map[api.DatabaseState]int{}
		for _, d := range st.Databases {
			counts[d.State()]++
		}
		var states []string
		for _, state := range api.DatabaseStates() {
			if n := counts[state]; n > 0 {
				states = append(states, fmt.Sprintf("%d %s", n, state))
			}
		}
		w.printf("Mail    %s: %s; the Safety Net has mail delivered since %s\n",
			countItems(len(st.Databases), "database"), strings.Join(states, ", "), orDash(formatTime(st.SafetyNet.HeldSince)))
	}

	for _, d := range st.Databases {
		if d.SlowFailover != "" {
			w.printf("        %s: no fast failover because %s\n", d.Name, d.SlowFailover)
		}
		for _, c := range d.Copies {
			if c.Unreplicated != nil {
				w.printf("        %s: %s\n", d.Name, api.DescribeUnreplicated(c.Unreplicated))
			}
		}
	}

	r := &st.Requests
	if r.Open > 0 {
		var sent, delivered int
		// Items holds only open requests, but the member may have truncated the list.
		for _, request := range r.Items {
			sent += request.Sent
			delivered += request.Delivered
		}
		scope := ""
		if len(r.Items) < r.Open { // the status only includes the first few requests
			scope = fmt.Sprintf(" by the first %d", len(r.Items))
		}
		w.printf("        %s open: %s sent, %s delivered%s; see: mailraft resubmit list\n",
			countItems(r.Open, "resubmit request"), formatCount(sent), formatCount(delivered), scope)
	}

	for _, kept := range st.SafetyNet.Retained {
		w.printf("        %s: because of an outage, mail delivered since %s is retained until %s (14 extra days at most)\n",
			kept.Database, formatTime(kept.From), cmp.Or(formatTime(kept.Until), "one hold time after delivery resumes"))
		w.printf("        to release it early: %s\n", phrase.ShellCommand("mailraft safetynet purge --retained", kept.Database))
	}
	if until := st.SafetyNet.PausedUntil; until != 0 {
		w.printf("        expiry is paused until %s because the clocks were far ahead at startup\n", formatTime(until))
	}
	for _, p := range st.SafetyNet.Pins {
		w.printf("        request %s is retaining mail delivered since %s beyond the hold time\n", p.Request, formatTime(p.From))
	}
}

// formatLease formats the time left on a member's lease.
func formatLease(d mail.Duration) string {
	if d <= 0 {
		return "none"
	}
	return mail.FormatDuration(d.Std().Round(100 * time.Millisecond))
}

// printCheck prints the status as a single line in Nagios plugin format:
//
//	MAILRAFT LEVEL - headline reasons [first suggested fix] | metrics
func printCheck(w screen, st api.Status) {
	level := map[int]string{api.Healthy: "OK", api.Degraded: "WARNING", api.Critical: "CRITICAL"}[api.HealthCode(st.Health)]

	headline := strings.TrimSuffix(strings.ToLower(st.Headline.Text), ".")
	isInHeadline := func(reason string) bool { return strings.Contains(headline, strings.ToLower(reason)) }
	reasons := strings.Join(slices.DeleteFunc(slices.Clone(st.Reasons), isInHeadline), "; ")
	if len(st.Reasons) == 0 {
		reasons = fmt.Sprintf("%d of %d voters up, %d %s queued",
			st.Boundary.VotersUp, st.Boundary.Voters, st.Queue.Messages, english.PluralWord(st.Queue.Messages, "message", ""))
	}

	text := st.Headline.Text + " " + reasons
	if len(st.Actions) > 0 {
		action := st.Actions[0]
		if action.Host != "" && len(st.Servers) > 0 { // both servers run the same services, so say which one
			action.Label += " (on " + action.Host + ")"
		}
		text += fmt.Sprintf(" [%s: %s]", action.Label, action.Command)
	}
	w.printf("MAILRAFT %s - %s | %s\n", level, formatForPlugin(text), performanceData(st))
}

// reportCheckFailure prints an UNKNOWN result and returns the matching exit
// code. When "check" fails, main.go calls it instead of printing the usual
// error message. It drops the "unknown: " prefix that showHealth adds to
// reason. w should be standard output, which is all that Nagios reads.
func reportCheckFailure(w io.Writer, reason string) int {
	reason = strings.ReplaceAll(strings.TrimPrefix(reason, "unknown: "), "\n", "; ")
	fmt.Fprintln(mail.EscapingWriter{Writer: w}, "MAILRAFT UNKNOWN - "+formatForPlugin(reason))
	return api.Unknown
}

// formatForPlugin makes text safe for Nagios by putting it on one line and
// replacing "|", which introduces performance data.
func formatForPlugin(text string) string {
	return localizeTimes(joinLines(strings.ReplaceAll(text, "|", "/")))
}

// performanceData returns metrics in Nagios performance data format. Without a
// leader, the member's view of the queue, databases and requests may be stale,
// so those are reported as U (unknown).
func performanceData(st api.Status) string {
	valueIfKnown := func(n int, unit string) string {
		if st.Member.Leader == 0 {
			return "U"
		}
		return fmt.Sprint(n) + unit
	}

	oldestSeconds := 0
	if st.Queue.Oldest != 0 {
		oldestSeconds = int(st.Time.Sub(st.Queue.Oldest).Seconds())
	}
	deadCopies := 0
	for _, d := range st.Databases {
		deadCopies += len(d.Dead())
	}

	return fmt.Sprintf("voters_up=%d messages=%s deferred=%s oldest=%s disk_free=%dB pressure=%d copies_dead=%s requests=%s",
		st.Boundary.VotersUp, valueIfKnown(st.Queue.Messages, ""), valueIfKnown(st.Queue.Deferred, ""), valueIfKnown(oldestSeconds, "s"),
		st.Member.DiskFree, st.Member.Pressure.Number(), valueIfKnown(deadCopies, ""), valueIfKnown(st.Requests.Open, ""))
}

func versionCommand() *cli.Command {
	return hide(newCommand("version", "print the version of this binary",
		sessionAction(noArguments, func(s *session) error {
			doc := map[string]string{"version": member.Version}
			return printDocument(s, doc, member.Version, func(w screen) {
				w.println("mailraft " + member.Version)
			})
		}),
		outputFlag()))
}
