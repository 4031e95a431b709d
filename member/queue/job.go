package queue

import (
	"cmp"
	"slices"

	"mailraft/deliver"
	"mailraft/deliver/dsn"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file converts a message's row into a job for package deliver.

// newJob builds the job for those of m's recipients that are due at the given
// destination.
func (q *dueQuery) newJob(m *tables.Message, to deliver.Destination) deliver.Job {
	if q.retry == nil {
		q.retry, q.asOf = q.params.Schedule(), q.v.Applied().Index
	}

	j := deliver.Job{
		ID:                 m.ID,
		AsOf:               q.asOf,
		Content:            m.Content,
		ReversePath:        m.Envelope.ReversePath,
		EightBit:           m.Envelope.EightBit,
		UTF8:               m.Envelope.UTF8,
		MayFold:            m.Envelope.MayFold,
		EnvelopeID:         m.Envelope.EnvelopeID,
		Return:             m.Envelope.Return,
		Trace:              m.Trace,
		Fields:             m.Fields,
		Overlay:            m.Overlay,
		Accepted:           m.Accepted,
		Expires:            q.v.Settings().BounceTime(m, to.Key),
		RetrySchedule:      q.retry,
		Destination:        to,
		TotalRecipients:    len(m.Recipients),
		NullSender:         m.HasNullSender(),
		Faults:             m.Faults,
		EnvelopeRecipients: m.Envelope.Recipients,
		IsDSN:              m.IsDSN(),
		IsOwn:              isOwn(q.v, m),
		Application:        q.v.PolicyFor(m),
	}

	// A contact form or cron job has no other copy of its message. With
	// rewrite-sender, though, the bounce goes to a mailbox that others can read.
	if j.Return == mail.ReturnDefault && m.IsSubmitted() && m.Envelope.RewrittenFrom == "" {
		j.Return = mail.ReturnFull
	}

	if m.Request != 0 { // m is a resubmission, created by this resubmit request
		request, _ := q.v.Request(m.Request)
		j.SuppressDSN = true
		j.Header = m.ResubmitHeader()
		j.ResubmitRequest = m.Request
		j.RequestedAt = request.Created
		j.AllowDuplicates = request.AllowDuplicates
	}
	if j.IsDSN {
		j.ToNotificationHop = to.Key == q.params.NotificationNextHop.Queue()
		j.AlertSender = deliver.AlertSender{Name: dsn.SenderName, Address: q.params.AlertSender}
	}
	// j.Origin isn't the same as m.Origin. It's the message that m resubmits,
	// or that m was split from when a large group was expanded.
	if id := tables.OriginOf(m); id != m.ID {
		j.Origin = id
	}

	j.Recipients = q.dueRecipients(m, to)
	if m.IsEvent() {
		j.Expires = never // see queue.ExpireUpdates
		return j
	}

	if to.Key.Kind() == mail.QueueRelay && j.Application.Name != "" && m.Trace.AuthorDomain == "" {
		hop, _ := directory.SettingsFor(to.Addr, q.v.NextHop)
		j.LacksGrant = len(hop.DKIM) > 0
	}
	if to.Key.Kind() == mail.QueueRelay && !to.IsMX() {
		hop, _ := q.v.NextHop(to.Addr)
		j.RetryRejected = hop.RetryRejected
		if hop.Rate != "" { // so that each transaction waits for its turn
			j.MaxRecipients = cmp.Or(hop.MaxRecipients, deliver.SmartHostRecipients)
		}
		usesDefaultRoute := func(r deliver.Recipient) bool { return !m.Recipients[r.Index].HasDomainRoute }
		j.ToSmartHost = hop.Credential != "" || hop.RetryRejected || slices.ContainsFunc(j.Recipients, usesDefaultRoute)
	}
	addOutlook(q.v, m, &j, q.now)
	return j
}

// dueRecipients returns those of m's recipients that are due at the given destination.
func (q *dueQuery) dueRecipients(m *tables.Message, to deliver.Destination) (due []deliver.Recipient) {
	// redirectedFrom[i] lists the recipients that were redirected to recipient
	// i, directly or indirectly. Their deliveries must finish first.
	redirectedFrom := map[int][]int{}
	for i := range m.Recipients {
		// RedirectedTo is a 1-based index, and zero ends the chain.
		for n := m.Recipients[i].RedirectedTo; n > 0; n = m.Recipients[n-1].RedirectedTo {
			redirectedFrom[n-1] = append(redirectedFrom[n-1], i)
		}
	}

	pending := 0
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if r.State != tables.Pending || r.Destination() != to.Key {
			continue
		}
		pending++
		if r.NextAttempt > q.now {
			continue
		}

		dr := recipientOf(m, i)
		dr.IsFirst = pending == 1
		dr.Attempts = r.Attempts
		dr.RedirectedFrom = redirectedFrom[i]
		// The next three fields express increasing certainty that the mailbox
		// already has the message: an earlier delivery can't be ruled out, the
		// whole message was sent without a clear reply, or a server accepted
		// it.
		dr.MayBeDuplicate = m.Accepted <= q.startedAt || m.MayHaveArrived(r)
		dr.InDoubt = r.InDoubt
		dr.DeliveredBefore = r.DeliveredBefore
		dr.Detail = r.Detail
		dr.Held = r.Held
		if r.IsSubaddress && to.Database != "" {
			dr.BaseAddress = directory.BaseAddress(q.v, r.Address, r.Address /* deliveredTo */)
		}
		dr.RejectionDoubt = r.RejectionDoubt            // why the last rejection wasn't trusted; unrelated to InDoubt
		if to.Key == mail.FailQueue && r.Reply != nil { // this queue only generates bounces, using the stored reply
			dr.Rejection, dr.BouncedByOperator = *r.Reply, r.BouncedByOperator
		}
		due = append(due, dr)
	}
	return due
}

// recipientOf converts m's i'th recipient, filling in only the fields shared by
// deliveries and DSNs.
func recipientOf(m *tables.Message, i int) deliver.Recipient {
	r := &m.Recipients[i]
	return deliver.Recipient{Index: i, Address: r.Address, Original: r.Original, DSN: m.RequestedDSN(r)}
}
