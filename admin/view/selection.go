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

// Selection finds the messages that match a filter in one snapshot of the
// replicated state. It's used both for listing messages and for changing them,
// so a change affects the same messages that the corresponding list shows. The
// state can hold millions of delivered messages, so Selection scans the
// smallest index that covers the filter.
//
// A message matches if all of the following are true:
//
//   - It meets the message-level conditions, such as sender and size.
//   - It's in one of the requested states. If none are given, it must be active
//     (have pending recipients), unless the filter selects by ID, Message-ID,
//     resubmit request or delivery time.
//   - A single recipient meets all of the recipient-level conditions. The
//     reason condition can match either that recipient's last reply or the
//     message's quarantine reason.
type Selection struct {
	// The filter selects messages accepted in [Newer, Older) and delivered in
	// [Start, End). Each bound's Resolve method returns an absolute time, or 0
	// if the bound is unset.
	api.Filter
	Names    Names
	view     *tables.View
	now      mail.Time
	requests []uint64 // IDs of the filter's resubmit request and its children (shadow requests)

	// Subaddresses makes the recipient filter anna@ also match anna+shop@. It
	// defaults to true. Callers turn it off for changes that could harm mail
	// the administrator didn't name.
	Subaddresses bool
	// IsBrief lets Messages save time with [tables.Tables.DecodeBrief].
	IsBrief bool
	// IsWhole makes a selection by ID match and return each message's [Whole].
	IsWhole bool
	// After is a pagination cursor. Messages only returns higher IDs.
	After mail.ID

	isTracking       bool // matching tracking records; see NewTrackingSelection
	byRecipientState bool // States is a recipient-level condition; see ForRecipientsOf
	// The filter's compiled text conditions.
	patterns
}

// NewSelection returns a Selection of the messages in v that match f. It
// returns an error if f has an invalid pattern or time range, or refers to an
// object that doesn't exist, such as a message or database.
func NewSelection(v *tables.View, f api.Filter) (s *Selection, err error) {
	s = &Selection{Filter: f, Names: NamesOf(v), view: v, now: v.Tables.Applied().Time, Subaddresses: true}
	if s.patterns, err = compilePatterns(f); err != nil {
		return nil, err
	}

	if err := s.checkNames(); err != nil {
		return nil, err
	}
	if err := api.CheckInterval(f.NewerThan, f.OlderThan, s.now); err != nil {
		return nil, err
	}
	if err := api.CheckInterval(f.Start, f.End, s.now); err != nil {
		return nil, err
	}

	for _, id := range f.IDs {
		if _, err := LookupMessage(v, id); err != nil {
			return nil, err
		}
	}
	if f.Request != 0 {
		r, err := LookupRequest(v, RequestID(f.Request))
		if err != nil {
			return nil, err
		}
		s.requests = append([]uint64{r.ID}, r.Children...)
	}

	return s, nil
}

// NewTrackingSelection is like NewSelection, but is for matching tracking
// records. Use it with Match rather than Messages, which only scans the
// replicated state. It includes finished messages by default.
//
// The selection ignores three conditions, which the caller must check itself.
// One is f.IDs, because NewSelection would reject the ID of a message that no
// longer exists. The others are f.NewerThan and f.OlderThan, because a rejection record
// can have several timestamps.
func NewTrackingSelection(v *tables.View, f api.Filter) (*Selection, error) {
	f.IDs = nil
	s, err := NewSelection(v, f)
	if err == nil {
		s.isTracking = true
	}
	return s, err
}

// checkNames returns an error if the filter refers to an unknown queue,
// database or member. Otherwise a typo would look like an empty result. It also
// resolves s.Queues to full queue keys.
func (s *Selection) checkNames() (err error) {
	queues := make([]mail.QueueKey, len(s.Queues))
	for i, name := range s.Queues {
		if queues[i], err = QueueName(s.view, string(name)); err != nil {
			return err
		}
	}
	s.Queues = queues

	// "queue list" shows a suspended application like a queue.
	if i := slices.IndexFunc(queues, func(k mail.QueueKey) bool { return k.Kind() == mail.QueueApplication }); i >= 0 {
		if len(queues) > 1 || s.Application != "" {
			return api.BadRequestf("%s cannot be combined with another queue or application", queues[i])
		}
		s.Application, s.Queues = queues[i].Name(), nil
	}

	if s.Database != "" {
		// LastActivation also finds removed databases, whose mail may still be
		// in the Safety Net.
		if _, existed := s.view.LastActivation(s.Database); !existed {
			return api.NotFoundf("database %q not found; for other queues, use the \"queue\" filter", s.Database)
		}
	}

	isMember := func(id mail.MemberID) bool { return s.Names.Matches(id, s.Member) }
	if s.Member != "" && !slices.ContainsFunc(slices.Collect(maps.Keys(s.Names)), isMember) {
		return api.NotFoundf("member %q not found", s.Member)
	}
	return nil
}

// Messages returns an iterator over the matching messages. They're sorted by ID
// unless the filter specifies IDs or a Message-ID.
func (s *Selection) Messages() iter.Seq[*tables.Message] {
	return func(yield func(*tables.Message) bool) {
		for m := range s.candidates() {
			if m.ID.Compare(s.After) > 0 && s.Match(m) && !yield(m) {
				return
			}
		}
	}
}

// candidates returns a superset of the matching messages, using the smallest
// suitable index. An ID consists of a creation time, a log index and a counter,
// and sorts in that order, so a scan by ID can skip messages that are too old.
func (s *Selection) candidates() iter.Seq[*tables.Message] {
	switch {
	case len(s.IDs) > 0:
		return func(yield func(*tables.Message) bool) {
			for m := range tables.LoadEach(slices.Values(s.IDs), s.view.Message) {
				if s.IsWhole {
					m = Whole(s.view, m)
				}
				if !yield(m) {
					return
				}
			}
		}
	case s.MessageID != "":
		return s.view.ByMessageID(s.MessageID)
	// The filter's states, or the default if it has none, rule out finished messages.
	case s.ActiveOnly():
		return s.view.ScanActive(s.After, s.decode)
	// The filter selects the messages that the request created, so only scan
	// its lifetime. CompletedAt is zero if it may still create more.
	case s.Request != 0:
		r, _ := s.view.Request(s.Request)
		first := mail.NewID(max(r.Created, s.NewerThan.Resolve(s.now)), 0 /* index */, 0 /* n */)
		return stopAfter(s.view.Messages(first), r.CompletedAt())
	default:
		// Start at the earliest acceptance time wanted. We can't stop at
		// s.Older in the same way, because an ID can be later than the
		// acceptance time. That happens when a message to a large group is
		// split into parts.
		first := mail.NewID(s.NewerThan.Resolve(s.now), 0 /* index */, 0 /* n */)
		return s.view.ScanMessages(first, s.decode)
	}
}

// stopAfter truncates messages, which must be sorted by ID, before the first
// one created after last. A zero last means no limit.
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

// decode returns the message in a row, or nil if it can't match.
func (s *Selection) decode(k, row []byte) *tables.Message {
	if !s.MayMatch(row) {
		return nil
	}

	// A brief message is enough for the other conditions.
	if s.Subject == "" && s.Search == "" && s.Client == "" && s.IsBrief {
		return s.view.DecodeBrief(k, row)
	}
	return s.view.DecodeMessage(k, row)
}

// Match reports whether m matches the filter.
func (s *Selection) Match(m *tables.Message) bool {
	address := strings.TrimPrefix(m.Trace.ClientAddress(), "IPv6:")
	switch {
	// s.Client can be the client's IP address, or the user or network that its
	// disk space was charged to (Trace.Client).
	case !s.matchTexts(m, s.addressesOf),
		s.Client != "" && s.Client != m.Trace.Client.Name && !strings.EqualFold(s.Client, address),
		s.Application != "" && s.Application != m.Trace.Application,
		s.MessageID != "" && !hasMessageID(m, s.MessageID),
		!s.isTracking && !s.isWithin(m.Accepted, s.NewerThan, s.OlderThan),
		m.Content.Size < s.MinSize,
		s.MaxSize != 0 && m.Content.Size > s.MaxSize,
		s.Request != 0 && !slices.Contains(s.requests, m.Request),
		s.Member != "" && !s.Names.Matches(m.Primary, s.Member) && !s.Names.Matches(m.Shadow, s.Member):
		return false
	}
	return s.matchState(m) && (s.matchAnyRecipient(m) || s.matchQuarantine(m))
}

// isWithin reports whether at is in the interval [start, end). A zero start or
// end leaves that side unbounded.
func (s *Selection) isWithin(at mail.Time, start, end api.Moment) bool {
	return at >= start.Resolve(s.now) && (end.IsZero() || at < end.Resolve(s.now))
}

// matchState reports whether m, or any one of its recipients, is in any of the
// filter's states.
func (s *Selection) matchState(m *tables.Message) bool {
	return s.matchMessageState(m) || slices.ContainsFunc(m.Recipients, func(r tables.Recipient) bool { return s.matchRecipientState(&r) })
}

func (s *Selection) matchRecipientState(r *tables.Recipient) bool {
	return slices.Contains(s.States, api.State(r.State.String())) ||
		slices.Contains(s.States, api.StateUnrouted) && r.Destination() == mail.UnroutedQueue
}

// matchMessageState reports whether the filter's states select m as a whole,
// by the one that StateOf returns or a broader one such as api.StateActive.
func (s *Selection) matchMessageState(m *tables.Message) bool {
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
		case api.StateUnderReplicated:
			return m.Active() && m.Risks.UnderReplicated
		case api.StateLost:
			return m.Lost()
		}
		return false
	})
}

// hasRecipientFilter reports whether the filter has any recipient-level conditions.
func (s *Selection) hasRecipientFilter() bool {
	return s.recipient != nil || s.Database != "" || len(s.Queues) > 0 || s.reason != nil || s.SelectsDeliveries() || s.byRecipientState
}

// matchAnyRecipient reports whether some recipient of m meets all of the
// recipient-level conditions, or there are no such conditions.
func (s *Selection) matchAnyRecipient(m *tables.Message) bool {
	isSelected := func(r tables.Recipient) bool { return s.MatchRecipient(&r) }
	// When tracking, try the envelope addresses too, because m.Recipients has
	// only one entry for addresses that resolve to the same mailbox. We don't
	// know where such an address was delivered, so it fails any condition on
	// the database or reply. It must also match s.recipient directly, whereas
	// isSelected alone would accept a subaddress.
	matchAddr := func(address string) bool {
		return s.isTracking && (s.recipient == nil || s.recipient.MatchString(address)) && isSelected(tables.Recipient{Address: address})
	}
	return !s.hasRecipientFilter() || slices.ContainsFunc(m.Recipients, isSelected) || slices.ContainsFunc(m.OwnEnvelope(), matchAddr)
}

// MatchRecipient reports whether r meets all of the recipient-level conditions.
// If the filter has a delivery time range (SelectsDeliveries), r must have been
// delivered in that range and still be in the Safety Net. A Redirected
// recipient has been replaced by another, so it's in no queue.
func (s *Selection) MatchRecipient(r *tables.Recipient) bool {
	switch {
	case s.recipient != nil && !s.matchRecipientAddress(r),
		s.byRecipientState && !s.matchRecipientState(r),
		s.Database != "" && !strings.EqualFold(r.Database, s.Database),
		len(s.Queues) > 0 && (r.State == tables.Redirected || !slices.Contains(s.Queues, r.Destination())),
		s.SelectsDeliveries() && (!r.InSafetyNet() || !s.isWithin(r.Done, s.Start, s.End)),
		s.reason != nil && (r.Reply == nil || !s.reason.MatchString(Reply(r.Reply).String())):
		return false
	}
	return true
}

// matchQuarantine reports whether a mail filter quarantined m for a reason that
// matches s.reason, and some recipient meets the remaining conditions. A
// quarantine applies to all of a message's recipients. Its reason is matched as
// it's displayed, with a "quarantine: " prefix.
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

// ForRecipientsOf returns the Selection to use when calling MatchRecipient on
// the recipients of the matching message m. If m matched on its quarantine
// reason, the result omits the reason condition. If it matched only on some
// recipients' state, the result selects just the recipients in that state.
func (s *Selection) ForRecipientsOf(m *tables.Message) *Selection {
	c := *s
	c.byRecipientState = len(s.States) > 0 && !s.matchMessageState(m)
	if s.matchQuarantine(m) {
		c.reason = nil
	}
	return &c
}

// HasOtherRecipients reports whether the matching message m has pending
// recipients that the filter doesn't select, or may get some later.
func (s *Selection) HasOtherRecipients(m *tables.Message) bool {
	s = s.ForRecipientsOf(m)
	isOther := func(r tables.Recipient) bool { return r.State == tables.Pending && !s.MatchRecipient(&r) }
	mayGetMore := m.Status == tables.StatusExpanding // a group is still being expanded
	return s.hasRecipientFilter() && (mayGetMore || slices.ContainsFunc(m.Recipients, isOther))
}
