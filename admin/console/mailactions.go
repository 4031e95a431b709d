package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file builds the confirmation dialogs and API calls for changes to
// queues and individual messages. Actions marked reasonOptional can be committed
// by a button without a dialog, so they have no Steps.

// planQueue plans suspending, resuming or retrying the queue named by the "key"
// form value, such as "db/DB1". The key api.AllQueues selects every queue. The
// operation comes from the URL's path, as in /queues/suspend. With "choose", the
// dialog offers every queue, including the empty ones.
func (r *pageRequest) planQueue() (a *action, err error) {
	key := r.FormValue("key")
	op := r.pathOp()
	var fields []field
	if r.Form.Has("choose") {
		fields = []field{{Name: "key", Label: "Queue", Value: cmp.Or(key, api.AllQueues)}}
		if fields[0].Options, err = r.listQueueChoices(); err != nil {
			return nil, err
		}
		key = fields[0].Value
	}

	name, _ := describeDestination(mail.QueueKey(key))
	name = "to " + name
	if queue := mail.QueueKey(key); queue.Kind() == mail.QueueApplication {
		name = "for application " + queue.Name()
	}
	req := api.QueueRequest{Keys: []mail.QueueKey{mail.QueueKey(key)}}
	selection := key
	if key == api.AllQueues {
		name = "to all destinations"
		req = api.QueueRequest{All: true}
		selection = "--all"
	}

	a = &action{back: "/queues", Fields: fields, Command: phrase.ShellCommand("mailraft queue", string(op), selection)}
	success := ""
	switch op {
	case ops.Suspend:
		a.Title = "Suspend delivery " + name
		a.Button = "Suspend"
		a.Example = "maintenance on the mailbox server until 16:00"
		if r.isPreview() {
			a.Steps = []string{
				"No mail will be delivered " + name + " until you resume it.",
				"New mail will still be accepted." + r.describeQueueLength(key),
				"Messages will not expire or bounce due to age while delivery is suspended.",
			}
		}
		success = "Delivery " + name + " is suspended."
	case ops.Resume:
		a.Title = "Resume delivery " + name
		a.Button = "Resume"
		a.reasonOptional = true
		success = "The suspension of delivery " + name + " is lifted."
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

// listQueueChoices returns the queues of all databases, routes and declared applications.
func (r *pageRequest) listQueueChoices() ([]option, error) {
	domains, err := read[api.List[api.Domain]](r, readTimeout, "/v1/domains", nil)
	if err != nil {
		return nil, err
	}
	applications, err := read[api.List[api.Application]](r, readTimeout, "/v1/applications", nil)
	if err != nil && errorStatus(err) != http.StatusNotFound { // release 0.9.0 has none
		return nil, err
	}

	var keys []mail.QueueKey
	for _, d := range r.Status.Databases {
		keys = append(keys, mail.QueueDatabase.Key(d.Name))
	}
	for _, d := range domains.Items {
		for _, hop := range d.NextHops() {
			if hop != directory.AnyMX { // each of its domains has its own queue
				keys = append(keys, hop.Queue())
			}
		}
	}
	for _, a := range applications.Items {
		keys = append(keys, mail.QueueApplication.Key(a.Name))
	}

	choices := []option{{Value: api.AllQueues, Text: "all queues"}}
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		name, kind := describeDestination(key)
		choices = append(choices, option{Value: string(key), Text: name + " (" + kind + ")"})
	}
	return choices, nil
}

// describeQueueLength returns a sentence, with a leading space, that gives the
// number of messages in a queue, or in all of them if key is api.AllQueues. It
// returns "" if the lookup fails.
func (r *pageRequest) describeQueueLength(key string) string {
	q := url.Values{"by": {string(api.ByMember)}} // unlike its queues, a message only has one
	if key != api.AllQueues {
		q.Set("queue", key)
	}
	list, err := read[api.List[api.QueueGroup]](r, readTimeout, "/v1/queues/summary", q)
	if err != nil {
		return ""
	}

	n := 0
	for _, group := range list.Items {
		n += group.Messages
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

// planMessage plans the change to a queued message that the URL's path names.
func (r *pageRequest) planMessage() (*action, error) {
	const stops, final = "Delivery attempts will stop. Pending recipients will not receive the message.", "This cannot be undone."
	var a action
	var success string

	op := r.pathOp()
	switch op {
	case ops.Retry:
		a = action{Title: "Retry this message now", Button: "Retry now", reasonOptional: true}
		success = "Retrying the message. The result will appear shortly."
	case ops.Suspend:
		a = action{Title: "Suspend this message", Button: "Suspend", Example: "checking whether it is spam"}
		a.Steps = []string{"It will not be delivered until you resume it.", "It will not expire or bounce in the meantime."}
		success = "Message suspended."
	case ops.Resume:
		a = action{Title: "Resume this message", Button: "Resume", Example: "not spam", Steps: []string{"Delivery attempts will resume."}}
		success = "Message resumed."
	case ops.Remove:
		a = action{Title: "Delete this message", Button: "Delete", Example: "spam", Danger: true}
		a.Steps = []string{stops, "The sender will not be notified.", final}
		success = "Message deleted."
	case ops.Bounce:
		msg, _, err := r.findMessage()
		if err != nil {
			return nil, err
		}
		report := msg.Sender + " will be told that an administrator bounced the message."
		if msg.Sender == "" {
			report = "No bounce will be sent because the message has a null sender."
		}
		a = action{Title: "Bounce this message", Button: "Bounce", Example: "mailbox is still full", Danger: true}
		a.Steps = []string{stops, report, final}
		success = "Message bounced."
	default:
		return nil, errNoSuchPage
	}

	return &a, r.completeMessageAction(&a, op, api.MessageRequest{}, success)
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
