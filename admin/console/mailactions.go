package console

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file builds the confirmation dialogs and API calls for changes to
// queues, individual messages and resubmit requests. Actions marked
// reasonOptional can be committed by a button without a dialog, so they have no
// Steps.

// planQueue plans suspending, resuming or retrying the queue named by the "key"
// form value, such as "db/DB1". The key api.AllQueues selects every queue. The
// operation comes from the URL's path, as in /queues/suspend.
func (r *pageRequest) planQueue() (*action, error) {
	key := r.FormValue("key")
	op := r.pathOp()
	name, _ := describeDestination(mail.QueueKey(key))
	req := api.QueueRequest{Keys: []mail.QueueKey{mail.QueueKey(key)}}
	selection := key
	if key == api.AllQueues {
		name = "all destinations"
		req = api.QueueRequest{All: true}
		selection = "--all"
	}

	a := &action{back: "/queues", Command: phrase.ShellCommand("mailraft queue", string(op), selection)}
	success := ""
	switch op {
	case ops.Suspend:
		a.Title = "Suspend delivery to " + name
		a.Button = "Suspend"
		a.Example = "maintenance on the mailbox server until 16:00"
		a.Steps = []string{
			"No mail will be delivered to " + name + " until you resume it.",
			"New mail will still be accepted." + r.describeQueueLength(key),
			"Messages will not expire or bounce due to age while delivery is suspended.",
		}
		success = "Delivery to " + name + " is suspended."
	case ops.Resume:
		a.Title = "Resume delivery to " + name
		a.Button = "Resume"
		a.reasonOptional = true
		success = "The suspension of delivery to " + name + " is lifted."
	case ops.Retry:
		a.Title = "Retry delivery now"
		a.Button = "Retry now"
		a.reasonOptional = true
		success = "Retrying delivery. Results will appear shortly."
	default:
		return nil, errNoSuchPage
	}

	a.commit = r.newCommitFunc("/v1/queues/"+string(op), &req, success)
	return a, nil
}

// describeQueueLength returns a sentence, with a leading space, that gives the
// number of messages in a queue, or in all of them if key is api.AllQueues. It
// returns "" if the lookup fails.
func (r *pageRequest) describeQueueLength(key string) string {
	list, err := read[api.List[api.Queue]](r, readTimeout, "/v1/queues", nil)
	if err != nil {
		return ""
	}

	n := 0
	if key == api.AllQueues {
		n = r.Status.Queue.Messages // a message can be in several queues, so we can't add them up
	}
	for _, q := range list.Items {
		if q.Name == key {
			n = q.Messages
		}
	}
	if n == 0 {
		return " The queue is currently empty."
	}
	return " " + countOf(n, "message") + english.PluralWord(n, " is", " are") + " currently queued."
}

// completeMessageAction fills in a's command line, API call and the page to
// return to, for a change to the message in the URL's path. success is the text
// to show once the change is made.
func (r *pageRequest) completeMessageAction(a *action, op ops.Op, req api.MessageRequest, success string) error {
	id, err := mail.ParseID(r.PathValue("id"))
	if err != nil {
		return api.BadRequestf("%v", err)
	}
	a.back = "/messages/" + id.String()
	a.Command = phrase.ShellCommand("mailraft message", string(op), id.String())
	req.IDs = []mail.ID{id}
	a.commit = r.newCommitFunc("/v1/messages/"+string(op), &req, success)
	return nil
}

func (r *pageRequest) planRetry() (*action, error) {
	a := &action{Title: "Retry this message now", Button: "Retry now", reasonOptional: true}
	const success = "Retrying the message. The result will appear shortly."
	return a, r.completeMessageAction(a, ops.Retry, api.MessageRequest{}, success)
}

// planRedirect plans sending a queued message to a new address instead of to
// its pending recipients.
func (r *pageRequest) planRedirect() (*action, error) {
	to := r.FormValue("to")
	a := &action{
		Title:   "Redirect this message",
		Button:  "Redirect",
		Example: "recipient has left the company",
		Fields:  []field{{Name: "to", Label: "New recipient", Value: to, Type: "email", Placeholder: "postmaster@example.test"}},

		skipDryRun: to == "",
	}
	// Combined with To, All selects every pending recipient rather than every
	// message. The command line only needs --all if there are several.
	req := api.MessageRequest{To: to, All: true}
	if err := r.completeMessageAction(a, ops.Redirect, req, "Message redirected."); err != nil {
		return nil, err
	}

	msg, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}
	a.Command = phrase.ShellCommand(a.Command, "--to", cmp.Or(to, "ADDRESS"))

	old := msg.FirstRecipient
	if msg.RecipientsTotal > 1 {
		old = "the pending recipients"
		a.Command += " --all"
	}
	a.Steps = []string{
		cmp.Or(to, "The new recipient") + " will receive the message instead of " + old + ".",
		"The sender will not be notified.",
	}
	return a, nil
}

func (r *pageRequest) planBounce() (*action, error) {
	a := &action{
		Title:   "Bounce this message",
		Button:  "Bounce",
		Example: "mailbox is still full",
		Danger:  true,
	}

	if err := r.completeMessageAction(a, ops.Bounce, api.MessageRequest{}, "Message bounced."); err != nil {
		return nil, err
	}

	msg, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}

	report := msg.Sender + " will receive a bounce saying that an administrator bounced the message."
	if msg.Sender == "" {
		report = "No bounce will be sent because the message has a null sender."
	}
	a.Steps = []string{"Delivery attempts will stop. Pending recipients will not receive the message.", report, "This cannot be undone."}
	return a, nil
}

// planResubmitMessage plans resubmitting one delivered message, either to one
// recipient or, if the "recipient" form value is empty, to all of them. The
// helpdesk role may only resubmit to a single recipient, and defaults to the
// first.
func (r *pageRequest) planResubmitMessage() (*action, error) {
	msg, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}

	a := &action{
		Title:   "Resubmit this message",
		Example: "user deleted it by mistake",
		Command: phrase.ShellCommand("mailraft resubmit add", msg.ID.String()),
		back:    "/messages/" + msg.ID.String(),
	}

	var choices []option
	if !r.members.isHelpdesk() {
		choices = append(choices, option{Text: "all mailboxes that received it"})
	}
	// findMessage always fills in Detail.
	for _, recipient := range msg.Detail.Recipients {
		if recipient.State == api.StateDelivered {
			choices = append(choices, option{Value: recipient.Address, Text: recipient.Address})
		}
	}
	if len(choices) == 0 {
		return nil, api.Problemf(http.StatusUnprocessableEntity, "this message was not delivered to any mailbox")
	}

	to := cmp.Or(r.FormValue("recipient"), choices[0].Value)
	a.Fields = []field{{Name: "recipient", Label: "To", Value: to, Options: choices}}
	req := api.CreateResubmitRequest{IDs: []mail.ID{msg.ID}}
	if to != "" {
		a.Command = phrase.ShellCommand(a.Command, "--recipient", to)
		req.Recipients = []string{to}
	}

	return a, r.completeResubmission(a, req)
}

// planResubmitMailbox plans resubmitting the mail delivered to a mailbox or
// database between the "start" and "end" form values, which are times or ages.
func (r *pageRequest) planResubmitMailbox() (*action, error) {
	recipient, database := r.FormValue("recipient"), r.FormValue("database")
	start, end := r.FormValue("start"), r.FormValue("end")
	// Apply the default only if the field is absent, since an empty value
	// selects the oldest mail.
	if !r.Form.Has("start") {
		start = "12h"
	}
	from, startErr := api.ParseMoment(start)
	until, endErr := api.ParseMoment(end)
	if err := cmp.Or(startErr, endErr); err != nil {
		return nil, api.BadRequestf("%v", err)
	}

	starts := []option{{"1h", "1 hour ago"}, {"12h", "12 hours ago"}, {"1d", "1 day ago"}, {"2d", "2 days ago"}, {"", "the oldest mail"}}
	a := &action{
		Title:   "Resubmit mail",
		Text:    "Redeliver mail that is still in the Safety Net. To restore a single message, search for it and resubmit it from its page.",
		Example: "user emptied the mailbox by mistake",
		Fields: []field{
			{Name: "recipient", Label: "Mailbox", Value: recipient, Type: "email", Placeholder: "anna.berg@example.test"},
			{Name: "start", Label: "Delivered since", Value: start, Options: starts},
			{Name: "end", Label: "Delivered before", Value: end, Type: "text", Optional: true, Placeholder: "optional, such as 2h"},
		},
		back: "/requests",
	}

	if !r.members.isHelpdesk() {
		databases := []option{{Text: "any"}}
		for _, d := range r.Status.Databases {
			databases = append(databases, option{Value: d.Name, Text: d.Name})
		}
		a.Fields[0].Optional = true
		a.Fields = append(a.Fields, field{Name: "database", Label: "Database", Value: database, Options: databases})
	}

	var flags []string
	for _, f := range a.Fields { // the fields are named after the flags
		if f.Value != "" {
			flags = append(flags, "--"+f.Name, f.Value)
		}
	}
	a.Command = phrase.ShellCommand("mailraft resubmit add", flags...)

	req := api.CreateResubmitRequest{Database: database, Start: from, End: until}
	if recipient != "" {
		req.Recipients = []string{recipient}
	}
	return a, r.completeResubmission(a, req)
}

// completeResubmission fills in a so that it creates the resubmit request req,
// and adds a field that asks whether to deliver duplicates. When showing the
// dialog, it also does a dry run to count the matching deliveries.
func (r *pageRequest) completeResubmission(a *action, req api.CreateResubmitRequest) error {
	a.Button = "Resubmit"
	a.skipDryRun = true

	// The helpdesk mostly restores deleted mail, so neither default would be
	// safe. Skipping restores nothing, and delivering duplicates the rest.
	choice := r.FormValue("allow_duplicates")
	options := []option{{"false", "skip it"}, {"true", "deliver it again (restores deleted mail)"}}
	if r.members.isHelpdesk() {
		options = append([]option{{Text: "choose…"}}, options...)
	} else if choice == "" {
		choice = "false"
	}
	a.Fields = append(a.Fields, field{
		Name:    "allow_duplicates",
		Label:   "If the user still has a message, or deleted it recently",
		Value:   choice,
		Options: options,
	})
	req.AllowDuplicates = choice == "true"
	if req.AllowDuplicates {
		a.Command += " --allow-duplicates"
	}

	a.commit = func(common api.ChangeRequest) (string, error) {
		if choice == "" {
			return "", api.BadRequestf("choose whether to skip messages that the user still has or deleted recently")
		}
		req.ChangeRequest = common
		added, err := send[api.AddedRequest](r, "/v1/requests", req)
		return "Request " + added.ID + " was created.", err
	}

	if !r.isPreview() {
		return nil
	}
	// There's nothing to count until the user has selected some mail.
	if len(req.IDs) == 0 && len(req.Recipients) == 0 && req.Database == "" {
		a.Steps = []string{"Enter an address to see how many messages match."}
		return nil
	}

	req.DryRun = true
	planned, err := send[api.AddedRequest](r, "/v1/requests", req)
	a.Steps = []string{"Nothing matches, so nothing will be resubmitted."}
	if p := planned.Plan; p != nil && p.Total.Sent > 0 {
		deliveries := countDeliveries(p.Total.Sent)
		a.Steps = []string{
			fmt.Sprintf("%s will be resubmitted, taking %s.", deliveries, formatAbout(p.Duration)),
			describeDuplicateChoice(choice),
		}
		a.Button = "Resubmit " + deliveries
	}
	return err
}

// describeDuplicateChoice returns the drawback of an "allow_duplicates" form
// value, or of both values if choice is empty. Skipping isn't harmless, because
// the check also finds deleted mail in a folder that the user can't see.
func describeDuplicateChoice(choice string) string {
	const duplicated = "Any of these messages that the user still has will appear twice."
	const skipped = "Deleted mail will not come back if it is still in Trash or the hidden " + mail.ExpungedFolder + " folder."
	switch choice {
	case "":
		return "With “skip it”: " + skipped + " With “deliver it again”: " + duplicated
	case "true":
		return duplicated
	}
	return skipped + " To restore it, choose “deliver it again”."
}

// planRequestChange plans suspending, resuming or canceling a resubmit request.
func (r *pageRequest) planRequestChange() (*action, error) {
	id := r.PathValue("id")
	op := r.pathOp()
	request, err := read[api.OneRequest](r, readTimeout, "/v1/requests/"+url.PathEscape(id), nil)
	if err != nil {
		return nil, err
	}

	a := &action{
		reasonOptional: op != ops.Cancel,
		Command:        phrase.ShellCommand("mailraft resubmit", string(op), id),
		back:           "/requests/" + id,
	}
	success := "Request " + id
	switch op {
	case ops.Suspend:
		a.Title = "Suspend request " + id
		a.Button = "Suspend"
		success += " suspended."
	case ops.Resume:
		a.Title = "Resume request " + id
		a.Button = "Resume"
		success += " resumed."
	case ops.Cancel:
		a.Title = "Cancel request " + id
		a.Button = "Cancel request"
		a.Example = "the old copy is back"
		a.Danger = true
		success += " canceled."
		// Canceling only stops the deliveries that haven't been queued.
		total := request.Total
		a.Steps = []string{
			countDeliveries(max(total.Matched-total.Sent, 0)) + " matched but will not be resubmitted.",
			countDeliveries(max(total.Sent-total.Delivered-total.Failed, 0)) + " already in progress will continue.",
		}
		if request.Database != "" {
			a.Steps = append(a.Steps, request.Database+" may be left without mail delivered since "+request.Start.String()+".")
		}
	default:
		return nil, errNoSuchPage
	}

	// Canceling can also dismiss a warning and let unrestored mail expire.
	path := "/v1/requests/" + string(op)
	req := api.UpdateResubmitRequest{IDs: []string{id}, Confirm: r.PostFormValue("confirm"), DryRun: true}
	planned, err := send[api.Change](r, path, req)
	if err != nil {
		return nil, err
	}
	if planned.NeedsConfirmation {
		a.Confirm = r.Status.Boundary.Name
		a.Command = phrase.ShellCommand(a.Command, "--confirm", a.Confirm)
	}

	a.commit = r.newCommitFunc(path, &req, success)
	return a, nil
}
