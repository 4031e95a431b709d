package api

import (
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"mailraft/internal/mail"
)

// TrackingQuery selects messages in the tracking records. Empty fields select all. Case
// does not matter. An address can be "@domain" for all addresses of a domain, or "<>" for the null
// reverse-path.
type TrackingQuery struct {
	ID        mail.ID   `json:"id,omitzero"` // with its resubmissions
	MessageID string    `json:"message_id,omitempty"`
	Address   string    `json:"address,omitempty"` // sender or recipient
	Sender    string    `json:"sender,omitempty"`
	Recipient string    `json:"recipient,omitempty"`
	Client    string    `json:"client,omitempty"` // IP address
	User      string    `json:"user,omitempty"`   // authenticated user
	Result    string    `json:"result,omitempty"` // state of a recipient, such as delivered, failed or rejected
	Subject   string    `json:"subject,omitempty"`
	Start     mail.Time `json:"start,omitzero"`
	End       mail.Time `json:"end,omitzero"`
	Limit     int       `json:"limit,omitempty"`
}

// TrackingNames are the names of the query parameters that ParseTrackingQuery knows.
var TrackingNames = []string{"id", "message_id", "sender_or_recipient", "sender", "recipient", "client", "user", "result", "subject", "start", "end", "limit"}

// TrackingResults are the results for a recipient by which messages can be found.
var TrackingResults = []string{"pending", "delivered", "relayed", "failed", "expired", "deleted", "undelivered", "redirected", "rejected"}

// trackingLimit is how many messages a search returns by default.
const trackingLimit = 50

// ParseTrackingQuery parses query parameters. now is the time that relative times refer to.
func ParseTrackingQuery(q url.Values, now mail.Time) (t TrackingQuery, err error) {
	t = TrackingQuery{MessageID: q.Get("message_id"), Address: q.Get("sender_or_recipient"), Sender: q.Get("sender"), Recipient: q.Get("recipient"),
		Client: q.Get("client"), User: q.Get("user"), Result: q.Get("result"), Subject: q.Get("subject")}
	if text := q.Get("id"); text != "" {
		if t.ID, err = mail.ParseID(text); err != nil {
			return t, BadRequestf("%v", err)
		}
	}
	if i := slices.IndexFunc([]string{t.Address, t.Sender, t.Recipient, t.User}, func(s string) bool { return strings.Contains(s, "*") }); i >= 0 {
		return t, BadRequestf("a search in the tracking records finds complete names, addresses and domains (@DOMAIN), but no patterns with *")
	}
	if t.Subject != "" && !strings.ContainsFunc(t.Subject, func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }) {
		return t, BadRequestf("subject: %q has no word; a search finds words of letters and digits", t.Subject)
	}
	if t.Result != "" && !slices.Contains(TrackingResults, t.Result) {
		return t, BadRequestf("%q is not one of %s", t.Result, strings.Join(TrackingResults, ", "))
	}
	if i := slices.IndexFunc([]string{t.Address, t.Sender, t.Recipient}, isIncomplete); i >= 0 {
		return t, BadRequestf("%q is not a complete address; use NAME@DOMAIN, or @DOMAIN for all addresses of a domain", []string{t.Address, t.Sender, t.Recipient}[i])
	}
	if _, err := netip.ParseAddr(t.Client); err != nil && t.Client != "" {
		return t, BadRequestf("client: %q is not an IP address", t.Client)
	}
	start, err := ParseMoment(q.Get("start"))
	if err != nil {
		return t, BadRequestf("start: %v", err)
	}
	end, err := ParseMoment(q.Get("end"))
	if err != nil {
		return t, BadRequestf("end: %v", err)
	}
	if err := CheckInterval(start, end, now); err != nil {
		return t, err
	}
	t.Start, t.End = start.Of(now), end.Of(now)
	if t.Limit, err = ParseLimit(q); t.Limit < 0 {
		t.Limit = trackingLimit
	}
	return t, err
}

// isIncomplete reports whether an address lacks its domain. Only postmaster may have none.
func isIncomplete(address string) bool {
	return address != "" && address != "<>" && !strings.Contains(address, "@") && !strings.EqualFold(address, "postmaster")
}

// ForRecipient returns the message as it is for the recipient that a search was for: without the
// others, and with its result and reply. wanted is an address or "@domain". If the message has no such recipient, it
// is returned unchanged.
func (m Message) ForRecipient(wanted string) Message {
	if m.Detail == nil || !strings.Contains(wanted, "@") {
		return m
	}
	i := slices.IndexFunc(m.Detail.Recipients, func(r Recipient) bool {
		at := max(strings.LastIndexByte(r.Address, '@'), 0)
		return strings.EqualFold(r.Address, wanted) || strings.EqualFold(r.Address[at:], wanted)
	})
	if i < 0 {
		return m
	}
	d := *m.Detail
	d.Recipients = d.Recipients[i : i+1]
	r := d.Recipients[0]
	m.Detail, m.FirstRecipient = &d, r.Address
	if r.State == StatePending {
		return m
	}
	m.State, m.Finished, m.Reason = StateSafetyNet, r.Done, ""
	if r.Reply != nil && r.State != StateDelivered && r.State != StateRelayed {
		m.Reason = r.Reply.String()
	}
	return m
}

// Tracked is the reply to a search in the tracking records.
type Tracked struct {
	Items []Message `json:"items"` // the newest first
	More  bool      `json:"more,omitempty"`
	// members that did not reply; only they know which mail they have rejected
	Unreachable []string `json:"unreachable_members,omitempty"`
	// from when on this member has records
	Since mail.Time `json:"since,omitzero"`
}
