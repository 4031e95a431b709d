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

// Plan is the result of a dry run. It shows an operator how much delivered mail a resubmit request would send again,
// and what would be missing (the gaps), before the request is made. A dry run makes the same decisions as the command
// Advance does for a real request (see decider), but only counts them. It assumes that no time passes and that no
// member comes up. Its requests are not stored, so they have no numbers.
//
// Mail that a shadow server would send in place of an unavailable member is counted separately, in one shadow request
// for each unavailable member.
type Plan struct {
	Request tables.Request   // with its counts, gaps, and the members that would serve it or be waited for
	Shadows []tables.Request // shadow servers would send these parts in place of an unavailable member
	Rate    int              // the request would send at most this many messages per second
}

// Messages returns how many messages would be created.
func (p *Plan) Messages() (n int) {
	n = p.Request.Counts.Messages
	for _, s := range p.Shadows {
		n += s.Counts.Messages
	}
	return n
}

// Time returns how long this would take at the rate.
func (p *Plan) Time() time.Duration {
	return time.Duration(p.Messages()) * time.Second / time.Duration(max(p.Rate, 1))
}

// PlanRequest does a dry run of the request that RequestAdd would create. If stop
// returns true, the plan ends there, and its request is not Scanned.
func PlanRequest(t tables.Tables, c command.RequestAdd, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	r, refusal := parseRequest(t, c, now)
	if refusal != nil {
		return Plan{}, refusal
	}
	return planRequest(t, r, now, stop)
}

// PlanActivation is like PlanRequest, for the result of RequestOfActivation.
func PlanActivation(t tables.Tables, r tables.Request, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	return planRequest(t, r, now, stop)
}

// planRequest does the dry run of a request that was checked, but is not stored.
func planRequest(t tables.Tables, r tables.Request, now mail.Time, stop func() bool) (Plan, *mail.Reply) {
	d, refusal := newDecider(t, &r, now)
	if refusal != nil {
		return Plan{}, refusal
	}
	d.planned = &plannedSends{recipients: map[uint64]struct{}{}, envelopes: map[mail.ID][]string{}}

	r.Created, r.State = now, tables.RequestRunning
	p := Plan{Rate: t.Params().ResubmitRate}
	if r.Rate != 0 {
		p.Rate = min(p.Rate, r.Rate)
	}

	// A member that was removed without handing over its delivered mail has a shadow request from the start.
	for _, part := range lostParts(t, r, now) {
		p.Shadows = append(p.Shadows, shadowRequest(&r, part))
	}

	for !r.Scanned && !stop() {
		found := nextDeliveries(t, &r, planRows)
		for i, m := range readMessages(t, found) {
			if m != nil {
				p.add(d, d.decide(m, found[i].recipients))
			}
		}
	}
	p.Request = r
	return p, nil
}

// planRows is how many deliveries are looked at between two calls of stop.
const planRows = 500

// add counts a choice, the decision about the deliveries of one message, as Advance would when it carries it out. It also notes
// the recipients in d.planned, so that a later choice does not count them again.
func (p *Plan) add(d *decider, c choice) {
	r := d.request
	switch {
	case len(c.matched) == 0: // the request asks for no delivery of this message
		return
	case c.source.waits():
		countSkipped(r, c)
		countWaiting(r, c, d.now)
		return
	}
	if c.source.onBehalf != 0 { // a shadow server sends the message in place of that member
		r = p.shadowRequestFor(r, c)
	}

	count(r, c)
	countPlanned(r, c, len(c.recipients))
	if c.mayRecur() {
		d.planned.add(c.origin, c.recipients)
	}

	// Advance would leave large groups of recipients to later entries, so they are expanded here.
	for groups := c.groups; len(groups) > 0; {
		var next []directory.Resolved
		wasSent := func(addressKey string) bool { return d.wasSentKey(&c, addressKey) }
		next, groups = directory.Expand(d, groups, command.RecipientsPerRow, wasSent)
		var recipients []tables.Recipient
		for _, x := range next {
			if d.request.Wants(d.Tables, x) {
				recipients = append(recipients, resubmissionTo(x))
			}
		}
		countPlanned(r, c, len(recipients))
		d.planned.add(c.origin, recipients)
	}

	// If the original envelope was looked up in the directory again, a later choice must not repeat that.
	if c.resolvedAgain && c.sends() {
		d.planned.envelopes[c.origin] = append(d.planned.envelopes[c.origin], c.envelope...)
	}
}

// countPlanned counts a message to n recipients that would be created.
func countPlanned(r *tables.Request, c choice, n int) {
	if n > 0 {
		r.Counts.Messages++
		r.Counts.Sent += n
		r.CountServed(c.source.member, n)
		r.Counts.Bytes += c.message.Content.Size
	}
}

// shadowRequestFor returns the shadow request that counts a choice. It is added if
// needed.
func (p *Plan) shadowRequestFor(r *tables.Request, c choice) *tables.Request {
	i := slices.IndexFunc(p.Shadows, func(s tables.Request) bool { return s.OnBehalfOf == c.source.onBehalf })
	if i < 0 {
		i = len(p.Shadows)
		part := lostPart{member: c.source.onBehalf, start: r.Start, end: r.End}
		p.Shadows = append(p.Shadows, shadowRequest(r, part))
	}
	return &p.Shadows[i]
}

// mayRecur reports whether a later choice of the plan can be about the same original message. That is not so for
// most mail, which has one delivery. The plan does not remember such mail, so that its memory does not grow with it.
func (c *choice) mayRecur() bool {
	isOnlyDelivery := c.origin == c.message.ID && len(c.message.Recipients) == 1
	return !isOnlyDelivery || c.resolvedAgain || c.sent.exists
}

// plannedSends stands in for the messages that a plan does not create: later
// choices of the same plan must not send to the same recipients again.
type plannedSends struct {
	recipients map[uint64]struct{}  // see hashSend; a collision would only make a count too small by one
	envelopes  map[mail.ID][]string // envelope recipients that were resolved again
}

func hashSend(origin mail.ID, addressKey string) uint64 {
	return xxhash.Sum64String(string(origin[:]) + addressKey)
}

func (s *plannedSends) add(origin mail.ID, recipients []tables.Recipient) {
	for i := range recipients {
		s.recipients[hashSend(origin, directory.AddressKey(recipients[i].Address))] = struct{}{}
	}
}

func (s *plannedSends) has(origin mail.ID, addressKey string) bool {
	if s == nil {
		return false
	}
	_, ok := s.recipients[hashSend(origin, addressKey)]
	return ok
}
