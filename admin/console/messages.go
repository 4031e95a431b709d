package console

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file has the two pages that tell an administrator what became of mail: the search for messages, and the
// page of one message. Both use the tracking records, which members keep for some time after a message is gone.

// messagesPage has the results of a search, the newest first.
type messagesPage struct {
	moment
	Query         string // as the administrator has typed it
	Day           string // only messages of this day, such as 2026-12-18
	IsLater       bool   // an earlier page has the newer messages
	Only          string // the group of waiting messages that is shown, if they were selected in the queues
	Results       []resultFilter
	Messages      []messageLine
	Older         string    // this link leads to the next messages
	First         string    // how many of the waiting messages are shown, if there are more
	Since         *timeText // when the records begin
	Newer, Before *timeText // the period that the query names
	StoppedAt     *timeText // older mail was not searched, because the search took too long
	Gaps          []string  // other reasons why mail may be missing
	Problem       string    // why nothing can be found
}

// resultFilter selects messages by the result for a recipient.
type resultFilter struct {
	Name, Link string
	Current    bool
}

// messageLine is a message in a list.
type messageLine struct {
	api.Message
	Mark, Word string // its state, as a symbol (see marks) and as text
	At         *timeText
	Link       string
	Title      string // the subject, or what is known instead
	Others     int    // the message has this many further recipients
}

// results are the choices of the filter by result. Each selects a state of recipients.
var results = []struct {
	name  string
	state api.State
}{
	{"All", ""},
	{"Queued", api.StatePending},
	{"Delivered", api.StateDelivered},
	{"Failed", api.StateFailed},
	{"Rejected", api.StateRejected},
}

// pageSize is how many messages a page shows.
const pageSize = "50"

// loadMessages shows one group of waiting messages if a link of the page "Queues" has selected it. Otherwise it searches.
func (r *pageRequest) loadMessages() (view, error) {
	q := r.URL.Query()
	p := messagesPage{moment: r.moment, Query: strings.TrimSpace(q.Get("q"))}

	var list []api.Message
	var err error
	if i := slices.IndexFunc(groupings, func(g grouping) bool { return q.Has(g.filter) }); i >= 0 {
		p.Only = q.Get(groupings[i].filter)
		list, err = r.listWaiting(&p, groupings[i])
	} else {
		p.Day, p.IsLater = q.Get("day"), q.Has("before")
		list, err = r.searchMessages(&p)
		var problem *api.Problem
		if errors.As(err, &problem) && problem.Status < http.StatusInternalServerError {
			p.Problem = problem.Text // the search is invalid or not allowed, so keep its form on the page
			err = nil
		}
	}

	for _, message := range list {
		p.Messages = append(p.Messages, describeMessage(r.moment, &message))
	}
	return view{Page: "messages", Title: "Messages", Template: "messages", Data: &p}, err
}

// listWaiting returns the first waiting messages of the group p.Only.
func (r *pageRequest) listWaiting(p *messagesPage, g grouping) ([]api.Message, error) {
	q := url.Values{"state": {string(api.StateActive)}, "limit": {pageSize}, "detail": {"true"}}
	if g.By == api.ByError { // the name of such a group is a reply, which may be shortened
		q.Set("reason_match", regexp.QuoteMeta(strings.TrimSuffix(p.Only, "…")))
	} else {
		q.Set(g.filter, p.Only)
	}
	waiting, err := read[api.List[api.Message]](r, searchTime, "/v1/messages", q)
	if waiting.More {
		p.First = pageSize
	}
	return waiting.Items, err
}

// searchMessages searches the tracking records of all members. It also adds to p the links that refine the search.
func (r *pageRequest) searchMessages(p *messagesPage) ([]api.Message, error) {
	given := r.URL.Query()
	state := given.Get("state")
	for _, result := range results {
		link := url.Values{}
		setIfGiven(link, "q", p.Query)
		setIfGiven(link, "day", p.Day)
		setIfGiven(link, "state", string(result.state))
		p.Results = append(p.Results, resultFilter{
			Name:    result.name,
			Link:    "/messages?" + link.Encode(),
			Current: string(result.state) == state,
		})
	}

	q := api.ParseSearch(p.Query, p.Now.Std().In(p.zone))
	if err := selectDay(q, p.Day, p.zone); err != nil {
		return nil, err
	}
	q.Set("limit", pageSize)
	setIfGiven(q, "state", state)
	setIfGiven(q, "before", given.Get("before"))

	found, err := read[api.Tracked](r, searchTime, "/v1/tracking", q)
	if err != nil {
		return nil, err
	}

	start, end, _ := api.ParsePeriod(q, p.Now) // the member has checked the period
	p.Newer, p.Before = p.Minute(start), p.Minute(end)
	p.Gaps = found.DescribeGaps()
	p.Since = p.Minute(found.Since)
	if found.TimedOut {
		p.StoppedAt = p.Minute(found.Next.Time())
	}
	if found.More {
		given.Set("before", found.Next.String())
		p.Older = "/messages?" + given.Encode()
	}

	for i := range found.Items {
		found.Items[i] = found.Items[i].ForRecipient(q)
	}
	return found.Items, nil
}

// setIfGiven sets a parameter, unless its value is empty.
func setIfGiven(q url.Values, name, value string) {
	if value != "" {
		q.Set(name, value)
	}
}

// selectDay limits a search to a day in the time zone of the page. An empty day selects all.
func selectDay(q url.Values, text string, zone *time.Location) error {
	if text == "" {
		return nil
	}
	day, err := time.ParseInLocation(time.DateOnly, text, zone)
	if err != nil {
		return api.BadRequestf("invalid date %q; use the format 2026-12-18", text)
	}
	q.Set("newer", mail.At(day).String())
	q.Set("older", mail.At(day.AddDate(0, 0, 1)).String())
	return nil
}

func describeMessage(m moment, x *api.Message) messageLine {
	l := messageLine{
		Message: *x,
		At:      m.At(x.Accepted),
		Link:    "/messages/" + x.ID.String(),
		Title:   cmp.Or(x.Subject, "(no subject)"),
		Others:  max(x.RecipientsTotal-1, 0),
	}

	// Of a message that is finished, the worst result of its recipients counts.
	switch active, isActive := activeStates[x.State]; {
	case isActive:
		l.Mark, l.Word = active.mark, active.word
	case hasRecipient(x, api.StateRejected):
		l.Mark, l.Word = markNo, "Rejected"
		l.At = m.At(x.Finished) // the record may have begun with another attempt, up to an hour before
		if x.Detail.Client != "" {
			l.Title = "Rejected from " + x.Detail.Client
		}
	case hasRecipient(x, api.StateFailed), hasRecipient(x, api.StateExpired):
		l.Mark, l.Word = markNo, "Not delivered"
	case hasRecipient(x, api.StateDeleted):
		l.Mark, l.Word = markWarn, "Deleted"
	case wasSentAgain(x, api.StatePending):
		l.Mark, l.Word = markAgain, "Resubmitting"
	case hasRecipient(x, api.StateUndelivered), wasSentAgain(x, api.StateUndelivered, api.StateFailed, api.StateExpired, api.StateDeleted):
		l.Mark, l.Word = markWarn, "Not redelivered"
	case x.Request != "", wasSentAgain(x, api.StateDelivered):
		l.Mark, l.Word = markAgain, "Delivered, resubmitted"
	case hasRecipient(x, api.StateRelayed):
		l.Mark, l.Word = markOK, "Relayed"
	default:
		l.Mark, l.Word = markOK, "Delivered"
	}

	return l
}

// activeStates has the marks and words for the states of a message that is not finished.
var activeStates = map[api.State]struct{ mark, word string }{
	api.StateReady:     {markNone, "Queued"},
	api.StateDeferred:  {markWarn, "Deferred"},
	api.StateSuspended: {markWarn, "Suspended"},
	api.StatePoison:    {markNo, "Poison message"},
	api.StateWaiting:   {markNo, "Content missing"},
	api.StateExpanding: {markNone, "Expanding group"},
}

// hasRecipient reports whether a message has a recipient in a state.
func hasRecipient(x *api.Message, state api.State) bool {
	return x.Detail != nil && slices.ContainsFunc(x.Detail.Recipients, func(r api.Recipient) bool { return r.State == state })
}

// wasSentAgain reports whether the latest resubmission to a recipient of a message has one of the states.
func wasSentAgain(x *api.Message, states ...api.State) bool {
	hasState := func(r api.Recipient) bool { return slices.Contains(states, r.SentAgain) }
	return x.Detail != nil && slices.ContainsFunc(x.Detail.Recipients, hasState)
}

// messagePage shows one message.
type messagePage struct {
	messageLine
	moment
	Recipients []recipientLine
	Life       []lifeStep
	Held       bool // the boundary still has the message, so that it can be changed or sent again
	Waits      bool // it is still in the queue
	Resendable bool // it has left the queue, and a mailbox got it; other mail is never sent again
}

// CanRetry reports whether a retry has an effect. It has none on a message that is suspended or set aside.
func (p *messagePage) CanRetry() bool {
	return p.State == api.StateReady || p.State == api.StateDeferred
}

type recipientLine struct {
	api.Recipient
	Mark string
}

// recipientMarks has the marks for the states of recipients. All other states get a warning.
var recipientMarks = map[api.State]string{
	api.StateDelivered:  markOK,
	api.StateRelayed:    markOK,
	api.StateRedirected: markOK,
	api.StatePending:    markNone,
	api.StateFailed:     markNo,
	api.StateExpired:    markNo,
	api.StateRejected:   markNo,
}

func (r *pageRequest) loadMessage() (view, error) {
	v := view{
		Page:     "messages",
		Title:    "Message " + r.PathValue("id"),
		Template: "message",
		Regions:  []string{"message-state", "life"},
		Every:    2 * time.Second,
	}

	doc, held, err := r.findMessage()
	if err != nil {
		return v, err
	}
	v.Final = !held // do not search for the record again and again, because each search is logged

	p := messagePage{
		moment:      r.moment,
		messageLine: describeMessage(r.moment, &doc),
		Life:        describeLife(r.moment, &doc, held),
		Held:        held,
		Waits:       held && doc.State != api.StateSafetyNet,
	}
	p.Resendable = !p.Waits && hasRecipient(&doc, api.StateDelivered)
	for _, recipient := range doc.Detail.Recipients {
		p.Recipients = append(p.Recipients, recipientLine{Recipient: recipient, Mark: cmp.Or(recipientMarks[recipient.State], markWarn)})
	}

	v.Data = &p
	return v, nil
}

// findMessage returns the message in the path if the boundary has it, or else its tracking record.
func (r *pageRequest) findMessage() (doc api.Message, held bool, err error) {
	id := r.PathValue("id")
	one, err := read[api.OneMessage](r, replyTime, "/v1/messages/"+url.PathEscape(id), nil)
	if err == nil || errorStatus(err) != http.StatusNotFound {
		return one.Message, true, err
	}

	q := url.Values{"id": {id}}
	found, err := read[api.Tracked](r, searchTime, "/v1/tracking", q)
	if err != nil {
		return doc, false, err
	}
	for _, x := range found.Items {
		if x.ID.String() == id && x.Detail != nil {
			return x, false, nil
		}
	}

	if found.More || len(found.Unreachable) > 0 {
		return doc, false, api.NotFoundf("no record of message %s, but the search was incomplete", id)
	}
	return doc, false, api.NotFoundf("no record of message %s: it was never accepted here, or is older than tracking-hold-time", id)
}
