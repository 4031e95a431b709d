package api

import (
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"mailraft/internal/mail"
)

// Tracking answers the question "what became of this mail?". Members keep a record of each message for longer
// than the message itself, and also of mail that they have rejected.

// TrackingQuery selects messages in the tracking records. Empty fields select all. Case
// does not matter. An address can be "@domain" for all addresses of a domain, or "<>" for the null
// reverse-path. In addresses and the user, "*" matches any text.
type TrackingQuery struct {
	ID        mail.ID   `json:"id,omitzero"` // with its resubmissions
	MessageID string    `json:"message_id,omitempty"`
	Address   string    `json:"address,omitempty"` // sender or recipient
	Sender    string    `json:"sender,omitempty"`
	Recipient string    `json:"recipient,omitempty"`
	Client    string    `json:"client,omitempty"` // IP address
	User      string    `json:"user,omitempty"`   // authenticated user
	States    []State   `json:"states,omitempty"` // of a recipient, such as delivered, failed or rejected
	Subject   string    `json:"subject,omitempty"`
	Start     mail.Time `json:"start,omitzero"`
	End       mail.Time `json:"end,omitzero"`
	Before    mail.ID   `json:"before,omitzero"` // the last ID of the previous page; many messages can have the same time
	Limit     int       `json:"limit,omitempty"`
}

// TrackingNames are the filters for the tracking records.
var TrackingNames = []string{
	"id", "message_id", "address", "sender", "recipient", "client", "user", "state", "subject", "newer", "older", "limit",
}

// TrackingStates are the states of a recipient by which messages can be found.
var TrackingStates = []State{
	StatePending, StateDelivered, StateRelayed, StateFailed, StateExpired, StateDeleted, StateUndelivered, StateRedirected, StateRejected,
}

// trackingLimit is how many messages a search returns by default.
const trackingLimit = 50

// ParseTrackingQuery parses query parameters. now is the time that relative times refer to.
func ParseTrackingQuery(q url.Values, now mail.Time) (t TrackingQuery, err error) {
	t = TrackingQuery{
		MessageID: q.Get("message_id"),
		Address:   q.Get("address"),
		Sender:    q.Get("sender"),
		Recipient: q.Get("recipient"),
		Client:    q.Get("client"),
		User:      q.Get("user"),
		Subject:   q.Get("subject"),
		Limit:     trackingLimit,
	}
	if text := q.Get("id"); text != "" {
		if t.ID, err = mail.ParseID(text); err != nil {
			return t, BadRequestf("%v", err)
		}
	}
	if text := q.Get("before"); text != "" {
		if t.Before, err = mail.ParseID(text); err != nil {
			return t, BadRequestf("before: %v", err)
		}
	}
	isPartOfWord := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	if t.Subject != "" && !strings.ContainsFunc(t.Subject, isPartOfWord) {
		return t, BadRequestf("subject: %q has no word; a search finds words of letters and digits", t.Subject)
	}
	for _, address := range []string{t.Address, t.Sender, t.Recipient} {
		if isIncomplete(address) {
			return t, BadRequestf("%q is not a complete address; use NAME@DOMAIN, or @DOMAIN for all addresses of a domain", address)
		}
	}
	if _, err := netip.ParseAddr(t.Client); err != nil && t.Client != "" {
		return t, BadRequestf("client: %q is not an IP address", t.Client)
	}
	if t.States, err = ParseChoices(q["state"], TrackingStates); err != nil {
		return t, err
	}
	if t.Start, t.End, err = ParsePeriod(q, now); err != nil {
		return t, err
	}
	if q.Has("limit") {
		t.Limit, err = ParseLimit(q)
	}
	return t, err
}

// isIncomplete reports whether an address lacks its domain. Only postmaster and patterns may have none.
func isIncomplete(address string) bool {
	needsNoDomain := address == "" || address == "<>" || strings.EqualFold(address, "postmaster")
	return !needsNoDomain && !strings.ContainsAny(address, "@*")
}

// ForRecipient narrows a message to the recipient that a search was for, so that a list shows the result of that
// recipient, and not of the whole message. wanted is a pattern for CompileAddress. If the message has no such
// recipient, it is returned unchanged.
// If the recipient is no longer pending, the message is shown as finished, even if other recipients still wait.
func (m Message) ForRecipient(wanted string) Message {
	pattern, err := CompileAddress(wanted)
	if m.Detail == nil || err != nil || !strings.ContainsAny(wanted, "@*") {
		return m
	}
	i := slices.IndexFunc(m.Detail.Recipients, func(r Recipient) bool { return pattern.MatchString(r.Address) })
	if i < 0 {
		return m
	}
	detail := *m.Detail
	detail.Recipients = detail.Recipients[i : i+1]
	r := detail.Recipients[0]
	m.Detail = &detail
	m.FirstRecipient = r.Address
	if r.State == StatePending {
		return m
	}
	m.State = StateSafetyNet // the state of every finished message
	m.Finished = r.Done
	m.Reason = ""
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
