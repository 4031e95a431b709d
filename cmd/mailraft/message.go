package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/urfave/cli/v2"
	"golang.org/x/text/runes"
	"golang.org/x/text/transform"
)

// messageCommand returns the "message" commands, which inspect individual
// messages and control their delivery.
func messageCommand() *cli.Command {
	raw := boolFlag("raw", "print the message as stored, without the headers added at delivery")
	confirm := confirmFlag("cluster", "all matching messages are affected; required unless you specify IDs")
	remove := messageChange(ops.Remove, "remove messages for all pending recipients without notifying the sender", confirm)
	remove.Aliases = []string{"delete"}

	return newGroup("message", "manage individual messages in the queue and the Safety Net",
		newQuery("list [ID…|-]",
			"list messages\n"+
				"Only queued messages are listed unless you specify IDs, --state, --message-id, --request, --start or --end.\n"+
				example("mailraft message list --state deferred --older-than 1h"),
			anyArguments, listMessages, filterFlags()...),
		newQuery("show [ID…|-]", "show the recipients, servers, history and expiry of stored messages",
			anyArguments, showMessages, filterFlags()...),
		newQuery("cat ID", "print a message in the form in which it is delivered", oneArgument, catMessage, raw),
		trackCommand(),
		messageExportCommand(),
		messageChange(ops.Retry, "retry delivery of messages now"),
		messageChange(ops.Suspend, "suspend delivery of messages, and stop attempts in progress; suspended messages do not expire"),
		messageChange(ops.Resume, "resume delivery of suspended or poison messages"),
		messageChange(ops.Bounce, "bounce messages for all pending recipients",
			stringFlag("text",
				"explanation to include in the bounce; by default, it only says that an administrator bounced the message"),
			confirm),
		messageChange(ops.Redirect, "redirect messages to another database or address, for pending recipients that match the filter",
			stringFlag("to-database", "`NAME` of another database with the same mailboxes"),
			stringFlag("to", "`ADDRESS` of a single mailbox or an external recipient"),
			confirm),
		remove,
	)
}

// messageListing defines the table printed by "message list".
var messageListing = listing[api.Message]{
	noun:          "message",
	header:        "id\tstate\tsize\tage\tsender\trcpt\tfirst recipient\tnext try\tlast error",
	fitToTerminal: true,
	row: func(now mail.Time, m api.Message) cells {
		next := "-"
		if m.NextAttempt != 0 {
			next = formatDue(now, m.NextAttempt)
		} else if m.Suspension != "" {
			next = "when resumed"
		}
		recipients := fmt.Sprintf("%d/%d", m.RecipientsDone-m.RecipientsFailed, m.RecipientsTotal)
		return cells{
			m.ID, formatMessageState(m), api.FormatBytes(m.Size), formatAge(now, m.Accepted), senderText(m.Sender),
			recipients, truncateText(m.FirstRecipient, 40), next, joinLines(m.LastError),
		}
	},
}

// formatMessageState returns m's state, labeled so that a resubmission doesn't
// look like a duplicate, or bounced mail like delivered mail.
func formatMessageState(m api.Message) string {
	switch {
	case m.Request != "":
		return fmt.Sprintf("%s (resubmitted)", m.State)
	case m.RecipientsFailed > 0:
		return fmt.Sprintf("%s (%d bounced)", m.State, m.RecipientsFailed)
	}
	return string(m.State)
}

// listMessages implements "message list".
func listMessages(s *session) error {
	q, err := s.readSelection("id")
	if err != nil {
		return err
	}
	s.setDefaultTableLimit(q)
	if s.output != outputTable {
		return printList(s, "/v1/messages", q, messageListing)
	}
	doc, err := get[api.List[api.Message]](s, "/v1/messages", q)
	if err != nil {
		return err
	}
	messageListing.printTable(s.screen, doc)
	s.printFinishedHint(q, len(doc.Items))
	return nil
}

// printFinishedHint prints how many finished messages would also match the
// query q. Filters select only queued mail by default, so without this
// hint, a delivered message would appear to be lost. shown is the number of
// messages already printed.
//
// The hint is omitted if q names the states it wants or already includes
// finished messages. It's also omitted for a plain listing, with no filter, of
// a queue that isn't empty.
func (s *session) printFinishedHint(q url.Values, shown int) {
	const maxCount, countTimeout = 100, 2 * time.Second
	f, err := api.ParseFilter(q)
	choosesStates := len(f.States) > 0 || f.IncludesFinished()
	showsWholeQueue := !f.Given && shown > 0
	if err != nil || choosesStates || showsWholeQueue {
		return
	}

	// Repeat the query for finished messages. It's only a hint, so limit the
	// number of results and the time we spend on it.
	q = maps.Clone(q)
	q.Set("state", string(api.StateSafetyNet))
	q.Set("limit", fmt.Sprint(maxCount))
	ctx, cancel := context.WithTimeout(s.ctx, countTimeout)
	defer cancel()
	var finished api.List[api.Message]
	err = s.client.Get(ctx, "/v1/messages", q, &finished)

	text := countItems(len(finished.Items), "finished message")
	switch {
	case err != nil: // most likely the search timed out
		text = "finished messages"
	case finished.More:
		text = "more than " + text
	case len(finished.Items) == 0:
		return
	}
	s.printf("not shown: %s; to include delivered mail, add: --state all\n", text)
}

func senderText(address string) string { return truncateText(cmp.Or(address, "<>"), 40) }

// showMessages implements "message show". A single ID is fetched directly,
// which always includes the details. Any other selection is fetched as a list,
// which only includes them on request.
func showMessages(s *session) error {
	q, err := s.readSelection("id")
	switch {
	case err != nil:
		return err
	case len(q) == 0:
		return usageError("no messages selected; specify an ID or a filter; see: %s --help", s.Command.HelpName)
	case len(q) == 1 && len(q["id"]) == 1:
		m, err := get[api.OneMessage](s, apiPath("messages", q.Get("id")), nil)
		if err != nil {
			return err
		}
		return printDocument(s, m, m.ID, func(w screen) { printMessage(w, &m.Message) })
	}

	q.Set("detail", "true")
	if s.output != outputTable {
		return printList(s, "/v1/messages", q, messageListing)
	}

	shown := 0
	err = api.Each(s.ctx, s.client, "/v1/messages", q, func(m api.Message) error {
		printMessage(s.screen, &m)
		s.println()
		shown++
		return nil
	})
	if err == nil && shown == 0 {
		s.println("0 messages")
		s.printFinishedHint(q, shown)
	}
	return err
}

// printMessage prints m's envelope, recipients and history. m.Detail must be set.
func printMessage(w screen, m *api.Message) {
	detail := m.Detail
	t := newTable(w, "" /* header */)
	line, linef := t.addField, t.addFieldf
	line("ID", m.ID)
	line("State", m.State)
	line("Suspension", m.Suspension)
	line("Message-ID", m.MessageID)
	line("Subject", truncateText(m.Subject, 100))
	line("Sender", senderText(m.Sender)+phrase.Prefix(", rewritten from ", detail.RewrittenFrom))
	line("Quarantine", truncateText(detail.Quarantine, 100))
	linef("Size", "%s (%d bytes)", api.FormatBytes(m.Size), m.Size)
	from := orDash(detail.Client) + phrase.Prefix(", authenticated as ", detail.User)
	linef("Accepted", "%s from %s", formatTime(m.Accepted), from)
	line("Application", m.Application)
	if m.Application != "" {
		line("Author", cmp.Or(phrase.Prefix("verified for ", detail.AuthorDomain), "not verified, so it is never signed"))
	}
	line("Previous ID", detail.ForwardedID)
	line("Finished", m.Finished)
	line("Primary", primaryText(m))
	line("Shadow", shadowText(m))
	line("Expires", expiryText(m))
	linef("Content", "%s, first stored by %s", detail.Content, strings.Join(detail.Holders, " "))
	switch {
	case m.Request != "":
		linef("Resubmits", "%s, for request %s", m.Origin, m.Request)
	case detail.Webhook != "":
		linef("Event for", "%s, posted to webhook %s", m.Origin, detail.Webhook)
	case !m.Origin.IsZero():
		line("DSN for", m.Origin)
	}
	for _, id := range detail.Resubmitted {
		line("Resubmitted as", id)
	}
	for _, id := range detail.Pieces {
		line("Split into", id)
	}
	if !m.Parent.IsZero() {
		line("Part of", m.Parent)
	}
	if m.UnderReplicated {
		line("Risk", "accepted with too few holders")
	}
	t.Flush()

	w.println()
	t = newTable(w, "recipient\tstate\tdestination\tattempts\ttime\treply")
	for _, r := range detail.Recipients {
		reply := ""
		if r.Reply != nil {
			reply = joinLines(r.Reply.String())
		}
		// The time column shows when the recipient finished, or else its next attempt.
		t.addRow(truncateText(r.Address, 60), r.State, r.Destination, r.Attempts, cmp.Or(r.Done, r.NextAttempt), reply)
	}
	t.Flush()

	w.println()
	events := newTable(w, eventHeader)
	for _, e := range detail.Events {
		if repeatsReply(e, detail.Recipients) {
			e.Text = "see reply above"
		}
		events.addRow(eventRow(0, e)...)
	}
	events.Flush()
}

// primaryText describes what m's primary server is currently doing with it.
func primaryText(m *api.Message) string {
	switch {
	case m.State != api.StateSafetyNet:
		return m.Primary + " is responsible for delivery"
	case m.Detail.ShadowOnly:
		return m.Primary + " no longer has it in the Primary Safety Net"
	}
	return m.Primary + " retains it in the Primary Safety Net"
}

// shadowText describes what m's shadow server is currently doing with it.
func shadowText(m *api.Message) string {
	switch {
	case m.Shadow == "":
		return "none"
	case m.State != api.StateSafetyNet:
		return m.Shadow + " takes over if " + m.Primary + " fails"
	case m.Acknowledged:
		return m.Shadow + " received the discard status and retains it in the Shadow Safety Net"
	case m.Detail.ShadowOnly:
		return m.Shadow + " never received the discard status and retains it longer as a result"
	}
	return m.Shadow + " will move it to the Shadow Safety Net on receiving the discard status"
}

// expiryText describes when m expires and what will happen then. A suspended or
// poison message has no expiry time.
func expiryText(m *api.Message) string {
	switch {
	case m.Detail.Expires.IsZero() && m.Detail.Webhook != "" && m.State != api.StateSuspended:
		return "never, because it reports a failure"
	case m.Detail.Expires.IsZero() && m.State != api.StateSuspended && m.State != api.StatePoison && m.Application != "":
		return "not while its application is suspended"
	case m.Detail.Expires.IsZero():
		return "not while suspended"
	case m.State == api.StateSafetyNet:
		return formatTime(m.Detail.Expires) + ", when its Safety Net hold time ends"
	}
	return formatTime(m.Detail.Expires) + ", when delivery to any pending recipients fails"
}

// repeatsReply reports whether e's text, which may be truncated, is a reply
// that already appears in the recipient table.
func repeatsReply(e api.Event, recipients []api.Recipient) bool {
	return e.Text != "" && slices.ContainsFunc(recipients, func(r api.Recipient) bool {
		return r.Address == e.Recipient && r.Reply != nil && strings.HasPrefix(r.Reply.String(), e.Text)
	})
}

// eventHeader is the table header for [eventRow].
const eventHeader = "time\tevent\tmember\trecipient\ttext"

// eventRow formats an event in a message's history. The time argument is
// unused, and is only there to match [listing]'s row function.
func eventRow(_ mail.Time, e api.Event) cells {
	text := e.Describe()
	if e.Times > 1 {
		text = fmt.Sprintf("%d times: %s", e.Times, text)
	}
	return cells{e.Time, e.Event, orDash(e.Member), orDash(e.Recipient), joinLines(text)}
}

func catMessage(s *session) error {
	if _, err := mail.ParseID(s.argument); err != nil {
		return usageError("%w", err)
	}
	q := url.Values{}
	if s.Bool("raw") {
		q.Set("raw", "true")
	}

	route := apiPath("messages", s.argument, "content")
	if !isTerminal(s.rawOut) {
		return s.download(s.rawOut, route, q, "*/*")
	}
	w := transform.NewWriter(s.rawOut, harmlessText())
	return errors.Join(s.download(w, route, q, "*/*"), w.Close())
}

// harmlessText returns a transformer that keeps a message from controlling a
// terminal. It removes CRs, and replaces invalid UTF-8 and the other control
// characters, except for newlines and tabs.
func harmlessText() transform.Transformer {
	replace := func(r rune) rune {
		if r != '\n' && r != '\t' && mail.IsControl(r) {
			return '?'
		}
		return r
	}
	return transform.Chain(runes.Remove(runes.Predicate(func(r rune) bool { return r == '\r' })), runes.Map(replace))
}

func allMessagesFlag() *cli.BoolFlag {
	return boolFlag("all", "select all queued messages")
}

// messageChange returns a command, such as "message suspend", that applies op
// to the messages selected by ID or filter. own lists any flags specific to op.
func messageChange(op ops.Op, usage string, own ...cli.Flag) *cli.Command {
	all := allMessagesFlag()
	if op == ops.Redirect {
		all.Usage += "; with --to, redirect all pending recipients of the selected messages"
	}
	return newChange(string(op)+" [ID…|-]", usage,
		anyArguments, func(s *session) error {
			q, err := s.readSelection("id")
			if err != nil {
				return err
			}

			// Flags that this command doesn't have read as empty.
			req := api.MessageRequest{
				All:      s.Bool("all"),
				Database: s.String("to-database"),
				To:       s.String("to"),
				Text:     s.String("text"),
				Confirm:  s.String("confirm"),
			}
			if req.IDs, err = parseIDs(q["id"]); err != nil {
				return err
			}

			q.Del("id") // send IDs in the body, since they might not fit in a URL
			return s.sendChange(apiPath("messages", string(op)), q, &req)
		},
		filterFlags(append(own, all)...)...)
}

func parseIDs(texts []string) (ids []mail.ID, err error) {
	for _, text := range texts {
		id, err := mail.ParseID(text)
		if err != nil {
			return nil, usageError("%w; use \"mailraft message list -o id\" to list IDs", err)
		}
		ids = append(ids, id)
	}
	return ids, nil
}
