package api

import (
	"cmp"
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
	ID        mail.ID `json:"id,omitzero"` // with its resubmissions
	MessageID string  `json:"message_id,omitempty"`
	Address   string  `json:"address,omitempty"` // sender or recipient
	Sender    string  `json:"sender,omitempty"`
	Recipient string  `json:"recipient,omitempty"`
	Client    string  `json:"client,omitempty"` // IP address
	User      string  `json:"user,omitempty"`   // authenticated user
	States    []State `json:"states,omitempty"` // of a recipient, such as delivered, failed or rejected
	Subject   string  `json:"subject,omitempty"`
	// Words are separated by spaces. Each must occur in the sender, a recipient or the subject, also as a part of a
	// longer word. A word for which IsAddress is true must be the sender, a recipient or the Message-ID.
	Words string `json:"words,omitempty"`
	// Records selects the records as they are stored. Otherwise a resubmission is left out if its original is selected
	// too, unless ID is set, and messages are added that the boundary keeps for longer than their records.
	Records bool      `json:"records,omitempty"`
	Start   mail.Time `json:"start,omitzero"`
	End     mail.Time `json:"end,omitzero"`
	Before  mail.ID   `json:"before,omitzero"` // Next of the previous page; many messages can have the same time
	Limit   int       `json:"limit,omitempty"`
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

// wordsMax limits the words of a search, because each address needs memory for each day of the index.
const wordsMax = 50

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
		Words:     q.Get("words"),
		Limit:     trackingLimit,
	}
	if len(strings.Fields(t.Words)) > wordsMax {
		return t, BadRequestf("a search can have at most %d words", wordsMax)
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
// recipient, and not of the whole message. q has the parameters of the search. If they name no recipient of the
// message, it is returned unchanged.
// If the recipient is no longer pending, the message is shown as finished, even if other recipients still wait.
func (m Message) ForRecipient(q url.Values) Message {
	i := m.Detail.findRecipient(cmp.Or(q.Get("recipient"), q.Get("address"), q.Get("words")))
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

// findRecipient returns the index of the first recipient that one of the words of a search names, or -1.
func (d *MessageDetail) findRecipient(words string) int {
	for word := range strings.FieldsSeq(words) {
		if !IsAddress(word) {
			word = "*" + word + "*"
		}
		pattern, err := CompileAddress(word)
		if d == nil || err != nil {
			continue
		}
		if i := slices.IndexFunc(d.Recipients, func(r Recipient) bool { return pattern.MatchString(r.Address) }); i >= 0 {
			return i
		}
	}
	return -1
}

// Tracked is the reply to a search in the tracking records.
type Tracked struct {
	Items []Message `json:"items"`          // the newest first
	More  bool      `json:"more,omitempty"` // older messages may match too
	Next  mail.ID   `json:"next,omitzero"`  // with more: the parameter "before" that continues the search
	// the search took too long, and has stopped at next although the list is not full
	TimedOut bool `json:"timed_out,omitempty"`
	// words were not compared with subjects, because tracking-subjects is false
	NoSubjects bool `json:"no_subjects,omitempty"`
	// members that did not reply; mail that only they know is missing
	Unreachable []string `json:"unreachable_members,omitempty"`
	// time of the oldest record
	Since mail.Time `json:"since,omitzero"`
}

// DescribeGaps returns a sentence for each reason why the result may lack messages that are newer than Next.
func (t *Tracked) DescribeGaps() (gaps []string) {
	if len(t.Unreachable) > 0 {
		gaps = append(gaps, strings.Join(t.Unreachable, " and ")+" did not reply. Mail that no other member has recorded is missing.")
	}
	if t.NoSubjects {
		gaps = append(gaps, "Subjects were not searched, because tracking-subjects is false.")
	}
	return gaps
}
