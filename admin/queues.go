package admin

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// This file shows and controls queues. A queue consists of the pending recipients that have the same
// destination, such as a mailbox database or a next hop. Its numbers are counted from the messages for each
// request, so that a filter can narrow them down.
//
// Three queues lead to no server. FailQueue has mail that is being returned to its sender, UnroutedQueue has mail
// for which the directory has no destination, and NoticeQueue has messages whose sender is due a notice.

// listQueues returns the queues that have selected mail, and those that are suspended even if they are empty.
func listQueues(c *call) (iter.Seq[api.Queue], error) {
	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	groups, err := c.groupRecipients(selection, api.ByDestination)
	if err != nil {
		return nil, err
	}

	queues := map[string]api.Queue{}
	for name, g := range groups {
		d, _ := c.v.SharedDatabase(mail.QueueKey(name).Database())
		queues[name] = api.Queue{QueueGroup: g.QueueGroup, Switchover: d.PendingSwitchover(c.now)}
	}

	for suspension := range c.v.Suspensions() {
		isSelected := len(selection.Queues) == 0 || slices.Contains(selection.Queues, suspension.Key)
		if !isSelected && suspension.Key != mail.EveryQueue {
			continue
		}
		name := cmp.Or(string(suspension.Key), api.AllQueues)
		q, ok := queues[name]
		if !ok {
			q.QueueGroup = newQueueGroup(name)
		}
		q.Suspended = true
		q.SuspendedBy, q.SuspendedAt, q.Reason = suspension.By, suspension.At, suspension.Reason
		queues[name] = q
	}

	byName := func(a, b api.Queue) int { return cmp.Compare(a.Name, b.Name) }
	return slices.Values(slices.SortedFunc(maps.Values(queues), byName)), nil
}

// summarizeQueues shows what a backlog consists of. It groups pending mail by a property, such as the sender or
// the error, and returns the largest group first.
func summarizeQueues(c *call) (iter.Seq[api.QueueGroup], error) {
	by := cmp.Or(api.Grouping(c.query.Get("by")), api.ByDestination)
	if !slices.Contains(api.Groupings(), by) {
		return nil, api.BadRequestf("by: %q is not one of %s", by, ops.List(api.Groupings()))
	}

	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	groups, err := c.groupRecipients(selection, by)
	if err != nil {
		return nil, err
	}

	var list []api.QueueGroup
	for _, g := range groups {
		list = append(list, g.QueueGroup)
	}
	slices.SortFunc(list, func(a, b api.QueueGroup) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Name, b.Name))
	})
	return slices.Values(list), nil
}

// groupRecipients groups the selected pending recipients by a property, one of api.Groupings.
func (c *call) groupRecipients(selection *view.Selection, by api.Grouping) (map[string]*groupCount, error) {
	groups := map[string]*groupCount{}
	for m := range selection.Messages() {
		if c.ctx.Err() != nil {
			return nil, c.ctx.Err()
		}

		for i := range m.Recipients {
			rc := &m.Recipients[i]
			if rc.State != tables.Pending || !selection.MatchRecipient(rc) {
				continue
			}

			name := groupName(by, m, rc, selection.Names, c.now)
			if groups[name] == nil {
				groups[name] = &groupCount{QueueGroup: newQueueGroup(name)}
			}
			groups[name].add(m, rc, c.now)
		}
	}

	return groups, nil
}

// groupName returns the name of the group that a recipient of a message belongs to.
func groupName(by api.Grouping, m *tables.Message, r *tables.Recipient, n view.Names, now mail.Time) string {
	switch by {
	case api.ByMember:
		return n.Name(m.Primary)
	case api.ByState:
		return string(view.StateOf(m, now))
	case api.ByDestination:
		return string(r.Destination())
	case api.ByDatabase:
		return cmp.Or(r.Database, "(none)")
	case api.BySender:
		return cmp.Or(m.Envelope.ReversePath, "<>")
	case api.ByUser:
		return cmp.Or(m.Trace.User, "(none)")
	case api.ByDomain:
		if a, err := mail.ParseAddress(r.Address); err == nil {
			return directory.DomainKey(a.Domain)
		}
		return "(malformed)"
	case api.ByError:
		if r.Reply != nil {
			return view.Cause(r.Reply.String())
		}
	}
	return "(none)"
}

// groupCount counts the messages and recipients of a group.
type groupCount struct {
	api.QueueGroup
	last mail.ID // the message that was counted last
}

// add counts a recipient. The recipients of one message must be added in a row, so that the message counts once.
func (g *groupCount) add(m *tables.Message, r *tables.Recipient, now mail.Time) {
	if g.last != m.ID {
		g.last = m.ID
		g.Messages++
		g.Bytes += m.Content.Size
		if g.Oldest == 0 || m.Accepted < g.Oldest {
			g.Oldest = m.Accepted
		}
	}

	g.Recipients++
	class, _ := slices.BinarySearch(api.QueueAges, now.Sub(m.Accepted))
	g.Ages[class]++
	if r.Attempts > 0 {
		g.Deferred++
	}
	if g.NextAttempt == 0 || r.Next < g.NextAttempt {
		g.NextAttempt = r.Next
	}
	if r.Reply != nil {
		g.LastError = r.Reply.String()
	}
}

func newQueueGroup(name string) api.QueueGroup {
	return api.QueueGroup{Name: name, Ages: make([]int, len(api.QueueAges)+1)}
}

// planQueues plans to suspend, resume or retry the deliveries of whole queues.
func planQueues(p *plan, order api.QueueOrder) (err error) {
	op := p.op
	if err := checkSelection(len(order.Keys) > 0, order.All); err != nil {
		return err
	}
	if slices.Contains(order.Keys, "") {
		return api.BadRequestf("queue name is empty; to change all queues, use --all")
	}
	if op == ops.Retry {
		return planQueueRetry(p, order)
	}

	suspended := map[mail.QueueKey]bool{}
	for sp := range p.v.Suspensions() {
		suspended[sp.Key] = true
	}
	keys := order.Keys
	switch {
	case order.All && op == ops.Suspend: // one suspension for all queues, including those that do not exist yet
		keys = []mail.QueueKey{mail.EveryQueue}
	case order.All: // to resume all means to end each suspension
		keys = slices.Sorted(maps.Keys(suspended))
	}

	for _, k := range keys {
		if !suspended[k] { // the queue of a removed database can still be resumed
			if k, err = view.QueueName(p.v, string(k)); err != nil {
				return err
			}
		}
		if k == mail.FailQueue || k == mail.UnroutedQueue {
			return api.BadRequestf("queue %s cannot be suspended", k)
		}

		item := newItem(ops.Queue, cmp.Or(string(k), api.AllQueues), op)
		if op == ops.Resume && !suspended[k] {
			item = skipItem(item, "not suspended")
		}
		p.addChange(item, command.KindQueue, command.QueueChange{
			Key:     k,
			Suspend: op == ops.Suspend,
			Reason:  order.Reason,
			By:      order.By,
		})
	}
	return nil
}

// planQueueRetry plans an immediate attempt for the messages of queues that wait for a later attempt.
// An unreachable destination is still tried at most once a minute.
func planQueueRetry(p *plan, order api.QueueOrder) (err error) {
	waiting := map[mail.QueueKey][]mail.ID{}
	for m := range p.v.Members() { // each member has its own queues, for the messages that it delivers
		for _, key := range p.v.Destinations(m.ID) {
			for w := range p.v.Due(m.ID, key) {
				if key != mail.NoticeQueue && w.Next > p.now {
					waiting[key] = append(waiting[key], w.ID)
				}
			}
		}
	}

	keys := order.Keys
	if order.All {
		keys = slices.Sorted(maps.Keys(waiting))
	}

	for _, k := range keys {
		if waiting[k] == nil { // k may be a short name, such as that of a database
			if k, err = view.QueueName(p.v, string(k)); err != nil {
				return err
			}
		}

		item := api.ChangeItem{
			Kind:   ops.Queue,
			Name:   string(k),
			Action: ops.Retry,
			To:     english.Plural(len(waiting[k]), "message", ""),
		}
		if len(waiting[k]) == 0 {
			item = skipItem(item, "no deferred messages")
		} else {
			p.warnSuspended(k)
		}
		p.add(item)

		for _, batch := range p.v.Batches(waiting[k], idsPerEntry) {
			p.addStep(command.KindMessage, command.MessageChange{
				Op:     ops.Retry,
				IDs:    batch,
				Queue:  k,
				Reason: tables.Short(order.Reason),
				By:     order.By,
			})
		}
		delete(waiting, k) // an order that repeats a name must not multiply the log entries
	}
	return nil
}

// warnSuspended adds a warning for each of the queues that is suspended, because its mail is not
// delivered although an administrator has asked for it.
func (p *plan) warnSuspended(queues ...mail.QueueKey) {
	for _, k := range queues {
		if p.v.Settings().IsSuspended(k) {
			p.warnf("queue %s is suspended, so its mail will remain queued; see: mailraft queue list", k)
		}
	}
}
