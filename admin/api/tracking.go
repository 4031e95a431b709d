package api

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Tracking answers the question "what became of this mail?". Members keep a record of each message for longer
// than the message itself, and also of mail that they have rejected.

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
		isNamed := func(r Recipient) bool {
			return pattern.MatchString(r.Address) || slices.ContainsFunc(r.BaseAddresses, pattern.MatchString)
		}
		if i := slices.IndexFunc(d.Recipients, isNamed); i >= 0 {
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
		gaps = append(gaps, strings.Join(t.Unreachable, " and ")+" did not respond. Mail recorded only there is not shown.")
	}
	if t.NoSubjects {
		gaps = append(gaps, "Subjects were not searched because tracking-subjects is false.")
	}
	return gaps
}
