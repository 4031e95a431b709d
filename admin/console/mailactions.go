package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// planQueue suspends, resumes or retries a queue.
func (c *Console) planQueue(r *http.Request, form url.Values, m moment, _ bool) (*action, error) {
	key, op := form.Get("key"), pathOp(r)
	name, _ := destination(mail.QueueKey(key))
	order := api.QueueOrder{Keys: []mail.QueueKey{mail.QueueKey(key)}}
	arguments := quoteShell(key)
	if key == api.AllQueues {
		name, order, arguments = "all destinations", api.QueueOrder{All: true}, "--all"
	}
	a := &action{back: "/queues", Command: "mailraft queue " + string(op) + " " + arguments}
	done := ""
	switch op {
	case ops.Suspend:
		a.Title, a.Button, a.Example = "Suspend delivery to "+name, "Suspend", "maintenance on the mailbox server until 16:00"
		a.Steps = []string{
			"Nothing is delivered to " + name + " until you resume it.",
			"Mail for it is still accepted." + c.describeWaiting(r, key),
			"Meanwhile, no message is returned to its sender because of its age.",
		}
		done = "Delivery to " + name + " is suspended."
	case ops.Resume:
		a.Title, a.Button, a.Now, done = "Resume delivery to "+name, "Resume", true, "Delivery to "+name+" is resumed."
	case ops.Retry:
		a.Title, a.Button, a.Now, done = "Try again now", "Retry now", true, "The members try again now. The result appears in a moment."
	default:
		return nil, api.NotFoundf("there is no such page")
	}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		order.Order = o
		return c.change(ctx, "/v1/queues/"+string(op), nil, order, done)
	}
	return a, nil
}

// describeWaiting counts the messages that wait in a queue. It returns "" if the number is not known.
func (c *Console) describeWaiting(r *http.Request, key string) string {
	list, err := read[api.List[api.Queue]](r.Context(), c, replyTime, "/v1/queues", nil)
	if err != nil {
		return ""
	}
	i := slices.IndexFunc(list.Items, func(q api.Queue) bool { return q.Name == key })
	if i < 0 || list.Items[i].Messages == 0 {
		return " No message waits there now."
	}
	return fmt.Sprintf(" %s there now.", waitingText(list.Items[i].Messages))
}

func waitingText(n int) string {
	if n == 1 {
		return "1 message waits"
	}
	return formatCount(n) + " messages wait"
}

// messageAction returns the common part of the actions on one message.
func (c *Console) messageAction(r *http.Request, op ops.Op, done string, fill func(*api.MessageOrder)) (*action, mail.ID, error) {
	id, err := mail.ParseID(r.PathValue("id"))
	if err != nil {
		return nil, id, api.BadRequestf("%v", err)
	}
	a := &action{back: "/messages/" + id.String(), Command: "mailraft message " + string(op) + " " + id.String()}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		order := api.MessageOrder{Order: o, IDs: []mail.ID{id}}
		if fill != nil {
			fill(&order)
		}
		return c.change(ctx, "/v1/messages/"+string(op), nil, order, done)
	}
	return a, id, nil
}

func (c *Console) planRetry(r *http.Request, _ url.Values, _ moment, _ bool) (*action, error) {
	a, _, err := c.messageAction(r, ops.Retry, "The message is tried again now. The result appears in a moment.", nil)
	if err == nil {
		a.Title, a.Button, a.Now = "Try this message again now", "Retry now", true
	}
	return a, err
}

func (c *Console) planRedirect(r *http.Request, form url.Values, _ moment, _ bool) (*action, error) {
	to := form.Get("to")
	a, id, err := c.messageAction(r, ops.Redirect, "The message is redirected.", func(o *api.MessageOrder) { o.To, o.All = to, true })
	if err != nil {
		return nil, err
	}
	doc, _, err := c.findMessage(r, id.String())
	if err != nil {
		return nil, err
	}
	target := to
	if to == "" {
		target = "ADDRESS"
	}
	a.Title, a.Button, a.Example = "Deliver this message to another address", "Redirect", "the colleague has left"
	a.Command += " --to " + quoteShell(target)
	a.Fields = []field{{Name: "to", Label: "New recipient", Value: to, Type: "email", Placeholder: "postmaster@example.test"}}
	old := doc.FirstRecipient
	if doc.RecipientsTotal > 1 {
		old = "the recipients who have not got it yet"
		a.Command += " --all"
	}
	a.Steps = []string{fmt.Sprintf("%s gets the message instead of %s.", cmp.Or(to, "The new recipient"), old), "The sender is not notified."}
	return a, nil
}

func (c *Console) planBounce(r *http.Request, _ url.Values, _ moment, _ bool) (*action, error) {
	a, id, err := c.messageAction(r, ops.Bounce, "The message is returned to its sender.", nil)
	if err != nil {
		return nil, err
	}
	doc, _, err := c.findMessage(r, id.String())
	if err != nil {
		return nil, err
	}
	a.Title, a.Button, a.Example, a.Danger, a.Note = "Return this message to its sender", "Return to sender", "the mailbox stays full", true, "This cannot be undone."
	report := doc.Sender + " gets a report with the last reply."
	if doc.Sender == "" {
		report = "No report is sent, because the message has no sender."
	}
	a.Steps = []string{"There are no further attempts. Recipients without the message do not get it.", report}
	return a, nil
}

// planResend sends a delivered message again to all its recipients.
func (c *Console) planResend(r *http.Request, form url.Values, _ moment, preview bool) (*action, error) {
	doc, _, err := c.findMessage(r, r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	if doc.MessageID == "" {
		return nil, api.Problemf(http.StatusUnprocessableEntity, "this message has no Message-ID; send the mail of its recipient again instead, on the page “Resubmissions”")
	}
	order := api.AddRequestOrder{MessageID: doc.MessageID}
	a, err := c.resubmission(r, form, order, "mailraft resubmit add --message-id "+quoteShell(doc.MessageID), preview)
	if err != nil {
		return nil, err
	}
	a.Title, a.Example, a.back = "Send this message again", "the user has deleted it by mistake", "/messages/"+doc.ID.String()
	return a, nil
}

// planRequest sends the mail of one mailbox again.
func (c *Console) planRequest(r *http.Request, form url.Values, _ moment, preview bool) (*action, error) {
	recipient, start := form.Get("recipient"), cmp.Or(form.Get("start"), "12h")
	from, err := api.ParseMoment(start)
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	order := api.AddRequestOrder{Recipient: recipient, Start: from}
	command := "mailraft resubmit add --recipient " + quoteShell(cmp.Or(recipient, "ADDRESS")) + " --start " + quoteShell(start)
	a, err := c.resubmission(r, form, order, command, preview && recipient != "")
	if err != nil {
		return nil, err
	}
	if recipient == "" {
		a.Steps = []string{"Enter an address to see how many messages match."}
	}
	a.Title, a.Text, a.Example = "Send mail again", "Mail that was delivered, and that the Safety Net still has.", "the user has emptied the mailbox by mistake"
	a.Fields = append([]field{
		{Name: "recipient", Label: "To the mailbox", Value: recipient, Type: "email", Placeholder: "anna.berg@example.test"},
		{Name: "start", Label: "Delivered since", Value: start, Options: []option{{"1h", "1 hour ago"}, {"12h", "12 hours ago"}, {"1d", "1 day ago"}, {"2d", "2 days ago"}}},
	}, a.Fields...)
	return a, nil
}

// resubmission returns the action that adds a resubmit request. A preview counts the deliveries.
func (c *Console) resubmission(r *http.Request, form url.Values, order api.AddRequestOrder, command string, preview bool) (*action, error) {
	a := &action{Button: "Send again", Command: command, back: "/requests"}
	a.Fields = []field{{Name: "again", Label: "If the mailbox has a message, also in its folder for deleted mail", Value: form.Get("again"),
		Options: []option{{"", "skip it"}, {"true", "store it once more"}}}}
	if order.Again = form.Get("again") == "true"; order.Again {
		a.Command += " --again"
	}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		order.Order = o
		added, err := send[api.AddedRequest](ctx, c, "/v1/requests", nil, order)
		return "Request " + added.ID + " sends the mail again.", err
	}
	if !preview {
		return a, nil
	}
	order.DryRun = true
	planned, err := send[api.AddedRequest](r.Context(), c, "/v1/requests", nil, order)
	if err != nil {
		return nil, err
	}
	count, duration := 0, mail.Duration(0)
	if planned.Plan != nil {
		count, duration = planned.Plan.Total.Sent, planned.Plan.Duration
	}
	a.Steps = []string{"Nothing matches, so nothing is sent."}
	if count > 0 {
		a.Steps = []string{
			fmt.Sprintf("%s sent again, in %s.", map[bool]string{true: "1 delivery is", false: formatCount(count) + " deliveries are"}[count == 1], formatAbout(duration.Std())),
			"Mail that the mailbox still has is skipped only if its server can be asked by IMAP, or recognizes duplicates itself.",
		}
		a.Button = fmt.Sprintf("Send %s again", countDeliveries(count))
	}
	return a, nil
}

// planRequestChange pauses, continues or cancels a resubmit request.
func (c *Console) planRequestChange(r *http.Request, _ url.Values, _ moment, _ bool) (*action, error) {
	id, op := r.PathValue("id"), pathOp(r)
	doc, err := read[api.OneRequest](r.Context(), c, replyTime, "/v1/requests/"+url.PathEscape(id), nil)
	if err != nil {
		return nil, err
	}
	a := &action{Now: true, Command: "mailraft resubmit " + string(op) + " " + id, back: "/requests/" + id}
	done := ""
	switch op {
	case ops.Suspend:
		a.Title, a.Button, done = "Pause request "+id, "Pause", "Request "+id+" is paused."
	case ops.Resume:
		a.Title, a.Button, done = "Continue request "+id, "Continue", "Request "+id+" continues."
	case ops.Cancel:
		a.Now, a.Danger, a.Title, a.Button, a.Example, done = false, true, "Cancel request "+id, "Cancel request", "the old copy is back", "Request "+id+" is cancelled."
		a.Steps = []string{
			fmt.Sprintf("%s that were found are not sent.", countDeliveries(max(doc.Total.Matched-doc.Total.Sent, 0))),
			fmt.Sprintf("%s that are on their way are still delivered.", countDeliveries(max(doc.Total.Sent-doc.Total.Delivered-doc.Total.Failed, 0))),
		}
		if doc.Database != "" {
			a.Note = doc.Database + " may then be missing mail that was delivered since " + doc.Start.String() + "."
		}
	default:
		return nil, api.NotFoundf("there is no such page")
	}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		return c.change(ctx, "/v1/requests/"+string(op), nil, api.ChangeRequestsOrder{Order: o, IDs: []string{id}}, done)
	}
	return a, nil
}
