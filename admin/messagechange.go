package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file plans what an administrator does to queued messages: retry, suspend, resume, bounce, redirect and
// remove. Some of these cannot be undone, so the plan never affects mail that the administrator has not
// selected, and it says why it skips a message.
//
// A selected message is left unchanged for one of two reasons:
//
//  1. The operation would have no effect on it (explainSkip). This is reported only if the message was named by ID.
//  2. The operation would affect more recipients than were asked for (explainRefusal). This is always reported.
//
// A message with a Suspension is not delivered until it is resumed. An administrator or a mail filter has suspended it, or
// it is poison, which means that it has caused internal errors.

// wholeMessageVerbs are the operations that affect all pending recipients of a message, including
// those that the filter does not select. Redirect affects only the selected recipients.
var wholeMessageVerbs = []ops.Op{ops.Delete, ops.Bounce}

// idsPerEntry limits the number of messages that one log entry changes.
const idsPerEntry = 500

// planMessages plans an operation on the selected messages. It skips messages that the operation
// would not change, and those for which it would affect more recipients than the operator has asked for.
func planMessages(p *plan, order api.MessageOrder) error {
	op := p.op
	selection, err := p.selectForChange(order)
	if err != nil {
		return err
	}
	selection.Subaddresses = op == ops.Retry
	if order.Text != "" && op != ops.Bounce {
		return api.BadRequestf("only bounce accepts an explanation for the sender")
	}

	change := command.MessageChange{
		Op:       op,
		Reason:   tables.Short(order.Reason),
		By:       order.By,
		Database: order.Database,
		To:       order.To,
		Text:     order.Text,
	}
	if op == ops.Remove {
		change.Op = ops.Delete // its name in log entries
	}
	to, err := resolveRedirect(p.v, &change)
	if err != nil {
		return err
	}

	limit, _ := api.ParseLimit(p.query) // selectForChange has checked it
	p.skipUnselected(selection)

	waiting := map[mail.QueueKey]bool{} // queues of the messages that are to be delivered now
	changed := 0
	recipients := 0 // of the messages in change.IDs
	for m := range selection.Messages() {
		if changed == limit {
			break
		}

		item := api.ChangeItem{Kind: ops.Message, Name: m.ID.String(), Action: op, To: formatRedirect(to)}
		var redirected []string
		hasOthers := false // a redirect must leave some recipients of the message alone
		if change.Op == ops.Redirect {
			redirected, hasOthers = findRedirectable(selection.Within(m), m, to)
		}

		if reason := explainSkip(m, &change, redirected); reason != "" {
			if len(selection.IDs) > 0 { // without IDs, messages that need no change are not worth an item
				p.add(skipItem(item, reason))
			}
			continue
		}
		if refusal := explainRefusal(selection, m, &change, redirected, order.All); refusal != "" {
			p.add(skipItem(item, refusal))
			continue
		}

		if hasOthers {
			p.addMessages(&change, nil) // this message gets a command of its own, which names the recipients
		}

		changed++
		p.add(item)

		// Collect the messages in one command, until it is as large as a log entry may be.
		if len(change.IDs) == 0 {
			recipients = 0
		}
		recipients += len(m.Recipients)
		change.IDs = append(change.IDs, m.ID)
		switch {
		case hasOthers:
			p.addMessages(&change, redirected)
		case len(change.IDs) == idsPerEntry || recipients >= mail.RecipientsPerEntry:
			p.addMessages(&change, nil)
		}

		if op == ops.Retry || op == ops.Resume {
			addQueues(waiting, m)
		}
	}
	p.addMessages(&change, nil)

	p.warnSuspended(slices.Sorted(maps.Keys(waiting))...)
	return nil
}

// addMessages adds a command that changes the messages in c.IDs, unless there are none, and empties c.IDs.
// If recipients are given, the command changes only these recipients.
func (p *plan) addMessages(c *command.MessageChange, recipients []string) {
	if len(c.IDs) == 0 {
		return
	}
	next := *c
	next.Recipients = recipients
	p.addStep(command.KindMessage, next)
	c.IDs = nil
}

// selectForChange returns the messages that an order selects by IDs, by the filter in the query, or by
// All. In a redirect to an address (order.To), All has another meaning: all recipients of the selected messages.
func (c *call) selectForChange(order api.MessageOrder) (*view.Selection, error) {
	filter, err := api.ParseFilter(c.query)
	if err != nil {
		return nil, err
	}
	if filter.Address != "" || filter.Words != "" { // a change for one recipient must not affect the others unnoticed
		return nil, api.BadRequestf("this filter is ambiguous when changing messages; use --sender, --recipient or --subject")
	}

	filter.IDs = append(filter.IDs, order.IDs...)
	selected := filter.Given || len(filter.IDs) > 0
	if order.To != "" && !selected {
		return nil, api.BadRequestf(
			"nothing selected; specify IDs or a filter (with --to, --all only means all recipients of the selected messages)")
	}
	if err := checkSelection(selected, order.All && order.To == ""); err != nil {
		return nil, err
	}

	return view.NewSelection(c.v, filter)
}

// skipUnselected adds an item for each message that the selection names by its ID, but excludes by
// another condition, such as a recipient that the message does not have.
func (p *plan) skipUnselected(s *view.Selection) {
	for _, id := range s.IDs {
		if m, ok := p.v.Message(id); ok && !s.Match(m) {
			item := newItem(ops.Message, id.String(), p.op)
			p.add(skipItem(item, "does not match the other filters"))
		}
	}
}

// addQueues adds the queues in which a message waits.
func addQueues(queues map[mail.QueueKey]bool, m *tables.Message) {
	for i := range m.Recipients {
		if r := &m.Recipients[i]; r.State == tables.Pending {
			queues[r.Destination()] = true
		}
	}
}

// resolveRedirect returns the new destination for the operation "redirect", and a zero value for
// other operations. It corrects the case of the database name in c.
func resolveRedirect(v *tables.View, c *command.MessageChange) (to directory.Resolved, err error) {
	switch {
	case c.Op != ops.Redirect && c.Database+c.To != "":
		return to, api.BadRequestf("only redirect takes a database or an address")
	case c.Op != ops.Redirect:
		return to, nil
	case (c.Database == "") == (c.To == ""):
		return to, api.BadRequestf("redirect requires either a database or an address")
	}
	to, refused := queue.Redirection(v.Tables, *c)
	if refused != nil {
		return to, problemFromReply(refused)
	}
	if c.Database != "" {
		c.Database = to.Database
	}
	return to, nil
}

// findRedirectable returns the addresses of the selected recipients that can be redirected. hasOthers
// reports whether more recipients could be redirected, but are not selected.
func findRedirectable(s *view.Selection, m *tables.Message, to directory.Resolved) (selected []string, hasOthers bool) {
	for i := range m.Recipients {
		switch r := &m.Recipients[i]; {
		case !queue.Redirectable(r, to):
		case s.MatchRecipient(r):
			selected = append(selected, r.Address)
		default:
			hasOthers = true
		}
	}
	return selected, hasOthers
}

// explainRefusal returns the reason why a change would affect more recipients than the operator has
// asked for. It is empty if the message may be changed.
func explainRefusal(s *view.Selection, m *tables.Message, c *command.MessageChange, redirected []string, all bool) string {
	mergesRecipients := c.To != "" && len(redirected) > 1 // one address would get the mail of several people
	switch {
	case len(s.IDs) == 0 && slices.Contains(wholeMessageVerbs, c.Op) && s.HasOtherRecipients(m):
		return "the filter does not match all pending recipients; specify the queue ID to change the message anyway"
	case mergesRecipients && s.Recipient == "" && !all:
		return fmt.Sprintf(
			"%d recipients are pending; add --recipient ADDRESS for one of them, or --all: %s",
			len(redirected), joinSome(redirected))
	}
	return ""
}

// joinSome lists the first addresses.
func joinSome(addresses []string) string {
	const shown = 20
	if more := len(addresses) - shown; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(addresses[:shown], ", "), more)
	}
	return strings.Join(addresses, ", ")
}

func formatRedirect(to directory.Resolved) string {
	if to.Address == "" && to.Database != "" {
		return "database " + to.Database
	}
	return to.Address
}

// checkSelection refuses a change without a selection, unless it asks for all objects. This
// protects against unset variables in scripts.
func checkSelection(given, all bool) error {
	switch {
	case !given && !all:
		return api.BadRequestf("nothing selected; specify IDs, a filter or --all")
	case given && all:
		return api.BadRequestf("--all cannot be combined with IDs or a filter")
	}
	return nil
}

// explainSkip returns the reason why a change would have no effect on a message. It is empty if the
// change has an effect. redirected are the recipients that a redirect would affect.
func explainSkip(m *tables.Message, c *command.MessageChange, redirected []string) string {
	canBounce := func(r tables.Recipient) bool { return r.State == tables.Pending && !r.BouncedByOperator }
	switch {
	case !m.Active():
		return "finished at " + m.Finished.String()
	case c.Op == ops.Suspend && m.Suspension != nil:
		return "already suspended"
	case c.Op == ops.Resume && m.Suspension == nil:
		return "not suspended"
	case c.Op == ops.Retry && m.IsSuspended(tables.AsPoison):
		return "suspended as a poison message; resume it"
	case c.Op == ops.Retry && m.Suspension != nil:
		return "suspended; resume it"
	case c.Op == ops.Retry && m.WaitsForContent():
		return "no running member has its content"
	case m.Request != 0 && (c.Op == ops.Bounce || c.Op == ops.Redirect):
		return "created by a resubmit request; cancel the request, or remove the message"
	case c.Op == ops.Redirect && m.Status == tables.StatusExpanding && m.Suspension != nil:
		return "its group cannot be expanded while the message is suspended; resume or remove it"
	case c.Op == ops.Redirect && m.Status == tables.StatusExpanding:
		return "group expansion is in progress; try again"
	case c.Op == ops.Redirect && len(redirected) == 0:
		return "no pending recipient can be redirected to that address"
	case c.Op == ops.Bounce && m.Status != tables.StatusExpanding && !slices.ContainsFunc(m.Recipients, canBounce):
		return "already bounced"
	}
	return ""
}
