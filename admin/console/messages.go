package console

import (
	"cmp"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// messagesPage has the results of a search, the newest first.
type messagesPage struct {
	moment
	Query    string // as the administrator has typed it
	Day      string // only messages of this day, such as 2026-12-18
	Only     string // the group of waiting messages that is shown, if they were selected in the queues
	Results  []resultFilter
	Messages []messageLine
	Older    string    // link to the next messages
	First    string    // how many of the waiting messages are shown, if there are more
	Since    *timeText // when the records begin
	Silent   []string  // members whose rejected mail is missing
	Problem  string    // why nothing can be found
}

// resultFilter selects messages by the result for a recipient.
type resultFilter struct {
	Name, Link string
	Current    bool
}

// messageLine is a message in a list.
type messageLine struct {
	api.Message
	Mark, Word string
	At         *timeText
	Link       string
	Title      string // the subject, or what is known instead
	To         string // the first recipient
	Others     int    // further recipients
}

// results are the values of the filter, with the states of recipients.
var results = []struct{ name, state string }{
	{"All", ""}, {"Waiting", "pending"}, {"Delivered", "delivered"}, {"Failed", "failed"}, {"Rejected", "rejected"},
}

// pageSize is how many messages a page shows.
const pageSize = "50"

// loadMessages shows one group of waiting messages if a link of the page "Queues" has selected it. Otherwise it searches.
func (c *Console) loadMessages(r *http.Request, m moment) (view, error) {
	q := r.URL.Query()
	p := messagesPage{moment: m, Query: strings.TrimSpace(q.Get("q"))}
	var list []api.Message
	var err error
	if i := slices.IndexFunc(groupings, func(g grouping) bool { return q.Has(g.filter) }); i >= 0 {
		p.Only = q.Get(groupings[i].filter)
		list, err = c.listWaiting(r, &p, groupings[i])
	} else {
		p.Day = q.Get("day")
		list, err = c.searchMessages(r, &p)
		var problem *api.Problem
		if errors.As(err, &problem) && problem.Status < http.StatusInternalServerError {
			p.Problem = problem.Text // the search is invalid or not allowed, so keep its form on the page
			err = nil
		}
	}
	for _, message := range list {
		p.Messages = append(p.Messages, describeMessage(m, &message))
	}
	return view{Page: "messages", Title: "Messages", Template: "messages", Data: &p}, err
}

// listWaiting returns the first waiting messages of the group p.Only.
func (c *Console) listWaiting(r *http.Request, p *messagesPage, g grouping) ([]api.Message, error) {
	q := url.Values{"state": {string(api.StateActive)}, "limit": {pageSize}, "detail": {"true"}}
	if g.By == api.ByError { // the name of such a group is a reply, which may be shortened
		q.Set("reason_match", regexp.QuoteMeta(strings.TrimSuffix(p.Only, "…")))
	} else {
		q.Set(g.filter, p.Only)
	}
	waiting, err := read[api.List[api.Message]](r.Context(), c, searchTime, "/v1/messages", q)
	if waiting.More {
		p.First = pageSize
	}
	return waiting.Items, err
}

// searchMessages searches the tracking records of all members.
func (c *Console) searchMessages(r *http.Request, p *messagesPage) ([]api.Message, error) {
	given := r.URL.Query()
	state := given.Get("state")
	for _, x := range results {
		q := url.Values{}
		if p.Query != "" {
			q.Set("q", p.Query)
		}
		if p.Day != "" {
			q.Set("day", p.Day)
		}
		if x.state != "" {
			q.Set("state", x.state)
		}
		p.Results = append(p.Results, resultFilter{Name: x.name, Current: x.state == state, Link: "/messages?" + q.Encode()})
	}
	q := parseSearch(p.Query)
	if err := selectDay(q, p.Day, p.zone); err != nil {
		return nil, err
	}
	q.Set("administrator", c.By)
	q.Set("limit", pageSize)
	if state != "" {
		q.Set("state", state)
	}
	if end := given.Get("end"); end != "" {
		q.Set("older", end)
	}
	found, err := read[api.Tracked](r.Context(), c, searchTime, "/v1/tracking", q)
	if err != nil {
		return nil, err
	}
	p.Silent, p.Since = found.Unreachable, p.Minute(found.Since)
	if n := len(found.Items); found.More && n > 0 {
		given.Set("end", found.Items[n-1].Accepted.String())
		p.Older = "/messages?" + given.Encode()
	}
	for i := range found.Items {
		found.Items[i] = found.Items[i].ForRecipient(q.Get("address"))
	}
	return found.Items, nil
}

// parseSearch returns the parameters for what an administrator has typed: a queue ID, a Message-ID in angle
// brackets, an address or "@domain", the IP address of a client, or else words of the subject.
func parseSearch(text string) url.Values {
	_, errID := mail.ParseID(text)
	_, errIP := netip.ParseAddr(strings.Trim(text, "[]"))
	switch {
	case text == "":
		return url.Values{}
	case errID == nil:
		return url.Values{"id": {text}}
	case strings.HasPrefix(text, "<") && strings.Contains(text, "@"):
		return url.Values{"message_id": {text}}
	case errIP == nil:
		return url.Values{"client": {strings.Trim(text, "[]")}}
	case strings.Contains(text, "@") && !strings.Contains(text, " "):
		return url.Values{"address": {text}}
	}
	return url.Values{"subject": {text}}
}

// selectDay limits a search to a day in the time zone of the page. An empty day selects all.
func selectDay(q url.Values, text string, zone *time.Location) error {
	if text == "" {
		return nil
	}
	day, err := time.ParseInLocation(time.DateOnly, text, zone)
	if err != nil {
		return api.BadRequestf("%q is not a day such as 2026-12-18", text)
	}
	q.Set("newer", mail.At(day).String())
	q.Set("older", mail.At(day.AddDate(0, 0, 1)).String())
	return nil
}

func describeMessage(m moment, x *api.Message) messageLine {
	l := messageLine{Message: *x, At: m.At(x.Accepted), Link: "/messages/" + x.ID.String(), To: x.FirstRecipient, Others: max(x.RecipientsTotal-1, 0)}
	l.Mark, l.Word = judgeMessage(x)
	l.Title = cmp.Or(x.Subject, "(no subject)")
	if l.Word == rejectedWord {
		if x.Detail.Client != "" {
			l.Title = "Rejected from " + x.Detail.Client
		}
		l.At = m.At(x.Finished) // the record may have begun with another attempt, up to an hour before
	}
	return l
}

// messageWords are the marks and words for the states of a message that is not finished.
var messageWords = map[api.State][2]string{
	api.StateReady:     {"none", "Waiting"},
	api.StateDeferred:  {"warn", "Waiting for retry"},
	api.StateSuspended: {"warn", "Suspended"},
	api.StatePoison:    {"no", "Set aside"},
	api.StateWaiting:   {"no", "Content missing"},
	api.StateExpanding: {"none", "Group is expanded"},
}

const rejectedWord = "Rejected"

// judgeMessage returns the mark and the word for the state of a message. Of several recipients, the worst result
// counts.
func judgeMessage(x *api.Message) (mark, word string) {
	if w, ok := messageWords[x.State]; ok {
		return w[0], w[1]
	}
	states := map[api.State]bool{}
	if x.Detail != nil {
		for _, r := range x.Detail.Recipients {
			states[r.State] = true
		}
	}
	switch {
	case states[api.StateRejected]:
		return "no", rejectedWord
	case states[api.StateFailed], states[api.StateExpired]:
		return "no", "Not delivered"
	case states[api.StateDeleted]:
		return "warn", "Deleted"
	case states[api.StateUndelivered]:
		return "warn", "Not delivered again"
	case x.Request != "":
		return "again", "Delivered, sent again"
	case states[api.StateRelayed]:
		return "ok", "Relayed"
	}
	return "ok", "Delivered"
}

// messagePage shows one message.
type messagePage struct {
	messageLine
	moment
	Heading    string
	Recipients []recipientLine
	Life       []lifeStep
	Held       bool // the boundary still has the message, so that it can be changed or sent again
	Waits      bool
	Resendable bool
}

// wasDelivered reports whether a mailbox has the message. Other mail is never sent again.
func wasDelivered(x *api.Message) bool {
	return x.Detail != nil && slices.ContainsFunc(x.Detail.Recipients, func(r api.Recipient) bool { return r.State == api.StateDelivered })
}

type recipientLine struct {
	api.Recipient
	Mark string
}

func (c *Console) loadMessage(r *http.Request, m moment) (view, error) {
	id := path.Base(r.URL.Path)
	v := view{Page: "messages", Title: "Message " + id, Template: "message", Regions: []string{"message-state", "life"}, Every: 2 * time.Second}
	doc, held, err := c.findMessage(r, id)
	if err != nil {
		return v, err
	}
	v.Final = !held // each search for the record is logged
	p := messagePage{moment: m, messageLine: describeMessage(m, &doc), Held: held, Waits: held && doc.State != api.StateSafetyNet}
	p.Heading, p.Resendable = p.Title, !p.Waits && wasDelivered(&doc)
	p.Life = describeLife(m, &doc, held)
	for _, x := range doc.Detail.Recipients {
		mark := map[api.State]string{api.StateDelivered: "ok", api.StateRelayed: "ok", api.StateRedirected: "ok", api.StatePending: "none", api.StateFailed: "no", api.StateExpired: "no", api.StateRejected: "no"}[x.State]
		p.Recipients = append(p.Recipients, recipientLine{x, cmp.Or(mark, "warn")})
	}
	v.Data = &p
	return v, nil
}

// findMessage returns a message that the boundary has, or else its tracking record.
func (c *Console) findMessage(r *http.Request, id string) (doc api.Message, held bool, err error) {
	one, err := read[api.OneMessage](r.Context(), c, replyTime, "/v1/messages/"+url.PathEscape(id), nil)
	if err == nil || errorStatus(err) != http.StatusNotFound {
		return one.Message, true, err
	}
	q := url.Values{"id": {id}, "administrator": {c.By}}
	found, err := read[api.Tracked](r.Context(), c, searchTime, "/v1/tracking", q)
	if err != nil {
		return doc, false, err
	}
	for _, x := range found.Items {
		if x.ID.String() == id && x.Detail != nil {
			return x, false, nil
		}
	}
	return doc, false, api.NotFoundf("there is no record of message %s: it was never accepted here, or tracking-hold-time is over", id)
}
