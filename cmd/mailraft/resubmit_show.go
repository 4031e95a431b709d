package main

import (
	"fmt"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file prints resubmit requests. It shows their progress, what they
// skipped and why, and the plan from a dry run.
//
// A request matches past deliveries, each of one message to one recipient, and
// all its counts except Messages and Bytes are in that unit. It either skips a
// delivery or sends it in a new message, after which it's delivered
// or fails.
//
// An api.Request's own counts (RequestCounts) exclude its shadow requests. An
// api.OneRequest wraps it with those Shadows and a Total that includes them.

func showRequest(s *session) error {
	if s.Bool("watch") {
		return watchRequest(s, s.argument)
	}
	request, err := getRequest(s, s.argument)
	if err != nil {
		return err
	}
	return printDocument(s, request, request.ID, func(w screen) { printRequest(w, &request) })
}

func getRequest(s *session, id string) (api.OneRequest, error) {
	return get[api.OneRequest](s, apiPath("requests", id), nil)
}

const watchInterval = time.Second

// watchRequest shows a request's progress until it ends, then prints it in
// full. The command exits with a failure code unless the final state is
// RequestCompleted, which means that there were no gaps or failures. Deliveries
// may still have been skipped.
func watchRequest(s *session, id string) error {
	request, err := followRequest(s, id)
	if err != nil && s.ctx.Err() != nil {
		return fmt.Errorf("interrupted, but request %s is still open; to cancel it: %s",
			id, phrase.ShellCommand("mailraft resubmit cancel", id))
	}

	// With jsonl, followRequest has already printed the final state.
	if err == nil && s.output != outputJSONLines {
		err = printDocument(s, request, request.ID, func(w screen) {
			w.println()
			printRequest(w, &request)
		})
	}
	if err == nil && request.State != api.RequestCompleted {
		return exit{code: exitFailed}
	}
	return err
}

// followRequest polls a request until it ends and returns its final state. In
// the table format, it draws a progress bar on a terminal. Elsewhere, and with
// jsonl, it prints a line whenever the progress changes. It prints nothing in
// the other formats.
func followRequest(s *session, id string) (api.OneRequest, error) {
	hasBar := s.output == outputTable && isTerminal(s.rawOut)
	if hasBar {
		defer s.println()
	}

	previousLine := ""
	for {
		request, err := getRequest(s, id)
		if err != nil {
			return request, err
		}

		line := progressText(&request)
		switch {
		case hasBar:
			fmt.Fprintf(s.rawOut, "\r%s %s\x1b[K", progressBar(request.Progress), line) // \x1b[K erases the rest of the line
		// There's nothing new to print.
		case line == previousLine:
		case s.output == outputJSONLines:
			err = mail.NewJSONEncoder(s.rawOut).Encode(request)
		case s.output == outputTable:
			s.printf("%s %s\n", formatTime(request.Time), line)
		}

		if err != nil || request.Ended != 0 {
			return request, err
		}
		previousLine = line

		if !await.Sleep(s.ctx, watchInterval) {
			// We were interrupted, which watchRequest explains to the user.
			return request, exit{code: exitFailed}
		}
	}
}

const barWidth = 30

func progressBar(fraction float64) string {
	n := min(max(int(fraction*barWidth), 0), barWidth)
	return "[" + strings.Repeat("=", n) + strings.Repeat(" ", barWidth-n) + "]"
}

// progressText summarizes the progress of a request in one line. The counts
// include its shadow requests.
func progressText(request *api.OneRequest) string {
	if request.NoMatch {
		// This says "nothing matched".
		return formatProgress(&request.Request)
	}

	total := &request.Total
	text := fmt.Sprintf("%s %s: %s sent, %s delivered",
		request.Percent(), request.State, formatCount(total.Sent), formatCount(total.Delivered))

	if total.Delivered > 0 && !request.Relayed {
		text += " (" + duplicateCheckText(request) + ")"
	}
	skipped := request.CountSkipped()
	for _, shadow := range request.Shadows {
		skipped += shadow.CountSkipped()
	}
	if skipped > 0 {
		text += fmt.Sprintf(", %s skipped", formatCount(skipped))
	}
	if total.Failed > 0 {
		text += fmt.Sprintf(", %s failed", formatCount(total.Failed))
	}
	for _, w := range request.Waiting {
		text += fmt.Sprintf(", %s waiting for %s", formatCount(w.Count), w.Member)
	}
	if request.RemainingTime > 0 {
		text += ", about " + shortDuration(request.RemainingTime.Std()) + " left"
	}

	return text
}

// duplicateCheckText breaks down the delivered messages by whether they were
// stored, were already in the mailbox, or weren't checked.
func duplicateCheckText(request *api.OneRequest) string {
	c := &request.Total
	if request.AllowDuplicates && c.Duplicates == 0 {
		return formatCount(c.Delivered) + " stored without a duplicate check"
	}

	var parts []string
	if c.Stored > 0 || c.Duplicates > 0 {
		parts = append(parts, formatCount(c.Stored)+" stored", formatCount(c.Duplicates)+" already in the mailbox")
	}
	if c.Unchecked() > 0 {
		parts = append(parts, formatCount(c.Unchecked())+" not checked for duplicates")
	}
	return strings.Join(parts, ", ")
}

// printRequest prints a request's settings, its counts, and a table of any
// shadow requests. Settings with empty or zero values are omitted.
func printRequest(w screen, request *api.OneRequest) {
	t := newTable(w, "" /* no header */)
	field, fieldf := t.addField, t.addFieldf
	field("Request", request.ID)
	field("State", stateText(&request.Request))
	field("Selection", request.Summary())
	if request.Bounced {
		field("Bounced", intervalText(request.RequestFilter))
	} else {
		field("Delivered", intervalText(request.RequestFilter))
	}
	field("Sent to", request.ResubmitTo)
	field("Created by", originText(&request.Request))
	fieldf("Created", "%s, %s ago", formatTime(request.Created), formatAge(request.Time, request.Created))
	field("Ended", request.Ended)
	field("Correlation ID", request.CorrelationID)
	if request.AllowDuplicates && !request.Relayed {
		field("Duplicates", "mail is stored even if it is already in the mailbox")
	}
	if request.Rate > 0 {
		fieldf("Rate", "at most %d/s", request.Rate)
	}
	// The shadow servers resubmit these members' mail instead.
	field("Not waiting for", strings.Join(request.Unresponsive, " "))
	field("Progress", progressText(request))
	t.Flush()

	w.println()
	listFailed := "mailraft message list --state resubmit-failed"
	if request.Relayed {
		listFailed = "mailraft message list --state failed,expired --request " + request.ID
	}
	printCounts(w, &request.RequestCounts, listFailed)
	if len(request.Shadows) == 0 {
		return
	}

	w.println()
	t = newTable(w, "shadow request\tstate\tfor\tfrom\tto\tmatched\tsent\tdelivered\tfailed")
	for _, c := range request.Shadows {
		t.addRow(c.ID, c.State, c.OnBehalfOf, orDash(formatTime(c.Start)), c.End,
			formatCount(c.Matched), formatCount(c.Sent), formatCount(c.Delivered), formatCount(c.Failed))
	}
	t.Flush()
}

// stateText returns a request's state, followed by who set it and why, if
// known.
func stateText(request *api.Request) string {
	by := request.StateBy
	if request.BackPressure {
		by = "back pressure"
	}
	return string(request.State) + phrase.Prefix(" by ", by) + phrase.Prefix(": ", request.StateReason)
}

func intervalText(f api.RequestFilter) string {
	if f.Start == 0 {
		return "before " + formatTime(f.End)
	}
	return fmt.Sprintf("from %s to %s", formatTime(f.Start), formatTime(f.End))
}

// printCounts prints which deliveries matched, which members resubmit them, and
// what is skipped or missing. The counts are from a request or a dry run.
// listFailed is the command that lists a request's failures.
func printCounts(w screen, c *api.RequestCounts, listFailed string) {
	w.printf("%s matched", countItems(c.Matched, "delivery"))
	if c.Matched > 0 {
		w.printf(", from %s to %s", formatTime(c.First), formatTime(c.Last))
	}
	w.println()

	if len(c.ServedBy) > 0 {
		w.println()
		t := newTable(w, "served by\tfrom\tdeliveries")
		for _, x := range c.ServedBy {
			t.addRow(x.Member, x.SafetyNet+" safety net", formatCount(x.Count))
		}
		t.Flush()
	}

	if len(c.Skipped) > 0 {
		w.println()
		t := newTable(w, "skipped\treason")
		for _, x := range c.Skipped {
			t.addRow(formatCount(x.Count), string(x.Reason)+phrase.Prefix(": ", x.Reason.Describe()))
		}
		t.Flush()
	}

	// These addresses were skipped because they're now aliases or were reused.
	// Suggest a command that sends the mail to each former owner's new address.
	for _, a := range c.Aliases {
		w.printf("to send this mail to its owner: %s\n", api.AliasResubmitCommand(a))
	}
	if c.Failed > 0 {
		w.println("\nto list failed messages: " + listFailed)
	}

	for i, g := range c.Gaps {
		if i == 0 {
			w.println()
		}
		w.printf("gap: %s\n", localizeTimes(g.Describe()))
	}
}

func printPlan(w screen, p *api.Plan) {
	w.printf("%s, %s %s\n", p.Summary(), p.Verb(), intervalText(p.RequestFilter))
	printEstimate(w, p)
	if p.Relayed {
		w.println("recipients who already have the mail will get a duplicate")
	}
	w.println("dry run: nothing was sent")
}

// printEstimate prints how much mail p would resubmit and how long that would
// take. It's also used for database activations.
func printEstimate(w screen, p *api.Plan) {
	printCounts(w, &p.RequestCounts, "" /* listFailed */)
	if len(p.Waiting) > 0 {
		w.println()
	}
	for _, x := range p.Waiting {
		w.println(x.Describe())
	}

	for _, x := range p.Shadows {
		w.printf("\nshadow request for %s, %s %s\n", x.OnBehalfOf, x.Verb(), intervalText(x.RequestFilter))
		printCounts(w, &x.RequestCounts, "" /* listFailed */)
	}

	w.printf("\n%s to send, %s in total", countItems(p.Total.Messages, "message"), api.FormatBytes(p.Total.Bytes))
	if t := p.Duration.Std(); t >= time.Second {
		w.printf("; this will take at least %s at %d/s", shortDuration(t), p.Rate)
	}
	w.println()
	if p.Partial {
		w.println(api.PartialPlanWarning)
	}
}
