package safetynet

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// Plan is the result of a dry run of a resubmit request. It shows an
// administrator how much mail the request would send, and which periods would
// be missing (its gaps).
//
// A dry run uses the same decider as Advance. Advance carries out its choices,
// whereas a dry run only counts them. It assumes that no time passes and no
// member comes back up. Its requests aren't stored, so their IDs are zero.
type Plan struct {
	Request tables.Request   // includes counts, gaps, and the members it would use or wait for
	Shadows []tables.Request // mail that would be sent on behalf of unavailable members
	Rate    int              // maximum messages per second
}

// Messages returns the number of messages that the request and its shadow
// requests would create.
func (p *Plan) Messages() (n int) {
	n = p.Request.Counts.Messages
	for _, s := range p.Shadows {
		n += s.Counts.Messages
	}
	return n
}

// Duration returns how long resubmission would take at p.Rate.
func (p *Plan) Duration() time.Duration {
	return time.Duration(p.Messages()) * time.Second / time.Duration(max(p.Rate, 1))
}

// PlanRequest performs a dry run of the request that RequestAdd would create
// for c, or returns a rejection if c is invalid. If stop returns true, the dry
// run ends early and Plan.Request.Scanned is false.
func PlanRequest(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	r, rejection := parseRequest(t, c, now)
	if rejection != nil {
		return Plan{}, rejection
	}
	return planRequest(t, r, now, stop)
}

// PlanActivation is like PlanRequest, but for a request returned by
// NewActivationRequest.
func PlanActivation(t tables.Tables, r tables.Request, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	return planRequest(t, r, now, stop)
}

// planRequest performs a dry run of a request that has been validated but not
// stored. r.Gaps already covers expired and purged mail. The decider's request
// field points to our copy of r, where p.add accumulates the counts.
func planRequest(t tables.Tables, r tables.Request, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	d, rejection := newDecider(t, &r, now)
	if rejection != nil {
		return Plan{}, rejection
	}
	d.planned = &plannedSends{recipients: map[uint64]struct{}{}, envelopes: map[mail.ID][]string{}}

	r.Created, r.State = now, tables.RequestRunning
	p := Plan{Rate: t.Params().ResubmitRate}
	if r.Rate != 0 {
		p.Rate = min(p.Rate, r.Rate)
	}

	// Like addRequest, start with a shadow request for each member that was
	// removed without handing over its delivered mail.
	for _, part := range lostParts(t, r, now) {
		p.Shadows = append(p.Shadows, shadowRequest(&r, part))
	}

	for !r.Scanned && !stop() {
		found := nextDeliveries(t, &r, planBatchSize)
		for i, m := range readMessages(t, found) {
			if m != nil {
				p.add(d, d.decide(m, found[i].recipientIndexes))
			}
		}
	}
	p.Request = r
	return p, nil
}

// planBatchSize is the number of deliveries to scan between calls to stop.
const planBatchSize = 500

// add counts the choice made for one message, just as Advance would when
// carrying it out. It also records the recipients in d.planned, so that the
// decider doesn't choose them again.
func (p *Plan) add(d *decider, c choice) {
	r := d.request
	switch {
	case len(c.matchedIndexes) == 0:
		return
	// No member can send the message yet, so count its deliveries as waiting,
	// except those that are skipped anyway, such as for a removed mailbox.
	case c.source.mustWait():
		countSkipped(r, c)
		countWaiting(r, c, d.now)
		return
	}
	if c.source.onBehalfOf != 0 { // the primary server can't send it, so count it in a shadow request
		r = p.shadowRequestFor(r, c)
	}

	// Count the old deliveries, then the new message.
	countChoice(r, c)
	countPlannedMessage(r, c, len(c.recipients))
	if c.mayRecur() {
		d.planned.add(c.origin, c.recipients)
	}

	// Advance leaves c.groups for later entries, but a dry run must expand them
	// here. Each pass yields one message's worth of members, omitting those
	// that an earlier resubmission or this dry run has covered. The filter
	// comes from d.request, because r may be a shadow request, which only keeps
	// counts.
	for groups := c.groups; len(groups) > 0; {
		var next []directory.Resolved
		wasSent := func(addressKey string) bool { return d.hasPriorSendKey(&c, addressKey) }
		next, groups = directory.Expand(d, groups, command.RecipientsPerRow, wasSent)
		var recipients []tables.Recipient
		for _, x := range next {
			if d.request.SelectsResolved(d.Tables, x) {
				recipients = append(recipients, resubmissionTo(x))
			}
		}
		countPlannedMessage(r, c, len(recipients))
		d.planned.add(c.origin, recipients)
	}

	// A shadow server can be configured to send to whatever the original
	// envelope addresses (c.envelope) resolve to now, such as a group's current
	// members. Record those addresses, because a request resolves each one only
	// once, however many deliveries it produced.
	if c.resolvedAgain && c.sends() {
		d.planned.envelopes[c.origin] = append(d.planned.envelopes[c.origin], c.envelope...)
	}
}

// countPlannedMessage counts a would-be message with n recipients, in r's
// totals and for the member that would send it. It does nothing if n is zero.
func countPlannedMessage(r *tables.Request, c choice, n int) {
	if n > 0 {
		r.Counts.Messages++
		r.Counts.Sent += n
		r.AddServed(c.source.member, n)
		r.Counts.Bytes += c.message.Content.Size
	}
}

// shadowRequestFor returns the shadow request of r in which c should be
// counted, adding it to the plan if necessary.
func (p *Plan) shadowRequestFor(r *tables.Request, c choice) *tables.Request {
	i := slices.IndexFunc(p.Shadows, func(s tables.Request) bool { return s.OnBehalfOf == c.source.onBehalfOf })
	if i < 0 {
		i = len(p.Shadows)
		part := lostPart{member: c.source.onBehalfOf, start: r.Start, end: r.End}
		p.Shadows = append(p.Shadows, shadowRequest(r, part))
	}
	return &p.Shadows[i]
}

// mayRecur reports whether the dry run could encounter the same original
// message (c.origin) again, through another of its deliveries or an earlier
// resubmission of it (c.prior.wasResubmitted). Most mail has a single delivery
// and can't recur, so we save memory by not tracking it.
func (c *choice) mayRecur() bool {
	isOnlyDelivery := c.origin == c.message.ID && len(c.message.Recipients) == 1
	return !isOnlyDelivery || c.resolvedAgain || c.prior.wasResubmitted
}

// plannedSends records what a dry run would have sent, so that it doesn't count
// a recipient twice. A real request gets this from the messages it has created.
type plannedSends struct {
	recipients map[uint64]struct{}  // keyed by hashSend; a collision only undercounts by one
	envelopes  map[mail.ID][]string // envelope recipients already resolved again, by original message
}

// hashSend identifies the sending of the original message origin to one address.
func hashSend(origin mail.ID, addressKey string) uint64 {
	return xxhash.Sum64String(string(origin[:]) + addressKey)
}

func (s *plannedSends) add(origin mail.ID, recipients []tables.Recipient) {
	for i := range recipients {
		s.recipients[hashSend(origin, directory.AddressKey(recipients[i].Address))] = struct{}{}
	}
}

// has reports whether the message origin would already have been sent to
// addressKey. It returns false if s is nil, as it is in a real request.
func (s *plannedSends) has(origin mail.ID, addressKey string) bool {
	if s == nil {
		return false
	}
	_, ok := s.recipients[hashSend(origin, addressKey)]
	return ok
}
