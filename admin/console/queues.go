package console

import (
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file implements the Queues page, which shows what mail is queued and
// why. By default it lists one queue per destination, with buttons to retry or
// suspend delivery. It can also group messages in other ways, for example by
// sender to find the source of a flood.

// grouping is one of the ways to group queued messages.
type grouping struct {
	By   api.Grouping
	Name string
}

var groupings = []grouping{
	{By: api.ByDestination, Name: "Destination"},
	{By: api.ByApplication, Name: "Application"},
	{By: api.ByError, Name: "Reply"},
	{By: api.ByDomain, Name: "Domain"},
	{By: api.BySender, Name: "Sender"},
	{By: api.ByMember, Name: "Member"},
}

// groupLink returns the URL that lists the messages counted in a group.
func groupLink(by api.Grouping, name string) string {
	return "/messages?" + url.Values{"by": {string(by)}, "group": {name}}.Encode()
}

type queuesPage struct {
	snapshot
	Total     api.QueueTotals
	Groupings []grouping
	Grouping  grouping    // currently selected
	Queues    []queueLine // set when grouping by destination
	Groups    []groupLine // set for all other groupings
}

// queueLine is the table row for one destination's queue.
type queueLine struct {
	api.Queue
	// Mark selects the status icon. Title and Kind describe the destination,
	// such as "DB1" and "mailbox database".
	Mark, Title, Kind      string
	Since                  *timeText // how long the responding member has been unable to deliver; nil if it can
	OldestAge              *timeText
	Next                   string  // when the next attempt is due
	Share                  float64 // length as a fraction of the longest queue's
	Link                   string  // URL of the queue's message list
	Retry, Suspend, Resume string  // action URLs
	// Held is set if delivery is suspended, whether for this queue itself or by
	// a wider suspension.
	Held bool
	// flow is the destination's state according to all members. It's empty for
	// a domain routed by MX lookup, since the status combines those.
	flow api.FlowState
}

// isDown reports whether the destination is known to be unavailable.
func (l *queueLine) isDown() bool { return l.Since != nil || l.flow == api.FlowDown }

// maxHealthyAge is how long a message can wait before its queue gets a warning
// icon. It catches mail that is stuck without being deferred, for example
// behind another member's circuit breaker.
const maxHealthyAge = 5 * time.Minute

// groupLine is the table row for one group of queued messages.
type groupLine struct {
	api.QueueGroup
	OldestAge *timeText
	Share     float64 // size as a fraction of the largest group's
	Link      string  // URL of the group's message list
	Suspend   string  // for an application, the action's URL
}

// queuesInterval is the time between updates of the Queues page.
const queuesInterval = 5 * time.Second

// queueCounts holds the list that an open Queues page is showing. A member has to
// read every queued message to build it, so updates reuse it for a while. Loading
// the page always gets a new one.
type queueCounts struct {
	totals     cache[api.Status]
	queues     cache[api.List[api.Queue]]
	groups     cache[api.List[api.QueueGroup]]
	seenEvents []api.BoundaryEvent // the cluster's latest events at the previous update
}

// Reusing the list for this long keeps an open page's cost near 0.5% of a core.
const (
	queueTTLPerMessage = 2 * time.Millisecond
	maxQueueTTL        = time.Minute
)

// queueTTL returns how long r may reuse its list. That's zero after a cluster event,
// such as an administrator's change.
func (r *pageRequest) queueTTL() time.Duration {
	events, err := r.recentEvents()
	if err != nil || !slices.Equal(events.Items, r.seenEvents) {
		r.seenEvents = events.Items
		return 0
	}
	return min(time.Duration(r.Status.Queue.Messages)*queueTTLPerMessage, maxQueueTTL)
}

func (r *pageRequest) loadQueues() (view, error) {
	p := queuesPage{snapshot: r.snapshot, Groupings: groupings, Grouping: groupings[0]}
	v := view{
		Page:     "queues",
		Title:    "Queues",
		Template: "queues",
		Regions:  []string{"queues-total", "queues-list"},
		Interval: queuesInterval,
		Data:     &p,
	}

	ttl := r.queueTTL()
	st, err := r.totals.read(r, ttl, "/v1/status", nil) // r.Status has older totals
	if p.Total = st.Queue; err != nil {
		return v, err
	}

	by := r.URL.Query().Get("by")
	// The default grouping, at index 0, uses a different endpoint and is handled below.
	if i := slices.IndexFunc(groupings, func(g grouping) bool { return g.By == api.Grouping(by) }); i > 0 {
		p.Grouping = groupings[i]
		list, err := r.groups.get(ttl, func() (api.List[api.QueueGroup], error) {
			return read[api.List[api.QueueGroup]](r, searchTimeout, "/v1/queues/summary", url.Values{"by": {by}})
		})
		p.Groups = describeGroups(r.snapshot, p.Grouping, list.Items)
		return v, err
	}

	list, err := r.queues.get(ttl, func() (api.List[api.Queue], error) {
		return read[api.List[api.Queue]](r, searchTimeout, "/v1/queues", nil)
	})
	p.Queues = describeQueues(r.snapshot, list.Items)
	return v, err
}

// describeQueues builds the table rows for the default view, by destination.
func describeQueues(snap snapshot, queues []api.Queue) (list []queueLine) {
	most := 1
	var suspended []mail.QueueKey
	for _, q := range queues {
		most = max(most, q.Messages)
		switch {
		case q.Suspended && q.Name == api.AllQueues:
			suspended = append(suspended, mail.EveryQueue)
		case q.Suspended:
			suspended = append(suspended, mail.QueueKey(q.Name))
		}
	}

	for _, q := range queues {
		l := queueLine{Queue: q, OldestAge: snap.Age(q.Oldest), Share: float64(q.Messages) / float64(most), Mark: markOK}
		queue := mail.QueueKey(q.Name)
		l.Title, l.Kind = describeDestination(queue)
		name := url.QueryEscape(q.Name)
		l.Link = groupLink(api.ByDestination, q.Name)
		l.Retry = "/queues/retry?key=" + name
		l.Suspend = "/queues/suspend?key=" + name
		l.Resume = "/queues/resume?key=" + name
		// The API lists these pseudo-queues while they're suspended.
		switch {
		case q.Name == api.AllQueues:
			l.Title, l.Kind, l.Link = "All queues", "", "/messages?state=pending"
		case queue.Kind() == mail.QueueApplication:
			l.Title, l.Link = "Application "+l.Title, groupLink(api.ByApplication, queue.Name())
		}

		// Check whether the responding member is unable to deliver to this
		// destination. An entry without a Queue stands for the domains whose MX
		// lookup failed.
		for _, u := range snap.Status.Member.Unusable {
			if u.Queue == queue && u.Queue != "" {
				l.Since = snap.Age(u.Since)
			}
		}
		for _, out := range snap.Status.Flow.Out {
			if out.Queue == queue {
				l.flow = out.State
			}
		}
		l.Held = slices.ContainsFunc(suspended, func(k mail.QueueKey) bool { return k.Covers(queue) })
		l.Next = describeNextAttempt(snap, &l)

		allDeferred := q.Deferred > 0 && q.Deferred >= q.Recipients
		switch {
		case snap.Stopped: // there's no leader, so nothing is delivered
			l.Mark = markNone
		case l.isDown():
			l.Mark = markNo
		case l.Held, allDeferred, l.flow == api.FlowSlow:
			l.Mark = markWarn
		case queue.Kind() == mail.QueueResubmit:
			l.Mark = markAgain
		case q.Oldest != 0 && q.Oldest < snap.Now.Add(-maxHealthyAge):
			l.Mark = markWarn
		}

		list = append(list, l)
	}
	return list
}

func describeNextAttempt(snap snapshot, l *queueLine) string {
	switch {
	case snap.Stopped || l.Messages == 0:
		return "–"
	case l.Held:
		return "when resumed"
	case l.Switchover != 0:
		return "after the switchover"
	case l.NextAttempt == 0: // all its messages, or their applications, are suspended
		return "when resumed"
	case l.isDown():
		return "as soon as it responds"
	case l.NextAttempt > snap.Now:
		return "in " + formatSpan(l.NextAttempt.Sub(snap.Now))
	}
	return "now"
}

// describeGroups builds the table rows for any grouping other than by
// destination. Each row links to the Messages page, filtered to that group.
func describeGroups(snap snapshot, g grouping, groups []api.QueueGroup) (list []groupLine) {
	most := 1
	for _, group := range groups {
		most = max(most, group.Messages)
	}

	for _, group := range groups {
		line := groupLine{
			QueueGroup: group,
			OldestAge:  snap.Age(group.Oldest),
			Share:      float64(group.Messages) / float64(most),
			Link:       groupLink(g.By, group.Name),
		}
		if g.By == api.ByApplication && group.Name != api.NoGroup {
			line.Suspend = "/queues/suspend?key=" + url.QueryEscape(string(mail.QueueApplication.Key(group.Name)))
		}
		list = append(list, line)
	}
	return list
}
