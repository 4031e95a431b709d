package console

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file has the page that shows an administrator which mail waits, and why. By default it lists the queue of
// each destination, with buttons to retry or suspend it. It can also group the messages by other properties, for
// example to find the sender of a flood.

// grouping is a property by which the page groups the waiting messages.
type grouping struct {
	By     api.Grouping
	Name   string
	filter string // parameter of the messages page that selects a group
}

var groupings = []grouping{
	{By: api.ByDestination, Name: "Destination", filter: "queue"},
	{By: api.ByError, Name: "Reply", filter: "reason"},
	{By: api.ByDomain, Name: "Domain", filter: "recipient"},
	{By: api.BySender, Name: "Sender", filter: "sender"},
	{By: api.ByMember, Name: "Member", filter: "member"},
}

type queuesPage struct {
	moment
	Groupings []grouping
	Grouping  grouping    // the chosen grouping
	Queues    []queueLine // if the messages are grouped by destination
	Groups    []groupLine // they are shown for all other groupings
}

// queueLine is the queue of one destination.
type queueLine struct {
	api.Queue
	Mark, Title, Kind      string
	Since                  *timeText // since when the destination accepts no mail
	OldestAge              *timeText
	Next                   string  // when the next attempt is
	Share                  float64 // its length, relative to the longest queue
	Link                   string  // it leads to the messages of the queue
	Retry, Suspend, Resume string  // paths of these changes
}

// groupLine is a group of waiting messages.
type groupLine struct {
	api.QueueGroup
	OldestAge *timeText
	Share     float64 // its size, relative to the largest group
	Link      string  // it leads to the messages of the group
}

// queuesEvery is how often the page is updated. A member counts all waiting messages for it.
const queuesEvery = 5 * time.Second

func (r *pageRequest) loadQueues() (view, error) {
	p := queuesPage{moment: r.moment, Groupings: groupings, Grouping: groupings[0]}
	v := view{
		Page:     "queues",
		Title:    "Queues",
		Template: "queues",
		Regions:  []string{"queues-total", "queues-list"},
		Every:    queuesEvery,
		Data:     &p,
	}

	by := r.URL.Query().Get("by")
	if i := slices.IndexFunc(groupings, func(g grouping) bool { return g.By == api.Grouping(by) }); i > 0 {
		p.Grouping = groupings[i]
		list, err := read[api.List[api.QueueGroup]](r, searchTime, "/v1/queues/summary", url.Values{"by": {by}})
		p.Groups = describeGroups(r.moment, p.Grouping, list.Items)
		return v, err
	}

	list, err := read[api.List[api.Queue]](r, searchTime, "/v1/queues", nil)
	p.Queues = describeQueues(r.moment, list.Items)
	return v, err
}

func describeQueues(m moment, queues []api.Queue) (list []queueLine) {
	most := 1
	for _, q := range queues {
		most = max(most, q.Messages)
	}

	for _, q := range queues {
		l := queueLine{Queue: q, OldestAge: m.Age(q.Oldest), Share: float64(q.Messages) / float64(most), Mark: markOK}
		queue := mail.QueueKey(q.Name)
		l.Title, l.Kind = destination(queue)
		name := url.QueryEscape(q.Name)
		l.Link = "/messages?queue=" + name
		l.Retry = "/queues/retry?key=" + name
		l.Suspend = "/queues/suspend?key=" + name
		l.Resume = "/queues/resume?key=" + name
		if q.Name == api.AllQueues {
			l.Title = "All queues"
			l.Kind = ""
			l.Link = "/messages?state=pending"
		}

		for _, u := range m.Status.Member.Unusable { // destinations that accept no mail from the member that replies
			if u.Queue == queue && u.Queue != "" {
				l.Since = m.Age(u.Since)
			}
		}
		l.Next = describeNext(m, &l)

		allDeferred := q.Deferred > 0 && q.Deferred >= q.Recipients
		switch {
		case m.Stopped: // there is no leader, so nothing is delivered
			l.Mark = markNone
		case l.Since != nil:
			l.Mark = markNo
		case q.Suspended, allDeferred:
			l.Mark = markWarn
		case queue.Kind() == mail.QueueResubmit:
			l.Mark = markAgain
		}

		list = append(list, l)
	}
	return list
}

// describeNext returns when the next message for a destination is attempted.
func describeNext(m moment, l *queueLine) string {
	switch {
	case m.Stopped || l.Messages == 0:
		return "–"
	case l.Suspended:
		return "when resumed"
	case l.Switchover != 0:
		return "after the switchover"
	case l.Since != nil:
		return "as soon as it responds"
	case l.NextAttempt > m.Now:
		return "in " + formatSpan(l.NextAttempt.Sub(m.Now))
	}
	return "now"
}

func describeGroups(m moment, g grouping, groups []api.QueueGroup) (list []groupLine) {
	most := 1
	for _, group := range groups {
		most = max(most, group.Messages)
	}

	for _, group := range groups {
		value := group.Name
		switch {
		case g.By == api.ByDomain:
			value = "@" + strings.TrimPrefix(value, "@")
		case g.By == api.BySender && value == "":
			value = "<>" // the null sender of bounces
		}

		list = append(list, groupLine{
			QueueGroup: group,
			OldestAge:  m.Age(group.Oldest),
			Share:      float64(group.Messages) / float64(most),
			Link:       "/messages?" + g.filter + "=" + url.QueryEscape(value),
		})
	}
	return list
}
