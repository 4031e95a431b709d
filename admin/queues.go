package admin

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file lists and controls queues. A queue is the set of pending recipients
// that share a destination, such as a mailbox database or a next hop. Queue
// statistics are recomputed from the messages on every request, which allows
// them to be filtered.

// listQueues returns the queues that contain matching mail, sorted by name.
// Suspended queues are included even if they're empty. A suspension of all
// queues or of an application gets a row of its own, and doesn't mark the other
// rows as suspended.
func listQueues(c *call) (iter.Seq[api.Queue], error) {
	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	groups, applications := groupCounts{}, groupCounts{}
	counts := map[api.Grouping]groupCounts{api.ByDestination: groups}
	if slices.ContainsFunc(c.view.Settings().Suspended, isApplication) {
		counts[api.ByApplication] = applications
	}
	if err := c.groupRecipients(selection, counts); err != nil {
		return nil, err
	}

	queues := map[string]api.Queue{}
	for name, g := range groups {
		// A database's mail waits in the queue during a switchover, so show its
		// deadline. For other queues, d is the zero value and has none. d comes
		// from a cache, and must not be modified.
		d, _ := c.view.SharedDatabase(mail.QueueKey(name).Database())
		queues[name] = api.Queue{QueueGroup: g.QueueGroup, Switchover: d.PendingSwitchover(c.now)}
	}

	for suspension := range c.view.Suspensions() {
		isSelected := len(selection.Queues) == 0 || slices.Contains(selection.Queues, suspension.Key)
		if !isSelected && suspension.Key != mail.EveryQueue {
			continue
		}
		name := cmp.Or(string(suspension.Key), api.AllQueues)
		q, ok := queues[name]
		if !ok {
			q.QueueGroup = newQueueGroup(name)
		}
		if held := applications[suspension.Key.Name()]; held != nil && isApplication(suspension.Key) {
			q.QueueGroup, q.Name = held.QueueGroup, name
		}
		q.Suspended = true
		q.SuspendedBy, q.SuspendedAt, q.Reason = suspension.By, suspension.At, suspension.Reason
		queues[name] = q
	}

	byName := func(a, b api.Queue) int { return cmp.Compare(a.Name, b.Name) }
	return slices.Values(slices.SortedFunc(maps.Values(queues), byName)), nil
}

func isApplication(k mail.QueueKey) bool { return k.Kind() == mail.QueueApplication }

// summarizeQueues breaks down the backlog by a property such as sender or
// error. The group with the most messages comes first.
func summarizeQueues(c *call) (iter.Seq[api.QueueGroup], error) {
	by := cmp.Or(api.Grouping(c.query.Get("by")), api.ByDestination)
	if !slices.Contains(api.Groupings(), by) {
		return nil, api.BadRequestf("by: %q is not one of %s", by, ops.List(api.Groupings()))
	}

	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	groups := groupCounts{}
	if err := c.groupRecipients(selection, map[api.Grouping]groupCounts{by: groups}); err != nil {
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

// groupCounts holds the totals for one grouping, by group name.
type groupCounts map[string]*groupCount

// groupRecipients adds the selected pending recipients to each grouping in counts.
func (c *call) groupRecipients(selection *view.Selection, counts map[api.Grouping]groupCounts) error {
	selection.IsBrief = true
	for m := range selection.Messages() {
		if c.ctx.Err() != nil {
			return c.ctx.Err()
		}

		for rc := range m.PendingRecipients() {
			if !selection.MatchRecipient(rc) {
				continue
			}

			for by, groups := range counts {
				name := groupName(by, m, rc, selection.Names, c.now)
				if groups[name] == nil {
					groups[name] = &groupCount{QueueGroup: newQueueGroup(name)}
				}
				groups[name].add(c.view, m, rc, c.now)
			}
		}
	}
	return nil
}

// groupName returns the group that m's recipient r falls into.
func groupName(by api.Grouping, m *tables.Message, r *tables.Recipient, memberNames view.Names, now mail.Time) string {
	switch by {
	case api.ByMember:
		return memberNames.Name(m.Primary)
	case api.ByState:
		return string(view.StateOf(m, now))
	case api.ByDestination:
		return string(r.Destination())
	case api.ByDatabase:
		return cmp.Or(r.Database, api.NoGroup)

	case api.BySender:
		return cmp.Or(m.Envelope.ReversePath, "<>")
	case api.ByUser:
		return cmp.Or(m.Trace.User, api.NoGroup)
	case api.ByApplication:
		return cmp.Or(m.Trace.Application, api.NoGroup)

	case api.ByDomain:
		if a, err := mail.ParseAddress(r.Address); err == nil {
			return directory.DomainKey(a.Domain)
		}
		return "(malformed)"
	case api.ByError:
		if r.Reply != nil {
			return view.Cause(view.Reply(r.Reply).String())
		}
	}
	return api.NoGroup
}

type groupCount struct {
	api.QueueGroup
	lastCounted mail.ID // most recently counted message
}

// add counts recipient r of m. A message's recipients must be added
// consecutively, or the message will be counted more than once.
func (g *groupCount) add(v *tables.View, m *tables.Message, r *tables.Recipient, now mail.Time) {
	if g.lastCounted != m.ID {
		g.lastCounted = m.ID
		g.Messages++
		g.Bytes += m.Content.Size
		if g.Oldest == 0 || m.Accepted < g.Oldest {
			g.Oldest = m.Accepted
		}
	}

	g.Recipients++
	bucket, _ := slices.BinarySearch(api.QueueAges, now.Sub(m.Accepted))
	g.Ages[bucket]++
	if r.Attempts > 0 {
		g.Deferred++
	}
	if next := view.NextAttempt(v, m, r); next != 0 && (g.NextAttempt == 0 || next < g.NextAttempt) {
		g.NextAttempt = next
	}
	if r.Reply != nil {
		// Any recipient's reply will do. It needn't be the most recent one.
		g.LastError = view.Reply(r.Reply).String()
	}
}

func newQueueGroup(name string) api.QueueGroup {
	return api.QueueGroup{Name: name, Ages: make([]int, len(api.QueueAges)+1)}
}

// planQueues plans suspending, resuming or retrying entire queues, according to
// p.op. The request must either name the queues or set All, but not both.
func planQueues(p *plan, req api.QueueRequest) (err error) {
	op := p.op
	if err := checkSelection(len(req.Keys) > 0, req.All); err != nil {
		return err
	}
	if slices.Contains(req.Keys, "") {
		return api.BadRequestf("queue name is empty; to change all queues, use --all")
	}
	if op == ops.Retry {
		return planQueueRetry(p, req)
	}

	suspended := map[mail.QueueKey]bool{}
	for suspension := range p.view.Suspensions() {
		suspended[suspension.Key] = true
	}
	keys := req.Keys
	if req.All { // a suspension of its own, which also covers future queues
		keys = []mail.QueueKey{mail.EveryQueue}
	}

	for _, k := range keys {
		// QueueName expands shorthand such as a database name, and leaves
		// EveryQueue as it is. It fails for an unknown database, so skip it if
		// k is already the key of a suspension, which must be possible to lift
		// after the database is removed.
		if !suspended[k] {
			if k, err = view.QueueName(p.view, string(k)); err != nil {
				return err
			}
		}
		if k == mail.FailQueue || k == mail.UnroutedQueue {
			return api.BadRequestf("queue %s cannot be suspended", k)
		}

		if op == ops.Suspend && isApplication(k) {
			if err := p.checkApplication(k.Name()); err != nil {
				return err
			}
		}

		item := newItem(ops.Queue, cmp.Or(string(k), api.AllQueues), op)
		if op == ops.Resume && !suspended[k] {
			item = skipItem(item, "not suspended")
		}
		if op == ops.Suspend && k.Kind() == mail.QueueRelay && !isRelayInUse(p.view, k) {
			p.Warnf("no route or queued mail uses %s, so this holds no mail; check the name with: mailraft queue list", k)
		}
		p.AddItemAndStep(item, command.KindQueue, command.QueueChange{
			Key:     k,
			Suspend: op == ops.Suspend,
			Reason:  tables.Sanitize(req.Reason),
			By:      req.By,
		})
	}

	if op == ops.Resume {
		p.warnStillSuspended(req.All)
	}
	return nil
}

// checkApplication checks that suspending the named application is possible, and
// warns if it may have no effect.
func (p *plan) checkApplication(name string) error {
	if problem := planning.RequireFormat2(p.view, "applications"); problem != nil {
		return problem
	}

	_, isKnown := p.view.Application(name)
	for m := range p.view.Members() {
		isKnown = isKnown || slices.ContainsFunc(p.view.QueuedLanes(m.ID), func(l tables.Lane) bool { return l.Application == name })
	}
	if !isKnown {
		p.Warnf("%s is not declared and has no queued mail; check the name with: mailraft queue list --by application", name)
	}
	return nil
}

// warnStillSuspended warns about the suspensions that will continue to hold mail
// after resuming either all queues or named ones, since neither undoes the other.
func (p *plan) warnStillSuspended(resumesAll bool) {
	for s := range p.view.Suspensions() {
		cause := phrase.Prefix(" by ", s.By) + phrase.Prefix(": ", s.Reason)
		switch isGlobal := s.Key == mail.EveryQueue; {
		case isGlobal && !resumesAll:
			p.Warnf("all queues remain suspended%s; to resume them: mailraft queue resume --all", cause)
		case !isGlobal && resumesAll:
			p.Warnf("queue %s remains suspended%s; to resume it: %s",
				s.Key, cause, phrase.ShellCommand("mailraft queue resume", string(s.Key)))
		}
	}
}

// isRelayInUse reports whether a relay queue has mail or a route that leads to it.
func isRelayInUse(v *tables.View, queue mail.QueueKey) bool {
	for m := range v.Members() {
		if slices.Contains(v.QueuedDestinations(m.ID), queue) {
			return true
		}
	}
	// The route "mx:" has a queue for each domain, but none of its own.
	route, _ := view.FlowQueue(queue)
	hop := directory.HopOf(queue)
	for d := range v.Domains() {
		if hops := d.NextHops(); slices.Contains(hops, hop) || slices.Contains(hops, directory.HopOf(route)) {
			return hop != directory.AnyMX
		}
	}
	isUsedBy := func(a api.Application) bool { return hop == directory.WebhookNamed(a.Webhook) }
	return slices.ContainsFunc(v.Applications(), isUsedBy) || v.HasParked(queue) || hop == v.Params().NotificationNextHop
}

// retriedMail is the mail that a retry of one queue affects.
type retriedMail struct {
	messages int
	ids      []mail.ID // those that need a change in the state
}

// findRetriedMail returns the mail that's waiting for a delivery, by queue.
//
// Mail that's already due may be waiting for a circuit breaker. Retrying any
// message makes the members probe its destination, so we only include one of
// them: the last, since a retry moves it to the end of the line.
func findRetriedMail(v *tables.View, now mail.Time) map[mail.QueueKey]retriedMail {
	found := map[mail.QueueKey]retriedMail{}
	for member := range v.Members() { // each member has separate queues for the messages it delivers
		for _, key := range v.QueuedDestinations(member.ID) {
			if key == mail.DSNQueue || key == mail.FailQueue { // these never wait
				continue
			}

			r, lastDue := found[key], mail.ID{}
			for entry := range v.QueueEntries(member.ID, key) {
				r.messages++
				if entry.Next > now {
					r.ids = append(r.ids, entry.ID)
				} else {
					lastDue = entry.ID
				}
			}
			if len(r.ids) == 0 && !lastDue.IsZero() {
				r.ids = append(r.ids, lastDue)
			}
			found[key] = r
		}
	}
	return found
}

// planQueueRetry plans an immediate retry of the messages in the selected queues.
func planQueueRetry(p *plan, req api.QueueRequest) (err error) {
	if slices.ContainsFunc(req.Keys, isApplication) {
		return api.BadRequestf("to retry an application's mail, use: mailraft message retry --application NAME")
	}

	retried := findRetriedMail(p.view, p.now)
	keys := req.Keys
	if req.All {
		keys = slices.Sorted(maps.Keys(retried))
	}

	for _, k := range keys {
		if retried[k].messages == 0 { // k may be shorthand, such as a database name
			if k, err = view.QueueName(p.view, string(k)); err != nil {
				return err
			}
		}

		item := api.ChangeItem{
			Kind:   ops.Queue,
			Name:   string(k),
			Action: ops.Retry,
			To:     english.Plural(retried[k].messages, "message", ""),
		}
		if retried[k].messages == 0 {
			item = skipItem(item, "no queued messages")
		} else {
			p.warnSuspended(k)
		}
		p.AddItems(item)

		// A queue is shown as one item, but a log entry can only cover so many
		// messages and recipients, so add a command for each batch.
		for _, batch := range p.view.Batches(retried[k].ids, idsPerEntry) {
			p.AddStep(command.KindMessage, command.MessageChange{
				Op:     ops.Retry,
				IDs:    batch,
				Queue:  k,
				Reason: tables.Sanitize(req.Reason),
				By:     req.By,
			})
		}
		delete(retried, k) // avoid duplicate log entries if the request repeats a name
	}
	return nil
}

// warnSuspended adds a warning for each of queues that is suspended. Retrying
// or resuming mail in such a queue won't get it delivered.
func (p *plan) warnSuspended(queues ...mail.QueueKey) {
	for _, k := range queues {
		if p.view.Settings().IsSuspended(k) {
			p.Warnf("queue %s is suspended, so its mail will remain queued; see: mailraft queue list", k)
		}
	}
}
