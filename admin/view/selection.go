package view

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Selection finds the messages that an administrator's filter selects, in one snapshot of the replicated state.
// Lists and changes both use it, so that a change affects the messages that a list with the same filter shows.
// The state can have millions of delivered messages, so a Selection reads the smallest index that fits the filter.
//
// A message is active while it has pending recipients. Then it is finished, and is in the Safety Net. A message is
// selected if it meets all these conditions:
//
//  1. It meets the conditions for the whole message, such as sender and size.
//  2. It has one of the wanted states. Without states it must be active, unless Filter.IncludesFinished.
//  3. One and the same recipient meets all conditions for recipients. The reason of a quarantine can stand in for
//     that recipient's reply.
type Selection struct {
	api.Filter
	Names    Names
	view     *tables.View
	now      mail.Time
	requests []uint64 // the resubmit request of the filter, and its parts that other members serve

	// Subaddresses makes the recipient anna@ also select anna+shop@. It's on by
	// default, and turned off for changes that could harm mail nobody named.
	Subaddresses bool

	isTracking bool // the messages are tracking records, whose times the caller compares
	patterns
}

// NewSelection returns a selection. If the filter names an object that does not exist, such as a
// message or a database, it returns an error.
func NewSelection(v *tables.View, f api.Filter) (s *Selection, err error) {
	s = &Selection{Filter: f, Names: NamesOf(v), view: v, now: v.Tables.Applied().Time, Subaddresses: true}
	if s.patterns, err = compilePatterns(f); err != nil {
		return nil, err
	}

	if err := s.checkNames(); err != nil {
		return nil, err
	}
	if err := api.CheckInterval(f.Newer, f.Older, s.now); err != nil {
		return nil, err
	}
	if err := api.CheckInterval(f.Start, f.End, s.now); err != nil {
		return nil, err
	}

	for _, id := range f.IDs {
		if _, err := FindMessage(v, id); err != nil {
			return nil, err
		}
	}
	if f.Request != 0 {
		r, err := FindRequest(v, RequestID(f.Request))
		if err != nil {
			return nil, err
		}
		s.requests = append([]uint64{r.ID}, r.Children...)
	}

	return s, nil
}

// SelectRecords returns a selection for tracking records. It selects finished messages too. The caller must compare
// the IDs, because a record outlives its message, and Newer and Older, because a rejection has several times.
func SelectRecords(v *tables.View, f api.Filter) (*Selection, error) {
	f.IDs = nil
	s, err := NewSelection(v, f)
	if err == nil {
		s.isTracking = true
	}
	return s, err
}

// checkNames returns an error if the filter names an unknown queue, database or member. Otherwise a
// misspelled name would select nothing, which looks as if there was no mail.
func (s *Selection) checkNames() (err error) {
	queues := make([]mail.QueueKey, len(s.Queues))
	for i, name := range s.Queues {
		if queues[i], err = QueueName(s.view, string(name)); err != nil {
			return err
		}
	}
	s.Queues = queues

	if s.Database != "" {
		if _, existed := s.view.LastActivation(s.Database); !existed { // the Safety Net may have the mail of a removed one
			return api.NotFoundf("database %q not found; for other queues, use the \"queue\" filter", s.Database)
		}
	}

	isMember := func(id mail.MemberID) bool { return s.Names.Matches(id, s.Member) }
	if s.Member != "" && !slices.ContainsFunc(slices.Collect(maps.Keys(s.Names)), isMember) {
		return api.NotFoundf("member %q not found", s.Member)
	}
	return nil
}

// Messages returns the selected messages. They are in the order of their IDs, unless the filter
// has IDs or a Message-ID.
func (s *Selection) Messages() iter.Seq[*tables.Message] {
	return func(yield func(*tables.Message) bool) {
		for m := range s.candidates() {
			if s.Match(m) && !yield(m) {
				return
			}
		}
	}
}

// candidates returns the messages in the smallest index that contains all selected ones.
func (s *Selection) candidates() iter.Seq[*tables.Message] {
	switch {
	case len(s.IDs) > 0:
		return func(yield func(*tables.Message) bool) {
			for _, id := range s.IDs {
				if m, ok := s.view.Message(id); ok && !yield(m) {
					return
				}
			}
		}
	case s.MessageID != "":
		return s.view.ByMessageID(s.MessageID)
	case s.ActiveOnly():
		return activeByID(s.view)
	case s.Request != 0: // its messages were created before it ended
		r, _ := s.view.Request(s.Request)
		first := mail.NewID(max(r.Created, s.Newer.Of(s.now)), 0, 0)
		return stopAfter(s.view.Messages(first), r.Done())
	default:
		// The ID contains the time when the message was accepted. Parts of a message to a large
		// group get their IDs later, so only the start of the walk can be limited, not its end.
		return s.view.Messages(mail.NewID(s.Newer.Of(s.now), 0, 0))
	}
}

// stopAfter ends a walk in the order of IDs at the first message that was created after the time last. If
// last is 0, it does not end the walk early.
func stopAfter(messages iter.Seq[*tables.Message], last mail.Time) iter.Seq[*tables.Message] {
	return func(yield func(*tables.Message) bool) {
		for m := range messages {
			isTooNew := last != 0 && m.ID.Time() > last
			if isTooNew || !yield(m) {
				return
			}
		}
	}
}

// activeByID returns the unfinished messages in the order of their IDs. Their index has a sorted part for each primary
// server, so activeByID merges these parts.
func activeByID(v *tables.View) iter.Seq[*tables.Message] {
	return func(yield func(*tables.Message) bool) {
		type head struct {
			m    *tables.Message
			next func() (*tables.Message, bool)
		}

		var heads []head
		for member := range v.Members() {
			next, stop := iter.Pull(v.Active(member.ID))
			defer stop()
			if m, ok := next(); ok {
				heads = append(heads, head{m: m, next: next})
			}
		}

		for len(heads) > 0 {
			least := 0
			for i := range heads {
				if slices.Compare(heads[i].m.ID[:], heads[least].m.ID[:]) < 0 {
					least = i
				}
			}

			h := &heads[least]
			if !yield(h.m) {
				return
			}
			var ok bool
			if h.m, ok = h.next(); !ok {
				heads = slices.Delete(heads, least, least+1)
			}
		}
	}
}

// Match reports whether a message is selected.
func (s *Selection) Match(m *tables.Message) bool {
	address := strings.TrimPrefix(m.Trace.ClientAddress(), "IPv6:")
	switch {
	case !s.matchTexts(m, s.addressesOf),
		s.Client != "" && s.Client != m.Trace.Client.Name && !strings.EqualFold(s.Client, address),
		s.MessageID != "" && !hasMessageID(m, s.MessageID),
		!s.isTracking && !s.isWithin(m.Accepted, s.Newer, s.Older),
		m.Content.Size < s.SizeMin,
		s.SizeMax != 0 && m.Content.Size > s.SizeMax,
		s.Request != 0 && !slices.Contains(s.requests, m.Request),
		s.Member != "" && !s.Names.Matches(m.Primary, s.Member) && !s.Names.Matches(m.Shadow, s.Member):
		return false
	}
	return s.matchState(m) && (s.matchAnyRecipient(m) || s.matchQuarantine(m))
}

// isWithin reports whether a time is at start or later, and before end. Both limits are optional.
func (s *Selection) isWithin(at mail.Time, start, end api.Moment) bool {
	return at >= start.Of(s.now) && (end.IsZero() || at < end.Of(s.now))
}

func (s *Selection) matchState(m *tables.Message) bool {
	if len(s.States) == 0 {
		return s.isTracking || s.IncludesFinished() || m.Active()
	}

	state := StateOf(m, s.now)
	return slices.ContainsFunc(s.States, func(wanted api.State) bool {
		switch wanted {
		case api.StateAll, state:
			return true
		case api.StateActive:
			return m.Active()
		case api.StateNoShadow:
			return m.Active() && m.Shadow == 0
		case api.StateFewHolders:
			return m.Active() && m.Risks.FewHolders
		case api.StateLost:
			return m.Lost()
		case api.StateUnrouted:
			return m.Unrouted()
		}
		hasState := func(r tables.Recipient) bool { return api.State(r.State.String()) == wanted }
		return slices.ContainsFunc(m.Recipients, hasState)
	})
}

// hasRecipientFilter reports whether the filter has conditions for a single recipient.
func (s *Selection) hasRecipientFilter() bool {
	return s.recipient != nil || s.Database != "" || len(s.Queues) > 0 || s.reason != nil || s.SelectsDeliveries()
}

// matchAnyRecipient reports whether one recipient meets all conditions for recipients.
func (s *Selection) matchAnyRecipient(m *tables.Message) bool {
	isSelected := func(r tables.Recipient) bool { return s.MatchRecipient(&r) }
	// An address of the envelope has no recipient of its own if another address leads to the same mailbox.
	isNamed := func(address string) bool {
		return s.isTracking && (s.recipient == nil || s.recipient.MatchString(address)) && isSelected(tables.Recipient{Address: address})
	}
	return !s.hasRecipientFilter() || slices.ContainsFunc(m.Recipients, isSelected) || slices.ContainsFunc(m.Envelope.Recipients, isNamed)
}

// MatchRecipient reports whether a recipient of a selected message is selected.
func (s *Selection) MatchRecipient(r *tables.Recipient) bool {
	switch {
	case s.recipient != nil && !s.namesRecipient(r),
		s.Database != "" && !strings.EqualFold(r.Database, s.Database),
		len(s.Queues) > 0 && (r.State == tables.Redirected || !slices.Contains(s.Queues, r.Destination())),
		s.SelectsDeliveries() && (!r.Held() || !s.isWithin(r.Done, s.Start, s.End)), // Held: in the Safety Net
		s.reason != nil && (r.Reply == nil || !s.reason.MatchString(r.Reply.String())):
		return false
	}
	return true
}

// matchQuarantine reports whether the reason in the filter matches that of a quarantine, which
// applies to all recipients of a message.
func (s *Selection) matchQuarantine(m *tables.Message) bool {
	if s.reason == nil || m.Quarantine() == "" || !s.reason.MatchString("quarantine: "+m.Quarantine()) {
		return false
	}
	return s.withoutReason().matchAnyRecipient(m)
}

func (s *Selection) withoutReason() *Selection {
	c := *s
	c.reason = nil
	return &c
}

// Within returns the selection to use for the recipients of a selected message. If the message was
// selected by the reason of its quarantine, the recipients need not match this reason.
func (s *Selection) Within(m *tables.Message) *Selection {
	if s.matchQuarantine(m) {
		return s.withoutReason()
	}
	return s
}

// HasOtherRecipients reports whether a selected message has pending recipients that the filter
// does not select.
func (s *Selection) HasOtherRecipients(m *tables.Message) bool {
	s = s.Within(m)
	isOther := func(r tables.Recipient) bool { return r.State == tables.Pending && !s.MatchRecipient(&r) }
	mayGetMore := m.Status == tables.StatusExpanding // the members of a group are still being added
	return s.hasRecipientFilter() && (mayGetMore || slices.ContainsFunc(m.Recipients, isOther))
}
