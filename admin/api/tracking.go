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

// ForRecipient narrows m to the first recipient that matches the search filter
// in q, so that search results show that recipient's outcome instead of the
// whole message's. If the recipient is no longer pending, the message is shown
// as finished even if other recipients are still queued, and its Reason is the
// recipient's last reply, or empty if delivery succeeded. If q doesn't match
// any recipient, m is returned unchanged.
func (m Message) ForRecipient(q url.Values) Message {
	i := m.Detail.findRecipient(cmp.Or(q.Get("recipient"), q.Get("address"), q.Get("search")))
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

	m.State = StateSafetyNet // all finished messages have this state
	m.Finished = r.Done
	m.LastError = ""
	if r.Reply != nil && r.State != StateDelivered && r.State != StateRelayed {
		m.LastError = r.Reply.String()
	}

	return m
}

// findRecipient returns the index of the first recipient that matches one of
// the space-separated search terms in words. A subaddress such as
// anna+shop@example.org also matches by its base address, anna@example.org. It
// returns -1 if there's no match or d is nil.
func (d *MessageDetail) findRecipient(words string) int {
	for word := range strings.FieldsSeq(words) {
		if !IsAddress(word) {
			word = "*" + word + "*"
		}
		pattern, err := CompileAddress(word)
		if d == nil || err != nil {
			continue
		}
		isNamed := func(r Recipient) bool {
			return pattern.MatchString(r.Address) || slices.ContainsFunc(r.BaseAddresses, pattern.MatchString)
		}
		if i := slices.IndexFunc(d.Recipients, isNamed); i >= 0 {
			return i
		}
	}
	return -1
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
