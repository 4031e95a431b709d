package console

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// This file plans the dialogs that change what happens to mail: those for queues, for single messages, and for resubmit
// requests. Each planner returns the texts of its dialog and the API call that makes the change. action.go runs the
// dialogs. An action that is marked harmless needs no reason, so a button can run it without a dialog.

// planQueue suspends, resumes or retries a queue.
func (r *pageRequest) planQueue() (*action, error) {
	key := r.FormValue("key")
	op := r.pathOp()
	name, _ := destination(mail.QueueKey(key))
	order := api.QueueOrder{Keys: []mail.QueueKey{mail.QueueKey(key)}}
	selection := key
	if key == api.AllQueues {
		name = "all destinations"
		order = api.QueueOrder{All: true}
		selection = "--all"
	}

	a := &action{back: "/queues", Command: mail.ShellCommand("mailraft queue", string(op), selection)}
	done := ""
	switch op {
	case ops.Suspend:
		a.Title = "Suspend delivery to " + name
		a.Button = "Suspend"
		a.Example = "maintenance on the mailbox server until 16:00"
		a.Steps = []string{
			"Nothing is delivered to " + name + " until you resume it.",
			"Mail for it is still accepted." + r.describeWaiting(key),
			"Meanwhile, no message is returned to its sender because of its age.",
		}
		done = "Delivery to " + name + " is suspended."
	case ops.Resume:
		a.Title = "Resume delivery to " + name
		a.Button = "Resume"
		a.harmless = true
		done = "Delivery to " + name + " is resumed."
	case ops.Retry:
		a.Title = "Try again now"
		a.Button = "Retry now"
		a.harmless = true
		done = "The members try again now. The result appears in a moment."
	default:
		return nil, errNoSuchPage
	}

	a.commit = r.commitChange("/v1/queues/"+string(op), &order, done)
	return a, nil
}

// describeWaiting counts the messages that wait in a queue. It returns "" if the number is not known.
func (r *pageRequest) describeWaiting(key string) string {
	list, err := read[api.List[api.Queue]](r, replyTime, "/v1/queues", nil)
	if err != nil {
		return ""
	}
	for _, q := range list.Items {
		if q.Name == key && q.Messages > 0 {
			return " " + countOf(q.Messages, "message") + english.PluralWord(q.Messages, " waits", " wait") + " there now."
		}
	}
	return " No message waits there now."
}

// completeMessageAction completes the action a with what all actions on one message share: the command, the API call,
// and the page to return to.
func (r *pageRequest) completeMessageAction(a *action, op ops.Op, order api.MessageOrder, done string) error {
	id, err := mail.ParseID(r.PathValue("id"))
	if err != nil {
		return api.BadRequestf("%v", err)
	}
	a.back = "/messages/" + id.String()
	a.Command = mail.ShellCommand("mailraft message", string(op), id.String())
	order.IDs = []mail.ID{id}
	a.commit = r.commitChange("/v1/messages/"+string(op), &order, done)
	return nil
}

func (r *pageRequest) planRetry() (*action, error) {
	a := &action{Title: "Try this message again now", Button: "Retry now", harmless: true}
	const done = "The message is tried again now. The result appears in a moment."
	return a, r.completeMessageAction(a, ops.Retry, api.MessageOrder{}, done)
}

func (r *pageRequest) planRedirect() (*action, error) {
	to := r.FormValue("to")
	a := &action{
		Title:   "Deliver this message to another address",
		Button:  "Redirect",
		Example: "the colleague has left",
		Fields:  []field{{Name: "to", Label: "New recipient", Value: to, Type: "email", Placeholder: "postmaster@example.test"}},
	}
	order := api.MessageOrder{To: to, All: true}
	if err := r.completeMessageAction(a, ops.Redirect, order, "The message is redirected."); err != nil {
		return nil, err
	}

	doc, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}
	a.Command = mail.ShellCommand(a.Command, "--to", cmp.Or(to, "ADDRESS"))

	old := doc.FirstRecipient
	if doc.RecipientsTotal > 1 {
		old = "the recipients who have not got it yet"
		a.Command += " --all"
	}
	a.Steps = []string{
		cmp.Or(to, "The new recipient") + " gets the message instead of " + old + ".",
		"The sender is not notified.",
	}
	return a, nil
}

func (r *pageRequest) planBounce() (*action, error) {
	a := &action{
		Title:   "Return this message to its sender",
		Button:  "Return to sender",
		Example: "the mailbox stays full",
		Danger:  true,
		Note:    "This cannot be undone.",
	}

	if err := r.completeMessageAction(a, ops.Bounce, api.MessageOrder{}, "The message is returned to its sender."); err != nil {
		return nil, err
	}

	doc, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}

	report := doc.Sender + " gets a report with the last reply."
	if doc.Sender == "" {
		report = "No report is sent, because the message has no sender."
	}
	a.Steps = []string{"There are no further attempts. Recipients without the message do not get it.", report}
	return a, nil
}

// planResend sends a delivered message again to one of its recipients, or to all. A helpdesk must choose one.
func (r *pageRequest) planResend() (*action, error) {
	doc, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}

	a := &action{
		Title:   "Send this message again",
		Example: "the user has deleted it by mistake",
		Command: mail.ShellCommand("mailraft resubmit add", doc.ID.String()),
		back:    "/messages/" + doc.ID.String(),
	}

	var choices []option
	if !r.members.isHelpdesk() {
		choices = append(choices, option{Text: "all mailboxes that got it"})
	}
	for _, recipient := range doc.Detail.Recipients {
		if recipient.State == api.StateDelivered {
			choices = append(choices, option{Value: recipient.Address, Text: recipient.Address})
		}
	}
	if len(choices) == 0 {
		return nil, api.Problemf(http.StatusUnprocessableEntity, "no mailbox got this message")
	}

	to := cmp.Or(r.FormValue("recipient"), choices[0].Value)
	a.Fields = []field{{Name: "recipient", Label: "To", Value: to, Options: choices}}
	order := api.AddRequestOrder{IDs: []mail.ID{doc.ID}}
	if to != "" {
		a.Command = mail.ShellCommand(a.Command, "--recipient", to)
		order.Recipients = []string{to}
	}

	return a, r.completeResubmission(a, order)
}

// planRequest sends the mail of one mailbox again.
func (r *pageRequest) planRequest() (*action, error) {
	recipient := r.FormValue("recipient")
	start := r.FormValue("start")
	if !r.Form.Has("start") {
		start = "12h"
	}
	from, err := api.ParseMoment(start)
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}

	starts := []option{{"1h", "1 hour ago"}, {"12h", "12 hours ago"}, {"1d", "1 day ago"}, {"2d", "2 days ago"}, {"", "the oldest mail"}}
	a := &action{
		Title:   "Send mail again",
		Text:    "Mail that was delivered, and that the Safety Net still has.",
		Example: "the user has emptied the mailbox by mistake",
		Command: mail.ShellCommand("mailraft resubmit add --recipient", cmp.Or(recipient, "ADDRESS")) + mail.Prefix(" --start ", start),
		Fields: []field{
			{Name: "recipient", Label: "To the mailbox", Value: recipient, Type: "email", Placeholder: "anna.berg@example.test"},
			{Name: "start", Label: "Delivered since", Value: start, Options: starts},
		},
		back: "/requests",
	}

	return a, r.completeResubmission(a, api.AddRequestOrder{Recipients: []string{recipient}, Start: from})
}

// completeResubmission completes the action a, so that it adds a resubmit request. In a preview, which only shows the
// dialog, it counts the deliveries with a dry run.
func (r *pageRequest) completeResubmission(a *action, order api.AddRequestOrder) error {
	a.Button = "Send again"
	a.Fields = append(a.Fields, field{
		Name:    "again",
		Label:   "If the mailbox has a message, also in its folder for deleted mail",
		Value:   r.FormValue("again"),
		Options: []option{{"", "skip it"}, {"true", "store it once more"}},
	})
	order.Again = r.FormValue("again") == "true"
	if order.Again {
		a.Command += " --allow-duplicates"
	}

	a.commit = func(o api.Order) (string, error) {
		order.Order = o
		added, err := send[api.AddedRequest](r, "/v1/requests", order)
		if len(added.Warnings) > 0 {
			return "Request " + added.ID + " was added, but " + strings.Join(added.Warnings, ". Also, ") + ".", err
		}
		return "Request " + added.ID + " sends the mail again.", err
	}

	if !r.isPreview() {
		return nil
	}
	if slices.Contains(order.Recipients, "") {
		a.Steps = []string{"Enter an address to see how many messages match."}
		return nil
	}

	order.DryRun = true
	planned, err := send[api.AddedRequest](r, "/v1/requests", order)
	a.Note = mail.Prefix("Warning: ", strings.Join(planned.Warnings, ". Also, "))
	a.Steps = []string{"Nothing matches, so nothing is sent."}
	if p := planned.Plan; p != nil && p.Total.Sent > 0 {
		deliveries := countDeliveries(p.Total.Sent)
		a.Steps = []string{
			fmt.Sprintf("%s %s sent again, in %s.", deliveries, english.PluralWord(p.Total.Sent, "is", "are"), formatAbout(p.Duration)),
			"Mail that the mailbox still has is skipped only if its server can be asked by IMAP, or recognizes duplicates itself.",
		}
		a.Button = "Send " + deliveries + " again"
	}
	return err
}

// planRequestChange pauses, continues or cancels a resubmit request.
func (r *pageRequest) planRequestChange() (*action, error) {
	id := r.PathValue("id")
	op := r.pathOp()
	doc, err := read[api.OneRequest](r, replyTime, "/v1/requests/"+url.PathEscape(id), nil)
	if err != nil {
		return nil, err
	}

	a := &action{harmless: op != ops.Cancel, Command: mail.ShellCommand("mailraft resubmit", string(op), id), back: "/requests/" + id}
	done := "Request " + id
	switch op {
	case ops.Suspend:
		a.Title = "Pause request " + id
		a.Button = "Pause"
		done += " is paused."
	case ops.Resume:
		a.Title = "Continue request " + id
		a.Button = "Continue"
		done += " continues."
	case ops.Cancel:
		a.Title = "Cancel request " + id
		a.Button = "Cancel request"
		a.Example = "the old copy is back"
		a.Danger = true
		done += " is cancelled."
		t := doc.Total
		a.Steps = []string{
			countDeliveries(max(t.Matched-t.Sent, 0)) + " that were found are not sent.",
			countDeliveries(max(t.Sent-t.Delivered-t.Failed, 0)) + " that are on their way are still delivered.",
		}
		if doc.Database != "" {
			a.Note = doc.Database + " may then be missing mail that was delivered since " + doc.Start.String() + "."
		}

		order := &api.ChangeRequestsOrder{Order: api.Order{DryRun: true}, IDs: []string{id}}
		preview, err := send[api.Change](r, "/v1/requests/cancel", order)
		if err != nil {
			return nil, err
		}
		a.Steps = append(a.Steps, preview.Warnings...)
	default:
		return nil, errNoSuchPage
	}

	a.commit = r.commitChange("/v1/requests/"+string(op), &api.ChangeRequestsOrder{IDs: []string{id}}, done)
	return a, nil
}
