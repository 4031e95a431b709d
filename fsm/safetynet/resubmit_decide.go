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

// A decider works out what a resubmit request should do with the deliveries
// that its scan finds. For each message, it:
//
//  1. Picks out the deliveries that match the request, except those that are
//     exempt because the activated database copy is known to have them.
//  2. Chooses the source, the member that will send the message. This is
//     normally the primary server. If that's unavailable, the shadow server or
//     another member sends it from a Shadow Safety Net. The source must be
//     running and have the content. If no member qualifies, the deliveries
//     either wait or are lost.
//  3. Skips the matched deliveries that shouldn't or can't be repeated, such as
//     those to a removed mailbox or those that a prior send covers: this
//     request has already sent the message to that mailbox, or another is still
//     sending it (resubmit_sent.go). The rest are selected.
//
// A decider never modifies the state. Advance carries out its choices and a
// Plan only counts them, so dry runs agree with real requests.
type decider struct {
	tables.Tables
	request          *tables.Request
	now              mail.Time
	resubmitTo       directory.Resolved // mailbox that replaces all recipients (request.ResubmitTo), or zero
	healthyMailboxes tables.NameSet     // mailboxes that replication has kept in sync; used by isExempt
	// compared lists the mailboxes found to be identical on both copies before
	// a planned activation. It's used by isExempt.
	compared tables.Compared
	// unresponsive lists the members that aren't responding to the leader, even
	// if they're still marked Up. It only affects selectSender, and is empty in
	// a dry run.
	unresponsive []mail.MemberID
	unrestoredBy *activation // if non-nil, only select mail that this activation failed to restore

	// resolveAgain makes a Shadow Safety Net send a message to whatever its
	// original envelope resolves to now, rather than to its previous
	// recipients. For example, mail to a group goes to the group's current
	// members. It's enabled by shadow-resubmit-recipients=original.
	resolveAgain  bool
	resolvedCount int // recipients resolved again so far; hasCapacity limits this per log entry

	// awaitFetch is true while a running member may still fetch missing
	// content, so deliveries should wait for it rather than become a gap.
	// resumeWaiting clears it after a timeout.
	awaitFetch bool

	resubmitted resubmittedIDs // cache for loadPriorSends
	planned     *plannedSends  // what a dry run would have sent so far; nil in a real request
}

// newDecider returns a decider for r. It returns a rejection if r.ResubmitTo no
// longer resolves to a mailbox, or if the request identified by
// r.UnrestoredRequest has expired.
func newDecider(t tables.Tables, r *tables.Request, now mail.Time) (d *decider, rejection *mail.Reply) {
	// Helpdesk requests, requests for bounced mail and requests for the mail
	// that an activation failed to restore never resolve the envelope again,
	// since the result could include mailboxes that they must not reach.
	keepsRecipients := r.OwnMail || r.Bounced || r.UnrestoredRequest != 0
	d = &decider{
		Tables:           t,
		request:          r,
		now:              now,
		healthyMailboxes: loadHealthyMailboxes(t, r),
		resolveAgain:     t.Params().ShadowResubmitRecipients == params.OriginalRecipients && !keepsRecipients,
		awaitFetch:       true,
	}
	if r.Exemption != nil && r.Exemption.ComparedBefore != 0 {
		d.compared = t.Compared(r.Database, r.Exemption.Copy)
	}
	if r.UnrestoredRequest != 0 {
		root, ok := t.Request(r.UnrestoredRequest)
		if !ok {
			return d, mail.Replyf(550, "5.1.0", "request %d has expired; select its mail with --recipient", r.UnrestoredRequest)
		}
		d.unrestoredBy = loadActivation(t, root, now)
	}
	if r.ResubmitTo != "" {
		d.resubmitTo, rejection = resolveResubmitTo(t, r.ResubmitTo)
	}
	return d, rejection
}

// A choice is a decider's result for one message.
type choice struct {
	message *tables.Message
	// origin is the originally accepted message. It's message.ID, unless
	// message is a resubmission or part of a group expansion.
	origin          mail.ID
	matchedIndexes  []int // indexes of the recipients that match the request
	selectedIndexes []int // subset of matchedIndexes that isn't skipped
	source          source
	// prior holds what earlier resubmissions already cover: each mailbox's
	// sendState, and the envelope addresses that were resolved again.
	prior priorSends

	// The message to create. There is none if recipients and groups are both empty.
	recipients    []tables.Recipient
	groups        []directory.GroupRef // too large for one log entry; expanded later
	envelope      []string
	resolvedAgain bool // recipients come from resolving the original envelope

	// Counts of skipped deliveries, by reason.
	alreadySent int // already sent, or being sent, to the mailbox
	underway    int // subset of alreadySent that another request is still sending (pendingInOtherRequest)
	moved       int // the mailbox moved to another database
	removed     int // the mailbox was removed
	external    int // the address is now external
	aliased     int // the address is now an alias
	reused      int // the mailbox was removed and added again
	relaySkips  tables.RelaySkips

	aliases []tables.RequestAlias // deliveries counted in aliased or reused whose owners may be missing the message
}

func (c *choice) sends() bool { return len(c.recipients) > 0 || len(c.groups) > 0 }

// addRecipient adds rc to the new message and its envelope, due for delivery at now.
func (c *choice) addRecipient(rc tables.Recipient, now mail.Time) {
	rc.NextAttempt, rc.Resubmitted = now, true
	rc.DeliveredBefore = c.wasDeliveredTo(rc.Address)
	c.recipients = append(c.recipients, rc)
	if address := cmp.Or(rc.Original, rc.Address); !slices.Contains(c.envelope, address) {
		c.envelope = append(c.envelope, address)
	}
}

// wasDeliveredTo reports whether the mailbox at address has ever accepted the message.
func (c *choice) wasDeliveredTo(address string) bool {
	return slices.ContainsFunc(c.message.Recipients, func(rc tables.Recipient) bool {
		hasAccepted := rc.State == tables.Delivered || rc.DeliveredBefore
		return rc.Address == address && hasAccepted
	})
}

// matchingIndexes returns those of m's deliveries that the request applies to.
// indexes lists the elements of m.Recipients to consider, or is nil for all of them.
func (d *decider) matchingIndexes(m *tables.Message, indexes []int) (matched []int) {
	if indexes == nil {
		for i := range m.Recipients {
			indexes = append(indexes, i)
		}
	}

	for _, i := range indexes {
		if !matches(d.Tables, d.request, m, i) || d.isExempt(&m.Recipients[i]) {
			continue
		}
		if d.unrestoredBy == nil || d.unrestoredBy.isMissing(m, i) {
			matched = append(matched, i)
		}
	}
	return matched
}

// decide returns the choice for m's deliveries; see matchingIndexes for indexes.
// If the source must wait, the caller sends nothing, even if the choice has
// recipients.
func (d *decider) decide(m *tables.Message, indexes []int) choice {
	c := choice{message: m, origin: tables.OriginOf(m), matchedIndexes: d.matchingIndexes(m, indexes)}
	if len(c.matchedIndexes) == 0 {
		return c
	}

	// Choose the sending member first, because the recipients can depend on
	// whether it's standing in for the primary server.
	c.source = d.chooseSource(m)
	c.prior = d.loadPriorSends(c.origin)
	switch {
	case d.request.Relay.Relayed:
		d.selectRelayed(&c)
	case d.request.ResubmitTo != "":
		d.selectResubmitTo(&c)
	case m.WasRedirected, len(d.PolicyFor(m).Recipients) > 0, d.resolveAgain && d.hasReusedAddress(&c):
		d.selectSameRecipients(&c)
	case c.source.mustWait() && d.resolveAgain:
		// The recipients depend on whether a Shadow Safety Net ends up sending
		// the message, so choose them once the wait is over.
		c.selectedIndexes = c.matchedIndexes
		return c
	case c.source.onBehalfOf != 0 && d.resolveAgain:
		d.selectFromEnvelope(&c)
	default:
		d.selectSameRecipients(&c)
	}

	if !c.sends() { // everything was skipped, so there's no wait and no gap
		c.source.state = nothingToSend
	}
	// Nothing can be sent, but keep selectedIndexes so that those deliveries
	// are counted as lost.
	if c.source.state == contentLost {
		c.recipients, c.groups = nil, nil
	}
	return c
}

// A source identifies the member that will resubmit a message, or the reason none can.
type source struct {
	state  sourceState
	member mail.MemberID // the new message's primary server, or the member to wait for
	// onBehalfOf is the member that should have sent the message from its
	// Primary Safety Net but can't. It's set if a Shadow Safety Net is used
	// instead, or if the content is lost. It stays zero if another member
	// merely sends the message because the primary server is draining or lacks
	// the content.
	onBehalfOf mail.MemberID
}

type sourceState int

const (
	nothingToSend   sourceState = iota // no deliveries matched, or all were skipped
	ready                              // member can send the message now
	waitsForPrimary                    // member is the primary server, and only recently went down
	waitsForContent                    // no running member can send it, but the awaited member may provide the content
	contentLost                        // no member has the content
)

// mustWait reports whether the message has to wait for s.member.
func (s source) mustWait() bool { return s.state == waitsForPrimary || s.state == waitsForContent }

// chooseSource picks the member that will resubmit m. It prefers the primary
// server, and falls back to a Shadow Safety Net.
func (d *decider) chooseSource(m *tables.Message) source {
	s := d.Settings()
	primary := s.Member(m.Primary)
	isRemoved := primary == nil || primary.IsRetired()

	switch {
	case isRemoved || m.LostPrimary != 0:
		// The primary server was removed without handing over the message. If
		// the message has been reassigned since, LostPrimary identifies the
		// removed member.
		return d.shadowSource(m)
	case m.Status == tables.StatusShadowOnly:
		// The message has expired from the Primary Safety Net.
		return d.shadowSource(m)
	case slices.Contains(d.request.Unresponsive, m.Primary):
		// The administrator chose not to wait for the primary server.
		return d.shadowSource(m)
	case primary.Draining:
		// A draining member may be down for maintenance. That isn't a failure,
		// so don't wait for it or treat this as a send from the Shadow Safety
		// Net. Continue below, where selectSender will prefer another member.
	case !primary.Up && d.now < primary.Since.Add(s.Params.UnresponsivePrimaryTimeout):
		// It only recently went down and may come back.
		return source{state: waitsForPrimary, member: primary.ID}
	case !primary.Up:
		return d.shadowSource(m)
	}

	if id := d.selectSender(m, m.Primary, m.Shadow); id != 0 {
		return source{state: ready, member: id}
	}
	return d.sourceWithoutContent(m, 0 /* onBehalf */)
}

// shadowSource returns the source for a message whose Primary Safety Net can't
// be used. m.Primary is still the second choice of sender, because the message
// may have been reassigned to a working member (see LostPrimary).
func (d *decider) shadowSource(m *tables.Message) source {
	onBehalf := cmp.Or(m.LostPrimary, m.Primary)
	if id := d.selectSender(m, m.Shadow, m.Primary); id != 0 {
		return source{state: ready, member: id, onBehalfOf: onBehalf}
	}
	return d.sourceWithoutContent(m, onBehalf)
}

// selectSender returns a running (Up) member that has m's content, or zero if
// there is none. It tries the preferred members in order, then picks any other,
// spreading the load by content ID. Even a preferred member is only used as a
// last resort if it's draining (which makes CanDeliver and InService false),
// isn't responding to the leader, or was named as unresponsive in the request.
func (d *decider) selectSender(m *tables.Message, preferred ...mail.MemberID) mail.MemberID {
	s := d.Settings()
	isUnresponsive := func(mb *tables.Member) bool {
		return slices.Contains(d.request.Unresponsive, mb.ID) || slices.Contains(d.unresponsive, mb.ID)
	}

	for _, id := range preferred {
		mb := s.Member(id)
		if mb == nil || !mb.CanDeliver() {
			continue
		}
		if mb.HasContent(m) && !isUnresponsive(mb) {
			return id
		}
	}

	var candidates, lastResort []mail.MemberID
	for i := range s.Members {
		switch mb := &s.Members[i]; {
		case !mb.Up || mb.IsRetired():
		case mb.Witness: // witnesses never deliver mail
		case mb.IsFullyDrained(): // has handed over all its mail, and could be removed at any time
		case !mb.HasContent(m):
		case mb.InService() && !isUnresponsive(mb):
			candidates = append(candidates, mb.ID)
		default:
			lastResort = append(lastResort, mb.ID)
		}
	}
	return cmp.Or(queue.PickMember(candidates, m.Content.ID), queue.PickMember(lastResort, m.Content.ID))
}

// sourceWithoutContent returns the source for a message that no running member can
// send. Lost mail becomes a gap, which the request never retries, so we wait as
// long as some member may still provide the content. onBehalf is zero unless
// the primary server has already been ruled out.
func (d *decider) sourceWithoutContent(m *tables.Message, onBehalf mail.MemberID) source {
	if id := d.likelyContentProvider(m); id != 0 {
		return source{state: waitsForContent, member: id, onBehalfOf: onBehalf}
	}
	return source{state: contentLost, onBehalfOf: cmp.Or(onBehalf, m.Primary)}
}

// likelyContentProvider returns the member that's most likely to provide m's
// missing content, or zero if there's none worth waiting for.
func (d *decider) likelyContentProvider(m *tables.Message) mail.MemberID {
	s := d.Settings()
	var downWithContent, down, up mail.MemberID // first member found in each category, among those required to store m

	// If the content is marked as lost, no current member has it.
	if !m.Lost() {
		for i := range s.Members {
			switch mb := &s.Members[i]; {
			case mb.IsRetired() || !mb.MustStore(m):
			case !mb.Up && mb.HasContent(m) && downWithContent == 0:
				downWithContent = mb.ID
			case !mb.Up && down == 0:
				down = mb.ID
			case mb.Up && up == 0:
				up = mb.ID
			}
		}
	}

	// A member that's down may have the content even if it never reported it.
	if id := cmp.Or(downWithContent, down); id != 0 {
		return id
	}

	// So may a member that was excluded when "boundary recover" rebuilt the
	// cluster after a lost majority, and hasn't rejoined yet.
	if s.Boundary.Recovery != nil {
		if id := findFormerHolder(d.Tables, m); id != 0 {
			return id
		}
	}

	// A running member may still fetch the content. If a witness has it, it
	// isn't lost, so we keep waiting even after the timeout.
	if d.awaitFetch || isOnlyOnWitness(s, m) {
		return up
	}
	return 0
}

// selectSameRecipients addresses the new message to the previous recipients. It
// skips removed mailboxes, addresses that have become aliases or been reused, and
// recipients covered by an earlier resubmission. It also skips mailboxes that
// have moved to another database, unless the request asks for specific
// recipients or for unrestored mail, and doesn't name a database.
func (d *decider) selectSameRecipients(c *choice) {
	followsMailbox := (len(d.request.Recipients) > 0 || d.unrestoredBy != nil) && d.request.Database == ""

	for _, i := range c.matchedIndexes {
		rc := &c.message.Recipients[i]
		database, ok := d.currentDatabase(rc)
		switch {
		case directory.IsAlias(directory.ForResolved(d, rc.IsSubaddress), rc.Address):
			// The alias may point to a different person, and delivering to the
			// old address would make the server create an ownerless mailbox.
			c.aliased++
			d.reportSkipped(c, rc, false /* isReused */)
		case !ok:
			c.removed++
		case !tables.SameName(database, rc.Database) && !followsMailbox:
			c.moved++
		case d.IsReused(c.message, rc.Address, rc.IsSubaddress):
			c.reused++
			d.reportSkipped(c, rc, true /* isReused */)
		// Either an earlier resubmission covers this mailbox, or this request
		// has already resolved its envelope address again in
		// selectFromEnvelope.
		case d.hasPriorSend(c, rc.Address) || !c.message.WasRedirected && c.prior.hasHandledEnvelopeOf(rc):
			c.alreadySent++
			if c.prior.recipients[directory.AddressKey(rc.Address)] == pendingInOtherRequest {
				c.underway++
			}
		default:
			c.selectedIndexes = append(c.selectedIndexes, i)
			// Use the database's current name, in case it has been renamed.
			c.addRecipient(tables.Recipient{
				Address:       rc.Address,
				Detail:        rc.Detail,
				IsSubaddress:  rc.IsSubaddress,
				Original:      rc.Original,
				Database:      database,
				Via:           rc.Via,
				IsReplicated:  d.isReplicated(rc),
				KeepsDatabase: rc.KeepsDatabase && tables.SameName(database, rc.Database),
			}, d.now)
		}
	}
}

// reportSkipped lists rc in c.aliases if the activated copy may not have the
// message. Unlike isExempt, isReplicated allows no safety margin, so it only
// suppresses the warning, and never causes a delivery to be skipped.
func (d *decider) reportSkipped(c *choice, rc *tables.Recipient, isReused bool) {
	if !d.isReplicated(rc) {
		c.aliases = append(c.aliases, tables.RequestAlias{Address: rc.Address, First: rc.Done, Last: rc.Done, IsReused: isReused})
	}
}

// hasReusedAddress reports whether any matched delivery's address may have a new owner.
func (d *decider) hasReusedAddress(c *choice) bool {
	return slices.ContainsFunc(c.matchedIndexes, func(i int) bool {
		rc := &c.message.Recipients[i]
		return d.IsReused(c.message, rc.Address, rc.IsSubaddress)
	})
}

// currentDatabase returns the database where rc's mail now belongs, or false if
// there is none. A redirect overrides the directory, except in a request that
// restores particular mailboxes wherever they are.
func (d *decider) currentDatabase(rc *tables.Recipient) (string, bool) {
	selectsMailboxes := len(d.request.Recipients) > 0 && d.request.Database == "" && d.unrestoredBy == nil
	if chosen, ok := d.SharedDatabase(rc.Database); ok && rc.KeepsDatabase && !selectsMailboxes {
		return chosen.Name, true
	}
	return directory.MailboxDatabase(directory.ForResolved(d, rc.IsSubaddress), rc.Address)
}

// selectResubmitTo addresses the new message to the request's ResubmitTo
// mailbox, which receives each original message only once.
func (d *decider) selectResubmitTo(c *choice) {
	to := d.resubmitTo
	if d.hasPriorSend(c, to.Address) {
		c.alreadySent = len(c.matchedIndexes)
		if c.prior.recipients[directory.AddressKey(to.Address)] == pendingInOtherRequest {
			c.underway = c.alreadySent
		}
		return
	}
	c.selectedIndexes = c.matchedIndexes
	c.addRecipient(resubmissionTo(to), d.now)
}

// selectFromEnvelope addresses the new message to whatever the original
// envelope resolves to now. A request does this once per envelope recipient,
// however many deliveries that recipient produced. As with any message, groups
// that are too large for one log entry are expanded later.
func (d *decider) selectFromEnvelope(c *choice) {
	// Count the deliveries that another request is still sending. They may yet
	// fail, and a nonzero count stops clearUnsent from concluding that this
	// request restored all the missing mail.
	remaining := slices.DeleteFunc(slices.Clone(c.matchedIndexes), func(i int) bool {
		return c.prior.recipients[directory.AddressKey(c.message.Recipients[i].Address)] == pendingInOtherRequest
	})
	c.underway = len(c.matchedIndexes) - len(remaining)
	c.alreadySent = c.underway

	envelope := slices.DeleteFunc(d.originalEnvelope(c), func(address string) bool {
		return slices.Contains(c.prior.envelope, address)
	})
	if len(envelope) == 0 {
		c.alreadySent = len(c.matchedIndexes)
		return
	}

	c.selectedIndexes, c.resolvedAgain = remaining, true
	const relay = true // also resolve external addresses, so that we can count them
	var found []directory.Resolved
	found, c.groups = directory.Resolve(d, envelope, relay, command.RecipientsPerRow)
	d.resolvedCount += len(found)

	// IsReplicated suppresses the warning if a resubmission fails. The new
	// recipients don't correspond one-to-one to the old deliveries, so only set
	// it if the activated copy has all of those.
	mayBeMissing := slices.ContainsFunc(c.matchedIndexes, func(i int) bool { return !d.isReplicated(&c.message.Recipients[i]) })
	for _, x := range found {
		if x.Kind == directory.ToRelay {
			c.external++
		}
		// Keep only the mailboxes that match the request's database and
		// recipient filters, and that can't have a new owner.
		if d.request.SelectsResolved(d.Tables, x) && !d.hasPriorSend(c, x.Address) && !d.IsReused(c.message, x.Address, x.IsSubaddress) {
			rc := resubmissionTo(x)
			rc.IsReplicated = !mayBeMissing
			c.addRecipient(rc, d.now)
		}
	}
	// Replace the envelope that addRecipient built. It must list every address
	// that we resolved, even those that produced no recipients, since that's
	// how the request knows not to resolve them again.
	c.envelope = envelope
}

// originalEnvelope returns the envelope recipients with which the message was
// accepted. Mail to a large group is split into several messages, and only
// their Parent has the envelope. If the parent has been deleted, we fall back
// to the matched deliveries' recipients.
func (d *decider) originalEnvelope(c *choice) []string {
	if e := c.message.Envelope.Recipients; len(e) > 0 {
		return slices.Clone(e)
	}
	if parent, ok := d.Message(c.message.Parent); ok {
		return slices.Clone(parent.Envelope.Recipients)
	}

	var known []string
	for _, i := range c.matchedIndexes {
		rc := &c.message.Recipients[i]
		if a := cmp.Or(rc.Original, rc.Address); !slices.Contains(known, a) {
			known = append(known, a)
		}
	}
	return known
}

// resubmissionTo converts a mailbox from the directory into a recipient for a
// resubmitted message.
func resubmissionTo(x directory.Resolved) tables.Recipient {
	rc := tables.Recipient{Address: x.Address, Detail: x.Detail, IsSubaddress: x.IsSubaddress,
		Database: x.Database, Via: x.Via, Resubmitted: true}
	if x.Original != x.Address {
		rc.Original = x.Original
	}
	return rc
}
