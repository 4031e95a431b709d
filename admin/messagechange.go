package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file plans changes to queued messages: retry, suspend, resume, bounce,
// redirect and remove. Some of these are irreversible, so a plan must never
// touch mail that the administrator didn't select.
//
// A selected message is skipped in two cases:
//   - The operation would have no effect or isn't possible in the message's
//     current state (explainNoEffect). We report this only if the message was
//     selected by ID.
//   - The operation would affect more recipients than the administrator
//     intended (explainTooBroad). We always report this.

// wholeMessageOps are the operations that apply to all of a message's pending
// recipients, even those that don't match the filter. Redirect, by contrast,
// only applies to matching recipients.
var wholeMessageOps = []ops.Op{ops.Delete, ops.Bounce}

// irreversibleOps require confirmation, unless the messages are listed by ID.
var irreversibleOps = []ops.Op{ops.Remove, ops.Delete, ops.Bounce, ops.Redirect}

// idsPerEntry is the maximum number of messages changed by one log entry.
const idsPerEntry = 500

// planMessages plans the operation in the request path (p.op) for the selected
// messages. Each message gets an item in the plan, which is what the
// administrator sees. The commands that make the changes are batched, with as
// many messages in each as a log entry allows.
func planMessages(p *plan, req api.MessageRequest) error {
	op := p.op
	selection, err := p.selectForChange(req)
	if err != nil {
		return err
	}
	// Only a retry is harmless enough to let a filter for anna@ match anna+shop@ too.
	selection.Subaddresses = op == ops.Retry
	// explainTooBroad only sees one piece at a time, so it couldn't stop one
	// address from getting the mail of a different person in each.
	if req.To == "" || selection.Recipient != "" || req.All {
		selection.AddPieces()
	}
	if req.Text != "" && op != ops.Bounce {
		return api.BadRequestf("only bounce accepts an explanation for the sender")
	}

	change := command.MessageChange{
		Op:       op,
		Reason:   tables.Sanitize(req.Reason),
		By:       req.By,
		Database: req.Database,
		To:       req.To,
		Text:     req.Text,
	}
	if op == ops.Remove {
		change.Op = ops.Delete // log entries call this operation Delete
	}
	to, err := resolveRedirect(p.view, &change)
	if err != nil {
		return err
	}

	limit, _ := api.ParseLimit(p.query) // validated by selectForChange; api.NoLimit if absent
	p.skipUnselected(selection)

	queues := map[mail.QueueKey]bool{} // queues that hold retried or resumed messages
	changed, recipients := 0, 0
	// batchRecipients is the total for the messages in change.IDs. It's limited
	// because changing a message rewrites its whole recipient list.
	batchRecipients := 0
	for m := range selection.Messages() {
		if changed == limit {
			break
		}

		item := api.ChangeItem{Kind: ops.Message, Name: m.ID.String(), Action: op, To: formatRedirect(to)}
		var redirected []string
		isPartial := false // set if a redirect covers only some of the recipients
		if change.Op == ops.Redirect {
			redirected, isPartial = redirectableRecipients(selection.ForRecipientsOf(m), m, to)
		}

		if reason := explainNoEffect(m, &change, redirected); reason != "" {
			if len(selection.IDs) > 0 { // don't list every no-op that a filter matches
				p.AddItems(skipItem(item, reason))
			}
			continue
		}
		if reason := explainTooBroad(selection, m, &change, redirected, req.All); reason != "" {
			p.AddItems(skipItem(item, reason))
			continue
		}

		// A command's recipient list applies to all of its messages, so a
		// partial redirect needs a command of its own. Flush the earlier
		// messages first.
		if isPartial {
			p.flushBatch(&change, nil)
		}

		changed++
		recipients += countAffected(m, redirected)
		p.AddItems(item)

		if len(change.IDs) == 0 {
			batchRecipients = 0
		}
		batchRecipients += len(m.Recipients)
		change.IDs = append(change.IDs, m.ID)
		switch {
		case isPartial:
			p.flushBatch(&change, redirected)
		case len(change.IDs) == idsPerEntry || batchRecipients >= mail.RecipientsPerEntry:
			p.flushBatch(&change, nil)
		}

		if op == ops.Retry || op == ops.Resume {
			addPendingQueues(queues, m)
		}
	}
	p.flushBatch(&change, nil)

	p.warnSuspended(slices.Sorted(maps.Keys(queues))...)
	if changed == 0 || len(selection.IDs) > 0 || !slices.Contains(irreversibleOps, op) {
		return nil
	}
	return p.RequireConfirmation(p.view, p.confirmation(req.Confirm), fmt.Sprintf("this will %s %s for %s",
		op, english.Plural(changed, "message", ""), english.Plural(recipients, "recipient", "")))
}

// countAffected returns the number of m's recipients that a change applies to.
// It doesn't include the members of a group that's still being expanded.
func countAffected(m *tables.Message, redirected []string) int {
	if redirected != nil {
		return len(redirected)
	}
	return len(slices.Collect(m.PendingRecipients()))
}

// flushBatch adds one command to the plan for the messages in c.IDs, if any,
// and resets c.IDs. If recipients is non-empty, the command applies only to
// those recipients.
func (p *plan) flushBatch(c *command.MessageChange, recipients []string) {
	if len(c.IDs) == 0 {
		return
	}
	next := *c
	next.Recipients = recipients
	p.AddStep(command.KindMessage, next)
	c.IDs = nil
}

// selectForChange returns the messages selected by req.IDs, the query's filter,
// or req.All. An unknown ID is an error. When redirecting to an address
// (req.To), All instead means all recipients of the selected messages, so IDs
// or a filter are still required.
func (c *call) selectForChange(req api.MessageRequest) (*view.Selection, error) {
	filter, err := api.ParseFilter(c.query)
	if err != nil {
		return nil, err
	}
	if filter.Address != "" || filter.Search != "" { // these match senders as well as recipients
		return nil, api.BadRequestf("this filter is ambiguous when changing messages; use --sender, --recipient or --subject")
	}

	filter.IDs = append(filter.IDs, req.IDs...)
	selected := filter.Given || len(filter.IDs) > 0
	if req.To != "" && !selected {
		return nil, api.BadRequestf(
			"nothing selected; specify IDs or a filter (with --to, --all only means all recipients of the selected messages)")
	}
	if err := checkSelection(selected, req.All && req.To == ""); err != nil {
		return nil, err
	}

	return c.newChangeSelection(filter)
}

// newChangeSelection is like view.NewSelection, but rejects a cutoff in the
// future. "--older-than 23:00" typed after midnight would select everything.
func (c *call) newChangeSelection(filter api.Filter) (*view.Selection, error) {
	const slack = 10 * time.Minute // c.now is only as recent as the last log entry
	if cutoff := filter.OlderThan.Resolve(c.now); cutoff > c.now.Add(slack) {
		return nil, api.BadRequestf("--older-than %s is in the future; specify an earlier date, or an age such as 2h", cutoff)
	}
	return view.NewSelection(c.view, filter)
}

// skipUnselected reports each message that was listed by ID but fails another
// of the selection's conditions, such as its recipient filter.
func (p *plan) skipUnselected(s *view.Selection) {
	for _, id := range s.IDs {
		if m, ok := p.view.Message(id); ok && !s.Match(m) {
			item := newItem(ops.Message, id.String(), p.op)
			p.AddItems(skipItem(item, "does not match the other filters"))
		}
	}
}

func addPendingQueues(queues map[mail.QueueKey]bool, m *tables.Message) {
	for i := range m.Recipients {
		if r := &m.Recipients[i]; r.State == tables.Pending {
			queues[r.Destination()] = true
		}
	}
}

// resolveRedirect validates a redirect and returns its destination: either an
// address, or a database with an empty Address. It normalizes the case of
// c.Database. For other operations, it returns the zero value, or an error if c
// specifies a destination.
func resolveRedirect(v *tables.View, c *command.MessageChange) (to directory.Resolved, err error) {
	switch {
	case c.Op != ops.Redirect && c.Database+c.To != "":
		return to, api.BadRequestf("only redirect takes a database or an address")
	case c.Op != ops.Redirect:
		return to, nil
	case (c.Database == "") == (c.To == ""):
		return to, api.BadRequestf("redirect requires either a database or an address")
	}
	to, rejection := queue.RedirectTarget(v.Tables, *c)
	if rejection != nil {
		return to, problemFromReply(rejection)
	}
	if c.Database != "" {
		c.Database = to.Database
	}
	return to, nil
}

// redirectableRecipients returns the addresses of m's selected recipients that
// can be redirected. hasOthers reports whether m also has redirectable
// recipients that weren't selected.
func redirectableRecipients(s *view.Selection, m *tables.Message, to directory.Resolved) (selected []string, hasOthers bool) {
	others := map[string]bool{}
	for i := range m.Recipients {
		switch r := &m.Recipients[i]; {
		case !queue.Redirectable(r, to):
		case s.MatchRecipient(r):
			selected = append(selected, r.Address)
		default:
			others[r.Address] = true
		}
	}
	// The command identifies recipients by address, and earlier redirects can
	// leave an address pending in two queues. Skip it unless both are selected.
	return slices.DeleteFunc(selected, func(address string) bool { return others[address] }), len(others) > 0
}

// explainTooBroad returns a reason to skip m if the change would affect more
// recipients than the administrator intended, or "" if it's safe. For example,
// removing the mail for anna@ shouldn't also remove it for bob@ just because
// one message is addressed to both.
//
// redirected lists the recipients that a redirect would affect. all is the
// --all flag, and s.Recipient is the --recipient filter.
func explainTooBroad(s *view.Selection, m *tables.Message, c *command.MessageChange, redirected []string, all bool) string {
	mergesRecipients := c.To != "" && len(redirected) > 1 // one address would receive several people's mail
	switch {
	case slices.Contains(wholeMessageOps, c.Op) && s.HasOtherRecipients(m):
		return "the filter does not match all pending recipients; to change them all, specify only the queue ID"
	case mergesRecipients && s.Recipient == "" && !all:
		return fmt.Sprintf(
			"%d recipients are pending; add --recipient ADDRESS for one of them, or --all: %s",
			len(redirected), joinTruncated(redirected))
	}
	return ""
}

// joinTruncated joins addresses with commas, abbreviating a long list.
func joinTruncated(addresses []string) string {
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

// checkSelection requires either a selection or an explicit --all, but not
// both. Otherwise an unset variable in a script could select everything.
func checkSelection(given, all bool) error {
	switch {
	case !given && !all:
		return api.BadRequestf("nothing selected; specify IDs, a filter or --all")
	case given && all:
		return api.BadRequestf("--all cannot be combined with IDs or a filter")
	}
	return nil
}

// explainNoEffect returns the reason why the change would have no effect on m
// or can't be applied to it, or "" if it can go ahead. For a redirect,
// redirected lists the affected recipients.
//
// A message in StatusExpanding is addressed to a large group that's still being
// expanded into its members. It can't be redirected until that finishes, but it
// can be bounced, which stops the expansion.
func explainNoEffect(m *tables.Message, c *command.MessageChange, redirected []string) string {
	// A recipient that an administrator has bounced stays pending until the
	// bounce is sent.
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
