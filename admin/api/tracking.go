package api

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Message tracking lets administrators find out what happened to a message.
// Members keep tracking records for longer than the messages themselves, and
// also keep them for rejected mail.

// ForRecipient narrows m to the recipient that matches the search filter in q,
// so that search results show that recipient's outcome instead of the whole
// message's. If several match, it uses the [WorstRecipient]. If the recipient is
// no longer pending, the message is shown as finished even if other recipients
// are still queued, and its LastError is the recipient's last reply, or empty if
// delivery succeeded. If q doesn't match any recipient, m is returned unchanged.
func (m Message) ForRecipient(q url.Values) Message {
	matches := m.Detail.findRecipients(cmp.Or(q.Get("recipient"), q.Get("address"), q.Get("search")))
	if len(matches) == 0 {
		return m
	}

	r := WorstRecipient(matches)
	detail := *m.Detail
	detail.Recipients = []Recipient{r}
	m.Detail = &detail
	m.FirstRecipient = r.Address
	if r.State == StatePending {
		return m
	}

	m.State = StateSafetyNet // all finished messages have this state
	m.Finished = r.Done
	m.LastError = ""
	if r.Reply != nil && r.State != StateDelivered && r.State != StateRelayed {
		m.LastError = r.Reply.String()
	}

	return m
}

// WorstRecipient returns the first recipient with the worst result, so that a
// one-line summary doesn't hide a failure. recipients must not be empty.
func WorstRecipient(recipients []Recipient) Recipient {
	return slices.MaxFunc(recipients, func(a, b Recipient) int { return cmp.Compare(a.severity(), b.severity()) })
}

// severity ranks r's result. Higher is worse.
func (r Recipient) severity() int {
	switch r.State {
	case StateDelivered, StateRelayed:
		if r.ResubmitState == "" || r.ResubmitState == StateDelivered {
			return 0
		}
		return 1
	case StateRedirected:
		return 1
	case StatePending:
		return 2
	}
	return 3
}

// findRecipients returns the recipients that match any of the space-separated
// search terms in words, possibly more than once. A subaddress such as
// anna+shop@example.org also matches by its base address, anna@example.org. d
// may be nil.
func (d *MessageDetail) findRecipients(words string) (matches []Recipient) {
	for word := range strings.FieldsSeq(words) {
		if !IsAddress(word) {
			word = "*" + word + "*"
		}
		pattern, err := CompileAddress(word)
		if d == nil || err != nil {
			continue
		}
		for _, r := range d.Recipients {
			if pattern.MatchString(r.Address) || slices.ContainsFunc(r.BaseAddresses, pattern.MatchString) {
				matches = append(matches, r)
			}
		}
	}
	return matches
}

// Tracked is the response to GET /v1/tracking.
type Tracked struct {
	Items []Message `json:"items"`          // newest first
	More  bool      `json:"more,omitempty"` // whether there may be older matches
	Next  mail.ID   `json:"next,omitzero"`  // if more is set, the "before" parameter for the next page
	// Whether the search timed out before filling the page. The next field says
	// where it stopped.
	TimedOut bool `json:"timed_out,omitempty"`
	// Whether subjects were excluded from the search because the
	// tracking-subjects parameter is false.
	NoSubjects bool `json:"no_subjects,omitempty"`
	// Members that didn't respond. Mail recorded only on those members is
	// missing from the results.
	Unreachable []string `json:"unreachable_members,omitempty"`
	// Time of the oldest tracking record.
	Since mail.Time `json:"since,omitzero"`
}

// DescribeGaps returns a sentence for each reason why the results may be
// incomplete, other than there being more pages.
func (t *Tracked) DescribeGaps() (gaps []string) {
	if len(t.Unreachable) > 0 {
		gaps = append(gaps, strings.Join(t.Unreachable, " and ")+" did not respond. Mail recorded only there is not shown.")
	}
	if t.NoSubjects {
		gaps = append(gaps, "Subjects were not searched because tracking-subjects is false.")
	}
	return gaps
}
