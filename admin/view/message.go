package view

import (
	"cmp"
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file builds the API's descriptions of stored messages. Message returns
// the summary used in lists. Detail adds the recipients and history, which are
// only included for a single message or on request.

// LookupMessage returns the message with the given ID. If there is none, it
// returns a not-found error that suggests possible reasons.
func LookupMessage(v *tables.View, id mail.ID) (*tables.Message, error) {
	m, ok := v.Message(id)
	if !ok {
		return nil, api.NotFoundf(
			"message %s not found: it was never accepted here, or its hold time has expired; "+
				"\"mailraft message track %s\" may have a record", id, id)
	}
	return m, nil
}

// StateOf returns m's state as shown in the API, such as api.StateReady. If
// several states apply, the first case below wins.
func StateOf(m *tables.Message, now mail.Time) api.State {
	switch {
	case !m.Active():
		return api.StateSafetyNet
	case m.WaitsForContent():
		return api.StateWaiting
	case m.IsSuspended(tables.AsPoison):
		return api.StatePoison
	case m.Suspension != nil:
		return api.StateSuspended
	// Any other status of an active message means that a group is still being
	// expanded into its recipients.
	case m.Status != tables.StatusQueued:
		return api.StateExpanding
	}

	for i := range m.Recipients {
		r := &m.Recipients[i]
		// A recipient only counts as deferred once it has had an attempt.
		isDue := r.Attempts == 0 || r.NextAttempt <= now
		if r.State == tables.Pending && isDue {
			return api.StateReady
		}
	}
	return api.StateDeferred
}

// Message returns a summary of m. It leaves the Detail field nil. Reason is the
// reply for the last recipient in the list that has one and wasn't delivered or
// relayed, unless m is poison or quarantined.
func Message(v *tables.View, m *tables.Message, n Names, now mail.Time) api.Message {
	doc := api.Message{
		ID:              m.ID,
		State:           StateOf(m, now),
		Sender:          m.Envelope.ReversePath,
		Size:            m.Content.Size,
		MessageID:       m.Fields.MessageID,
		Subject:         m.Fields.Subject,
		Application:     m.Trace.Application,
		Accepted:        m.Accepted,
		Finished:        m.Finished,
		Primary:         n.Name(m.Primary),
		Shadow:          n.Name(m.Shadow),
		RecipientsTotal: len(m.Recipients),
		Origin:          m.Origin,
		Request:         RequestID(m.Request),
		Parent:          m.Parent,
		UnderReplicated: m.Risks.UnderReplicated,
		Acknowledged:    m.Status == tables.StatusAcknowledged,
	}

	for i := range m.Recipients {
		r := &m.Recipients[i]
		if i == 0 {
			doc.FirstRecipient = r.Address
		}
		if r.State != tables.Pending {
			doc.RecipientsDone++
		}
		if next := NextAttempt(v, m, r); next != 0 && (doc.NextAttempt == 0 || next < doc.NextAttempt) {
			doc.NextAttempt = next
		}
		if r.State == tables.Failed || r.State == tables.Expired || r.State == tables.ResubmitFailed {
			doc.RecipientsFailed++
		}
		if r.Reply != nil && r.State != tables.Delivered && r.State != tables.Relayed {
			doc.LastError = Reply(r.Reply).String()
		}
	}
	if doc.NextAttempt == 0 {
		doc.Suspension = describeSuspension(v, m)
	}

	switch {
	case m.IsSuspended(tables.AsPoison):
		doc.LastError = "poison: " + m.Suspension.Text
	case m.IsSuspended(tables.ByFilter):
		doc.LastError = "quarantine: " + m.Suspension.Text
	}
	return doc
}

// NextAttempt returns when m's recipient r is due, or zero if it's finished or suspended.
func NextAttempt(v *tables.View, m *tables.Message, r *tables.Recipient) mail.Time {
	if r.State != tables.Pending || m.Suspension != nil || v.Settings().Holds(m.LaneIn(r.Destination())) {
		return 0
	}
	return r.NextAttempt
}

// describeSuspension says how an administrator has suspended one of m's pending
// recipients, or returns "" if they haven't.
func describeSuspension(v *tables.View, m *tables.Message) string {
	if m.IsSuspended(tables.ByOperator) {
		return strings.TrimSuffix("the message is suspended: "+m.Suspension.Text, ": ")
	}

	for r := range m.PendingRecipients() {
		lane := m.LaneIn(r.Destination())
		for s := range v.Suspensions() {
			if s.Key.Covers(lane.Queue) || s.Key == mail.QueueApplication.Key(lane.Application) {
				name := cmp.Or(string(s.Key), "all delivery")
				return strings.TrimSuffix(name+" is suspended by "+cmp.Or(s.By, "an administrator")+": "+s.Reason, ": ")
			}
		}
	}
	return ""
}

// Detail returns m's recipients, history and other details that Message omits.
// Envelope lists the addresses that the sender gave, and Recipients those that
// we deliver to after resolving aliases and groups.
func Detail(v *tables.View, m *tables.Message, n Names) *api.MessageDetail {
	detail := &api.MessageDetail{
		Content:       m.Content.ID,
		Checksum:      fmt.Sprintf("%016x", m.Content.Sum),
		Date:          m.Fields.Date,
		Client:        m.Trace.ClientAddress(),
		RewrittenFrom: m.Envelope.RewrittenFrom,
		ForwardedID:   m.Trace.Forwarded.ID,
		User:          m.Trace.User,
		AuthorDomain:  m.Trace.AuthorDomain,
		Webhook:       m.Envelope.Webhook,
		Helo:          m.Trace.Helo,
		Session:       m.Trace.Session,
		EnvelopeID:    m.Envelope.EnvelopeID,
		Return:        m.Envelope.Return.String(),
		EightBit:      m.Envelope.EightBit,
		UTF8:          m.Envelope.UTF8,
		Quarantine:    m.Quarantine(),
		Envelope:      append([]string{}, m.Envelope.Recipients...),
		Holders:       n.Names(m.Holders),
		Pieces:        m.Pieces,
		Recipients:    []api.Recipient{},
		Events:        Events(m, n),
		Expires:       expiryOf(v, m),
		ShadowOnly:    m.Status == tables.StatusShadowOnly,
	}
	if m.IsSuspended(tables.AsPoison) {
		detail.Poison = m.Suspension
	}

	resubmitted := map[string]*tables.Recipient{} // in the latest resubmission, by address
	for x := range v.Resubmissions(m.ID) {
		detail.Resubmitted = append(detail.Resubmitted, x.ID)
		for i := range x.Recipients {
			resubmitted[x.Recipients[i].Address] = &x.Recipients[i]
		}
	}

	for i := range m.Recipients {
		r := &m.Recipients[i]
		detail.Recipients = append(detail.Recipients, api.Recipient{
			Address:       r.Address,
			Original:      r.Original,
			BaseAddresses: baseAddresses(v, r),
			Via:           r.Via,
			Destination:   string(r.Destination()),
			State:         api.State(r.State.String()),
			Attempts:      r.Attempts,
			NextAttempt:   NextAttempt(v, m, r),
			Done:          r.Done,
			Reply:         Reply(r.Reply),
			Remote:        r.Remote,
			Copy:          r.Copy,
			Activation:    r.Activation,
			Notify:        m.RequestedDSN(r).Notify.String(),
			ORCPT:         m.RequestedDSN(r).ORCPT,
			To:            describeRedirect(m, r),
			Duplicate:     r.Duplicate,
		})
		if latest := resubmitted[r.Address]; latest != nil {
			detail.Recipients[i].ResubmitState, detail.Recipients[i].Duplicate = api.State(latest.State.String()), latest.Duplicate
		}
	}

	return detail
}

// expiryOf returns the earliest time at which m will expire from the queue or,
// if it's finished, from the Safety Net. An outage or an open resubmit request
// can postpone this. It returns zero for suspended mail and failure events,
// which never expire.
func expiryOf(v *tables.View, m *tables.Message) mail.Time {
	switch {
	case !m.Active():
		return m.HoldStart().Add(v.Params().SafetyNetHoldTime)
	case m.Suspension != nil, v.Settings().HoldsApplication(m.Trace.Application), m.IsEvent() && !m.Envelope.IsUpdate:
		return 0
	}
	// Mail gets a grace period before bouncing when its queue is resumed. With
	// EveryQueue, BounceTime only counts a grace period that applies to all
	// queues, so the result is never too late for any of m's recipients.
	return v.Settings().BounceTime(m, mail.EveryQueue)
}

// describeRedirect returns the address and destination that r was redirected
// to. It returns "" if r wasn't redirected, or if the new address was already
// one of m's recipients.
func describeRedirect(m *tables.Message, r *tables.Recipient) string {
	if r.RedirectedTo < 1 || r.RedirectedTo > len(m.Recipients) {
		return ""
	}
	to := &m.Recipients[r.RedirectedTo-1] // 1-based, so that 0 can mean none
	return to.Address + " in " + string(to.Destination())
}

// Events returns m's tracking history.
func Events(m *tables.Message, n Names) []api.Event {
	list := make([]api.Event, 0, len(m.Events))
	for _, e := range m.Events {
		list = append(list, api.Event{
			Time:      e.At,
			Event:     api.EventName(e.Kind.String()),
			Message:   m.ID,
			Member:    n.Name(e.Member),
			Recipient: e.Recipient,
			Server:    e.Server,
			TLS:       e.TLS,
			Text:      directory.HideLogins(e.Text),
			Times:     e.Times,
		})
	}
	return list
}

// Reply returns a stored reply without any login that it quotes, or nil if r is nil.
func Reply(r *mail.Reply) *mail.Reply {
	if r == nil {
		return nil
	}
	shown := *r
	shown.Text = directory.HideLogins(r.Text)
	return &shown
}
