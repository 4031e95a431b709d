package safetynet

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A decider decides about the deliveries that a resubmit request has found. For each message it takes three steps:
//
//  1. It finds the deliveries that the request asks for. These are matched.
//  2. It chooses the source, the member that sends the message again. Normally that is the primary server, which
//     delivered the message and keeps it in its Primary Safety Net. If that member is not available, the message's
//     shadow server or another member sends it on its behalf, from a Shadow Safety Net. The member must have the
//     content. If none qualifies now, the deliveries wait or are lost.
//  3. It skips the matched deliveries that need not or cannot be repeated. The rest are selected.
//
// A decider only reads. The command Advance carries its choices out, and Plan only counts them, so a dry run always
// agrees with the real one.
type decider struct {
	tables.Tables
	request    *tables.Request
	now        mail.Time
	resubmitTo directory.Resolved // mailbox of request.ResubmitTo; zero if it names none
	healthy    tables.NameSet     // mailboxes that need no older mail; see resubmit_spare.go
	compared   tables.Compared    // mailboxes that a switchover has found complete
	silent     []mail.MemberID    // members that do not answer the leader; a dry run knows none
	unrestored *activation        // the activation of request.Unrestored, or nil

	// resolveAgain is true if the parameter shadow-resubmit-recipients is
	// "original". Then a Shadow Safety Net does not send a message to its previous
	// recipients, but to those that the original envelope leads to now.
	resolveAgain bool
	resolved     int // recipients that were resolved again so far

	// awaitFetch is true while a running member that lacks a content may still fetch it. Then deliveries wait for
	// that member instead of being counted as lost, as a gap of the request. resumeWaiting ends this after a timeout.
	awaitFetch bool

	resubmitted resubmittedIDs // finds out which messages were resubmitted before
	planned     *plannedSends  // nil unless this is a dry run
}

// newDecider returns a decider for a request. It refuses if the mailbox that the
// request sends everything to cannot be resolved.
func newDecider(t tables.Tables, r *tables.Request, now mail.Time) (d *decider, refusal *mail.Reply) {
	// The envelope may also lead to mailboxes that these requests must not reach.
	keepsRecipients := r.OwnMail || r.Returned || r.Unrestored != 0
	d = &decider{
		Tables:       t,
		request:      r,
		now:          now,
		healthy:      loadHealthy(t, r),
		resolveAgain: t.Params().ShadowResubmitRecipients == params.OriginalRecipients && !keepsRecipients,
		awaitFetch:   true,
	}
	if r.Spared != nil && r.Spared.ComparedBefore != 0 {
		d.compared = t.Compared(r.Database, r.Spared.Copy)
	}
	if r.Unrestored != 0 {
		root, ok := t.Request(r.Unrestored)
		if !ok {
			return d, mail.Replyf(550, "5.1.0", "request %d has expired; select its mail with --recipient", r.Unrestored)
		}
		d.unrestored = loadActivation(t, root, now)
	}
	if r.ResubmitTo != "" {
		d.resubmitTo, refusal = resolveResubmitTo(t, r.ResubmitTo)
	}
	return d, refusal
}

// choice is the decision about the deliveries of one message.
type choice struct {
	message  *tables.Message
	origin   mail.ID    // the message as it was first accepted; see tables.OriginOf
	matched  []int      // recipients with deliveries that the request asks for
	selected []int      // those of matched that are not skipped
	source   source     // the member that sends the message
	sent     sentBefore // recipients that must be skipped, because they get the message from an earlier resubmission

	// The new message. None is created without recipients and groups.
	recipients    []tables.Recipient
	groups        []directory.GroupRef // too large for one entry; expanded later
	envelope      []string
	resolvedAgain bool // recipients come from the original envelope

	// Numbers of skipped deliveries, by reason.
	already  int // the message was sent to the mailbox, or is being sent
	underway int // part of already: another request is sending it
	moved    int // the mailbox is in another database now
	gone     int // the mailbox was removed
	outside  int // the address leads to another mail system now
	aliased  int // the address is an alias now

	aliases []*tables.Recipient // those of aliased that may lack the message
}

// sends reports whether a new message is created.
func (c *choice) sends() bool { return len(c.recipients) > 0 || len(c.groups) > 0 }

// addRecipient adds a recipient to the new message.
func (c *choice) addRecipient(rc tables.Recipient, now mail.Time) {
	rc.Next, rc.Resubmitted = now, true
	rc.DeliveredBefore = c.wasDeliveredTo(rc.Address)
	c.recipients = append(c.recipients, rc)
	if address := cmp.Or(rc.Original, rc.Address); !slices.Contains(c.envelope, address) {
		c.envelope = append(c.envelope, address)
	}
}

// wasDeliveredTo reports whether a mailbox has accepted the message before.
func (c *choice) wasDeliveredTo(address string) bool {
	return slices.ContainsFunc(c.message.Recipients, func(rc tables.Recipient) bool {
		hasAccepted := rc.State == tables.Delivered || rc.DeliveredBefore
		return rc.Address == address && hasAccepted
	})
}

// decide decides about the deliveries of a message to the given recipients, or to
// all of them if recipients is nil.
func (d *decider) decide(m *tables.Message, recipients []int) choice {
	c := choice{message: m, origin: tables.OriginOf(m)}
	if recipients == nil {
		for i := range m.Recipients {
			recipients = append(recipients, i)
		}
	}

	for _, i := range recipients {
		if !matches(d.Tables, d.request, m, i) || d.isSpared(&m.Recipients[i]) {
			continue
		}
		if d.unrestored == nil || d.unrestored.isMissing(m, i) {
			c.matched = append(c.matched, i)
		}
	}
	if len(c.matched) == 0 {
		return c
	}

	c.source = d.chooseSource(m)
	c.sent = d.findSentBefore(c.origin)
	switch {
	case d.request.ResubmitTo != "":
		d.selectResubmitTo(&c)
	case c.source.waits() && d.resolveAgain:
		// It is not known yet whether a Shadow Safety Net will send this message,
		// and the recipients depend on that. So they are chosen when the wait is
		// over.
		c.selected = c.matched
		return c
	case c.source.onBehalf != 0 && d.resolveAgain:
		d.selectFromEnvelope(&c)
	default:
		d.selectSameRecipients(&c)
	}

	if !c.sends() { // all deliveries were skipped, so there is nothing to wait for, and no gap
		c.source.state = nothingToSend
	}
	if c.source.state == contentLost {
		c.recipients, c.groups = nil, nil
	}
	return c
}

// source says which member sends a message again, or why none can.
type source struct {
	state  sourceState
	member mail.MemberID // it becomes the primary server of the new message, or is waited for
	// onBehalf is the member that should send the message from its Primary Safety Net, but cannot. It is set if a
	// Shadow Safety Net is to send the message instead, or if the content is lost.
	onBehalf mail.MemberID
}

type sourceState int

const (
	nothingToSend   sourceState = iota // no delivery has matched, or all were skipped
	ready                              // the member sends the message
	waitsForPrimary                    // the member is the primary server, and has not been down for long
	waitsForContent                    // no running member has the content, but the member may bring it
	contentLost                        // no member has the content
)

// waits reports whether the message cannot be sent before s.member is available.
func (s source) waits() bool { return s.state == waitsForPrimary || s.state == waitsForContent }

// chooseSource returns the member that sends a message again. Normally that is the primary server, from its Primary
// Safety Net. Otherwise a Shadow Safety Net takes its place.
func (d *decider) chooseSource(m *tables.Message) source {
	s := d.Settings()
	primary := s.Member(m.Primary)
	isRemoved := primary == nil || primary.Retired != 0

	switch {
	case isRemoved || m.LostWith != 0:
		// The primary server was removed, or an earlier one (LostWith) was, without handing over the message.
		return d.shadowSource(m)
	case m.Status == tables.StatusShadowOnly:
		// The message has expired on the primary server.
		return d.shadowSource(m)
	case slices.Contains(d.request.Unresponsive, m.Primary):
		// The operator does not want to wait for the primary server.
		return d.shadowSource(m)
	case primary.Draining:
		// It may be off for maintenance. That is no failure, so another member takes its part below, without a wait.
	case !primary.Up && d.now < primary.Since.Add(s.Params.UnresponsivePrimaryTimeout):
		// It has not been down for long, and may return.
		return source{state: waitsForPrimary, member: primary.ID}
	case !primary.Up:
		return d.shadowSource(m)
	}

	if id := d.findServer(m, m.Primary, m.Shadow); id != 0 {
		return source{state: ready, member: id}
	}
	return d.missingContent(m, 0)
}

// shadowSource returns the source of a message that its primary server cannot send.
func (d *decider) shadowSource(m *tables.Message) source {
	onBehalf := cmp.Or(m.LostWith, m.Primary)
	if id := d.findServer(m, m.Shadow, m.Primary); id != 0 {
		return source{state: ready, member: id, onBehalf: onBehalf}
	}
	return d.missingContent(m, onBehalf)
}

// findServer returns a running member that has the content of a message, or zero. Preferred members come first, in their order. A
// member that is being drained, does not answer the leader (d.silent), or that the operator has named as unresponsive, is only
// chosen if there is no other.
func (d *decider) findServer(m *tables.Message, preferred ...mail.MemberID) mail.MemberID {
	s := d.Settings()
	unresponsive := func(mb *tables.Member) bool {
		return slices.Contains(d.request.Unresponsive, mb.ID) || slices.Contains(d.silent, mb.ID)
	}

	for _, id := range preferred {
		mb := s.Member(id)
		if mb == nil || !mb.CanDeliver() {
			continue
		}
		if mb.Has(m) && !unresponsive(mb) {
			return id
		}
	}

	var good, lastResort []mail.MemberID
	for i := range s.Members {
		switch mb := &s.Members[i]; {
		case !mb.Up || mb.Retired != 0: // it is down or was removed
		case mb.Witness: // a witness only votes and stores, and never delivers
		case mb.IsEmptied(): // a drain has moved all its mail away, so it may be removed at any time
		case !mb.Has(m): // it lacks the content
		case mb.InService() && !unresponsive(mb):
			good = append(good, mb.ID)
		default:
			lastResort = append(lastResort, mb.ID)
		}
	}
	return cmp.Or(queue.PickMember(good, m.Content.ID), queue.PickMember(lastResort, m.Content.ID))
}

// missingContent returns the source of a message whose content no running member can send. A gap is final for the
// request, so the request waits as long as some member may still bring the content. Otherwise the message is lost.
func (d *decider) missingContent(m *tables.Message, onBehalf mail.MemberID) source {
	if id := d.findContentBringer(m); id != 0 {
		return source{state: waitsForContent, member: id, onBehalf: onBehalf}
	}
	return source{state: contentLost, onBehalf: cmp.Or(onBehalf, m.Primary)}
}

// findContentBringer returns the member that is most likely to bring the missing content of a message, or zero. Keeps means that a
// member should store the content, and Has that it is known to do so.
func (d *decider) findContentBringer(m *tables.Message) mail.MemberID {
	s := d.Settings()
	var downWithContent, down, up mail.MemberID // the first member of each kind

	// If the content is marked as lost, none of the present members has it.
	if !m.Lost() {
		for i := range s.Members {
			switch mb := &s.Members[i]; {
			case mb.Retired != 0 || !mb.Keeps(m): // it is not the duty of this member to store the content
			case !mb.Up && mb.Has(m) && downWithContent == 0:
				downWithContent = mb.ID
			case !mb.Up && down == 0:
				down = mb.ID
			case mb.Up && up == 0:
				up = mb.ID
			}
		}
	}

	// A member that is down may have the content, even if it has not reported that.
	if id := cmp.Or(downWithContent, down); id != 0 {
		return id
	}

	// So may a member that has not joined again since "boundary recover". This wait also ends when a running member has
	// fetched the content.
	if s.Boundary.Recovery != nil {
		if id := findOldDisk(d.Tables, m); id != 0 {
			return id
		}
	}

	// A running member may still fetch the content, for example from the witness.
	if d.awaitFetch || isOnlyOnWitness(s, m) {
		return up
	}
	return 0
}

// selectSameRecipients sends the message to its previous recipients. It skips
// mailboxes that were removed, and addresses that have become aliases. It also skips those that are in another database now,
// unless the request restores named mailboxes, wherever they are.
func (d *decider) selectSameRecipients(c *choice) {
	followsMailbox := (len(d.request.Recipients) > 0 || d.unrestored != nil) && d.request.Database == ""

	for _, i := range c.matched {
		rc := &c.message.Recipients[i]
		database, ok := directory.FindDatabase(d, rc.Address)
		switch {
		case directory.IsAlias(d, rc.Address):
			// The server would create a mailbox without an owner for the old address, and the alias may lead to another person.
			c.aliased++
			if !d.isCopied(rc) {
				c.aliases = append(c.aliases, rc)
			}
		case !ok:
			c.gone++
		case !tables.SameName(database, rc.Database) && !followsMailbox:
			c.moved++
		case d.wasSent(c, rc.Address) || c.sent.hasEnvelopeOf(rc):
			c.already++
			if c.sent.recipients[directory.AddressKey(rc.Address)] == sentPending {
				c.underway++
			}
		default:
			c.selected = append(c.selected, i)
			// The database may have been renamed since: use its present name.
			c.addRecipient(tables.Recipient{
				Address:  rc.Address,
				Detail:   rc.Detail,
				Original: rc.Original,
				Database: database,
				Via:      rc.Via,
				IsCopied: d.isCopied(rc),
			}, d.now)
		}
	}
}

// selectResubmitTo sends the message to the one mailbox that the request names,
// once for each original message.
func (d *decider) selectResubmitTo(c *choice) {
	to := d.resubmitTo
	if d.wasSent(c, to.Address) {
		c.already = len(c.matched)
		if c.sent.recipients[directory.AddressKey(to.Address)] == sentPending {
			c.underway = c.already
		}
		return
	}
	c.selected = c.matched
	c.addRecipient(resubmissionTo(to), d.now)
}

// selectFromEnvelope sends the message to the recipients that its original envelope
// leads to now. This happens once for each envelope recipient and request, however
// many deliveries came from it. Groups that are too large for one entry are
// expanded later, like those of any message.
func (d *decider) selectFromEnvelope(c *choice) {
	envelope := slices.DeleteFunc(d.originalEnvelope(c), func(address string) bool {
		return slices.Contains(c.sent.envelope, address)
	})
	if len(envelope) == 0 {
		c.already = len(c.matched)
		return
	}

	c.selected, c.resolvedAgain = c.matched, true
	const relay = true // outside addresses are resolved, too, so that they can be counted
	var found []directory.Resolved
	found, c.groups = directory.Resolve(d, envelope, relay, command.RecipientsPerRow)
	d.resolved += len(found)

	mayBeMissing := slices.ContainsFunc(c.matched, func(i int) bool { return !d.isCopied(&c.message.Recipients[i]) })
	for _, x := range found {
		if x.Kind == directory.ToRelay {
			c.outside++
		}
		if d.request.Wants(d.Tables, x) && !d.wasSent(c, x.Address) {
			rc := resubmissionTo(x)
			rc.IsCopied = !mayBeMissing
			c.addRecipient(rc, d.now)
		}
	}
	c.envelope = envelope
}

// originalEnvelope returns the envelope recipients of the message as it was accepted. Mail to a large group is
// split into several messages (pieces), and only their Parent has the envelope. If the parent was removed, only the
// recipients of the matched deliveries are known.
func (d *decider) originalEnvelope(c *choice) []string {
	if e := c.message.Envelope.Recipients; len(e) > 0 {
		return slices.Clone(e)
	}
	if whole, ok := d.Message(c.message.Parent); ok {
		return slices.Clone(whole.Envelope.Recipients)
	}

	var known []string
	for _, i := range c.matched {
		rc := &c.message.Recipients[i]
		if a := cmp.Or(rc.Original, rc.Address); !slices.Contains(known, a) {
			known = append(known, a)
		}
	}
	return known
}

// resubmissionTo returns the recipient of a new message for a mailbox that the directory has found.
func resubmissionTo(x directory.Resolved) tables.Recipient {
	rc := tables.Recipient{Address: x.Address, Detail: x.Detail, Database: x.Database, Via: x.Via, Resubmitted: true}
	if x.Original != x.Address {
		rc.Original = x.Original
	}
	return rc
}
