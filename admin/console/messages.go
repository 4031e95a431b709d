package console

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file implements the message search page and the page for a single
// message.
//
// Once a message has expired from the Safety Net, only its tracking record is
// left.

// messagesPage is the template data for search results, listed newest first.
type messagesPage struct {
	snapshot
	Query         string
	Day           string // optional date filter, such as 2026-12-18
	State         string // the chosen resultChoices entry
	IsLater       bool   // this isn't the first page of results
	Only          string // describes the group or request whose messages are listed; empty for a search
	Results       []resultFilter
	Messages      []messageLine
	Older         string    // URL of the next page of results
	Since         *timeText // how far back the tracking records go
	Newer, Before *timeText // start and end of the period that the user asked for; nil if open-ended
	StoppedAt     *timeText // if the search timed out, how far back it got
	// Gaps has a sentence for each other reason that the results may be
	// incomplete, such as an unreachable member.
	Gaps    []string
	Problem string // why the search was rejected
}

// resultFilter is a link that narrows the search to one delivery result.
type resultFilter struct {
	Name, Link string
	Current    bool
}

// messageLine is the table row for one message.
type messageLine struct {
	api.Message
	Mark, Word string // state, as a symbol (see marks) and as text
	At         *timeText
	Link       string
	Title      string // the subject, or a substitute if there is none
	Others     int    // number of recipients besides the first
}

// resultChoices lists the delivery result filters and the recipient states that
// each one selects. Every state belongs to one of them.
var resultChoices = []struct{ name, states string }{
	{"All", ""},
	{"Queued", "pending"},
	{"Delivered", "delivered,relayed"},
	{"Failed", "failed,expired,resubmit-failed"},
	{"Deleted or redirected", "deleted,redirected"},
	{"Rejected", "rejected"},
}

// pageSize is the number of messages per page. It's a string because it's used
// in query parameters.
const pageSize = "50"

// loadMessages loads the Messages page. The Queues page groups queued messages
// in several ways, such as by sender. If the user followed a link to one group, or
// to a request's failures, this page lists those messages. Otherwise it runs a search.
func (r *pageRequest) loadMessages() (view, error) {
	q := r.URL.Query()
	p := messagesPage{snapshot: r.snapshot, Query: strings.TrimSpace(q.Get("q"))}

	var list []api.Message
	var err error
	switch {
	case q.Has("by"):
		p.Only = "queued messages for " + q.Get("group")
		list, err = r.listMessages(&p, url.Values{"state": {string(api.StateActive)}, "by": q["by"], "group": q["group"]})
	case q.Has("request"):
		p.Only = "the failures of request " + q.Get("request")
		list, err = r.listMessages(&p, url.Values{"state": {"failed,expired,resubmit-failed,deleted"}, "request": q["request"]})
	default:
		p.Day, p.State, p.IsLater = q.Get("day"), q.Get("state"), q.Has("before")
		list, err = r.searchMessages(&p)
		var problem *api.Problem
		if errors.As(err, &problem) && problem.Status < http.StatusInternalServerError {
			p.Problem = problem.Text // invalid or forbidden search: keep the form instead of showing an error page
			err = nil
		}
	}

	for _, message := range list {
		p.Messages = append(p.Messages, describeMessage(r.snapshot, &message))
	}
	return view{Page: "messages", Title: "Messages", Template: "messages", Data: &p}, err
}

// listMessages returns a page of the messages that match q, oldest first, and sets the
// link to the next.
func (r *pageRequest) listMessages(p *messagesPage, q url.Values) ([]api.Message, error) {
	// Release 0.9.0 would ignore the group, and list other mail.
	self := r.Status.Member
	isOld := func(m api.MemberInfo) bool { return m.ID == self.ID && m.Progress != nil && m.Progress.Format == 1 }
	if slices.ContainsFunc(r.Status.Members, isOld) {
		return nil, api.Conflictf("%s runs version %s; upgrade it to see this list, or use the search", self.Name, self.Version)
	}

	pageQuery := r.URL.Query()
	q.Set("limit", pageSize)
	q.Set("detail", "true")
	setNonEmpty(q, "after_id", pageQuery.Get("after"))

	list, err := read[api.List[api.Message]](r, searchTimeout, "/v1/messages", q)
	if list.More && len(list.Items) > 0 {
		pageQuery.Set("after", list.Items[len(list.Items)-1].ID.String())
		p.Older = "/messages?" + pageQuery.Encode()
	}
	return list.Items, err
}

// searchMessages searches every member's tracking records. It also fills in p's
// filter links, paging link and information about the search's coverage.
func (r *pageRequest) searchMessages(p *messagesPage) ([]api.Message, error) {
	pageQuery := r.URL.Query()
	for _, result := range resultChoices {
		link := url.Values{}
		setNonEmpty(link, "q", p.Query)
		setNonEmpty(link, "day", p.Day)
		setNonEmpty(link, "state", result.states)
		p.Results = append(p.Results, resultFilter{
			Name:    result.name,
			Link:    "/messages?" + link.Encode(),
			Current: result.states == p.State,
		})
	}

	filters := url.Values{"limit": {pageSize}}
	if err := selectDay(filters, p.Day, p.zone); err != nil {
		return nil, err
	}
	setNonEmpty(filters, "state", p.State)
	// "before" is the paging cursor, a queue ID from the previous page's
	// found.Next. It's unrelated to p.Before, which is the end of the period
	// being searched.
	setNonEmpty(filters, "before", pageQuery.Get("before"))

	now := p.Now.Std().In(p.zone)
	found, err := api.Search(p.Query, filters, now, func(q url.Values) (api.Tracked, error) {
		return read[api.Tracked](r, searchTimeout, "/v1/tracking", q)
	})
	if err != nil {
		return nil, err
	}

	q := api.ParseSearch(p.Query, now)
	maps.Copy(q, filters)
	start, end, _ := api.ParsePeriod(q, p.Now) // an invalid period isn't shown
	p.Newer, p.Before = p.Minute(start), p.Minute(end)
	p.Gaps = found.DescribeGaps()
	p.Since = p.Minute(found.Since)
	if found.TimedOut {
		p.StoppedAt = p.Minute(found.Next.Time())
	}
	if found.More {
		pageQuery.Set("before", found.Next.String())
		p.Older = "/messages?" + pageQuery.Encode()
	}

	// If the search names a recipient, show that recipient's outcome rather
	// than the whole message's.
	for i := range found.Items {
		found.Items[i] = found.Items[i].ForRecipient(q)
	}
	return found.Items, nil
}

func setNonEmpty(q url.Values, name, value string) {
	if value != "" {
		q.Set(name, value)
	}
}

// selectDay restricts the search q to one calendar day in zone, replacing any
// period given in the search text. It does nothing if text is empty.
func selectDay(q url.Values, text string, zone *time.Location) error {
	if text == "" {
		return nil
	}
	day, err := time.ParseInLocation(time.DateOnly, text, zone)
	if err != nil {
		return api.BadRequestf("invalid date %q; use the format 2026-12-18", text)
	}
	q.Set("newer_than", mail.At(day).String())
	q.Set("older_than", mail.At(day.AddDate(0, 0, 1)).String())
	return nil
}

func describeMessage(snap snapshot, m *api.Message) messageLine {
	l := messageLine{
		Message: *m,
		At:      snap.At(m.Accepted),
		Link:    "/messages/" + m.ID.String(),
		Title:   cmp.Or(m.Subject, "(no subject)"),
		Others:  max(m.RecipientsTotal-1, 0),
	}

	// An unfinished message is labeled with its own state, and a finished one
	// with the worst result among its recipients.
	switch active, isActive := activeStates[m.State]; {
	case m.Suspension != "" && (m.State == api.StateReady || m.State == api.StateDeferred):
		l.Mark, l.Word = markWarn, "Suspended"
	case isActive:
		l.Mark, l.Word = active.mark, active.word
	case hasRecipient(m, api.StateRejected):
		l.Mark, l.Word = markNo, "Rejected"
		l.At = snap.At(m.Finished) // one record covers a client and sender's rejections in an hour; show the last one's time
		if m.Detail.Client != "" {
			l.Title = "Rejected from " + m.Detail.Client
		}
	case hasRecipient(m, api.StateFailed), hasRecipient(m, api.StateExpired):
		l.Mark, l.Word = markNo, "Not delivered"
	case hasRecipient(m, api.StateDeleted):
		l.Mark, l.Word = markWarn, "Deleted"
	// A search can narrow a message to a redirected recipient, whose entry
	// doesn't say whether the new one received it.
	case hasRecipient(m, api.StateRedirected) && len(m.Detail.Recipients) == 1:
		l.Mark, l.Word = markNone, "Redirected"
	case hasResubmit(m, api.StatePending):
		l.Mark, l.Word = markAgain, "Resubmitting"
	case hasRecipient(m, api.StateResubmitFailed),
		hasResubmit(m, api.StateResubmitFailed, api.StateFailed, api.StateExpired, api.StateDeleted):
		l.Mark, l.Word = markWarn, "Not redelivered"
	case m.Detail != nil && slices.ContainsFunc(m.Detail.Recipients, func(r api.Recipient) bool { return r.Duplicate }):
		l.Mark, l.Word = markOK, "Delivered; a resubmission found it in the mailbox"
	case hasRecipient(m, api.StateRelayed) && m.Request != "", hasResubmit(m, api.StateRelayed):
		l.Mark, l.Word = markAgain, "Relayed, resubmitted"
	case m.Request != "", hasResubmit(m, api.StateDelivered):
		l.Mark, l.Word = markAgain, "Delivered, resubmitted"
	case hasRecipient(m, api.StateRelayed):
		l.Mark, l.Word = markOK, "Relayed"
	default:
		l.Mark, l.Word = markOK, "Delivered"
	}

	return l
}

// activeStates gives the mark and label for each state of an unfinished message.
var activeStates = map[api.State]struct{ mark, word string }{
	api.StateReady:     {markNone, "Queued"},
	api.StateDeferred:  {markWarn, "Deferred"},
	api.StateSuspended: {markWarn, "Suspended"},
	api.StatePoison:    {markNo, "Poison message"},
	api.StateWaiting:   {markNo, "Content missing"},
	api.StateExpanding: {markNone, "Expanding group"},
}

// hasRecipient reports whether any of msg's recipients is in the given state.
// It's false without msg.Detail, which tracking records always have, but lists
// of queued messages only have with "detail=true".
func hasRecipient(msg *api.Message, state api.State) bool {
	return msg.Detail != nil && slices.ContainsFunc(msg.Detail.Recipients, func(r api.Recipient) bool { return r.State == state })
}

// hasResubmit reports whether, for any of msg's recipients, the state of the
// latest resubmission (ResubmitState) is one of states.
func hasResubmit(msg *api.Message, states ...api.State) bool {
	hasState := func(r api.Recipient) bool { return slices.Contains(states, r.ResubmitState) }
	return msg.Detail != nil && slices.ContainsFunc(msg.Detail.Recipients, hasState)
}

// messagePage is the template data for a single message's page.
type messagePage struct {
	messageLine
	snapshot
	Recipients []recipientLine
	// Life is the "What happened" timeline.
	Life       []timelineRow
	Held       bool // the cluster still has the message, so it can be changed or resubmitted
	Waits      bool // the message is still queued
	Resendable bool // no longer queued, and delivered to a mailbox; the page offers to resubmit it if Held is also set
}

// CanRetry reports whether retrying the message would have any effect. It
// wouldn't for a suspended or poison message, for example.
func (p *messagePage) CanRetry() bool {
	return (p.State == api.StateReady || p.State == api.StateDeferred) && p.Suspension == ""
}

// CanResume reports whether the message itself is suspended, rather than its queue.
func (p *messagePage) CanResume() bool {
	return p.State == api.StateSuspended || p.State == api.StatePoison
}

// WasRelayed reports whether a next hop has accepted the message for some recipient.
func (p *messagePage) WasRelayed() bool { return hasRecipient(&p.Message, api.StateRelayed) }

type recipientLine struct {
	api.Recipient
	Mark string
}

// recipientMarks maps recipient states to marks. Unlisted states get markWarn.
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
		Regions:  []string{"message-state", "life", "message-facts"},
		Interval: 2 * time.Second,
	}

	msg, held, err := r.findMessage()
	if err != nil {
		return v, err
	}
	v.Final = !held // stop updating the Regions: each update would search the tracking records, and searches are logged

	p := messagePage{
		snapshot:    r.snapshot,
		messageLine: describeMessage(r.snapshot, &msg),
		Life:        buildTimeline(r.snapshot, &msg, held),
		Held:        held,
		Waits:       held && msg.State != api.StateSafetyNet,
	}
	p.Resendable = !p.Waits && hasRecipient(&msg, api.StateDelivered)
	for _, recipient := range msg.Detail.Recipients {
		p.Recipients = append(p.Recipients, recipientLine{Recipient: recipient, Mark: cmp.Or(recipientMarks[recipient.State], markWarn)})
	}

	v.Data = &p
	return v, nil
}

// findMessage returns the message whose ID is in the request's path. If the
// cluster no longer has it, findMessage falls back to its tracking record and
// held is false. Either way, msg.Detail is non-nil. If err is set, the other
// results are meaningless.
func (r *pageRequest) findMessage() (msg api.Message, held bool, err error) {
	id := r.PathValue("id")
	one, err := read[api.OneMessage](r, readTimeout, "/v1/messages/"+url.PathEscape(id), nil)
	if err == nil || errorStatus(err) != http.StatusNotFound {
		return one.Message, true, err
	}

	q := url.Values{"id": {id}}
	found, err := read[api.Tracked](r, searchTimeout, "/v1/tracking", q)
	if err != nil {
		return msg, false, err
	}
	for _, record := range found.Items {
		if record.ID.String() == id && record.Detail != nil {
			return record, false, nil
		}
	}

	if found.More || len(found.Unreachable) > 0 {
		return msg, false, api.NotFoundf("no record of message %s, but the search was incomplete", id)
	}
	return msg, false, api.NotFoundf("no record of message %s: it was never accepted here, or is older than tracking-hold-time", id)
}
