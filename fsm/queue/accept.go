package queue

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file decides whether an SMTP client gets a 250 reply for its message.
//
// By the time the receiving member (the primary server) proposes Accept, it has
// stored the content and uploaded it to other members. The command carries a
// submission, which describes the content, envelope and holders.
//
// Unless the parameters relax this, we only accept a message that can survive
// the loss of its primary server: enough Raft voters must be holders, and one
// of the holders must be able to act as the shadow server. We recheck this when
// applying the entry, because membership may have changed since the upload.
//
// Acceptance has two steps. admitSubmission checks the submission without
// changing anything, and createMessage then queues it. The delivery status
// notifications (DSNs) that we generate go through the same steps; see
// admitDSN.

// Accept turns a submission into a queued message and returns its queue ID, or
// rejects it with an SMTP reply. It's idempotent: t.Create (in createMessage)
// and rejectSubmission both store the result under the content ID, so a retried
// command gets the original result and doesn't create a second message.
func Accept(t *tables.Tx, c command.Accept) command.Result {
	s := c.Submission
	if stored, ok := lookupResult(t, s.Content.ID); ok {
		return stored
	}

	// Accepting a salvaged message removes it from the stranded list (see
	// salvage.go), so it's only accepted once even if several disks have it.
	stranded := c.Salvages
	if stranded != nil && !t.IsStranded(stranded.Term, stranded.ID) {
		result := command.Reject(550, "5.5.0", "message %s has already been sent, or is recorded as finished on another disk", stranded.ID)
		return rejectSubmission(t, s.Content.ID, result.Rejected)
	}

	// Expanding groups may have taken a salvaged message over the recipient
	// limit, so exempt it from that check.
	if len(c.Resolved) > 0 {
		s.Envelope.Recipients = []string{c.Resolved[0].Address}
	}
	admitted, rejection := admitSubmission(t, s, (*tables.Member).CanAccept)
	if rejection != nil {
		return rejectSubmission(t, s.Content.ID, rejection)
	}

	if stranded != nil {
		t.DeleteStranded(stranded.Term, stranded.ID)
	}
	return command.Result{ID: createMessage(t, c, admitted)}
}

// admission holds what admitSubmission decided, for use by createMessage.
type admission struct {
	shadow mail.MemberID // zero if there's no shadow server yet
	risks  tables.Risks  // missing redundancy that the parameters allow; a later Protect command restores it

	bouncedRecipients int // see tables.Message.BouncedRecipients
}

// admitSubmission checks whether s can become a message, without modifying the
// state. If not, it returns the reply for the client. maySubmit reports whether
// a member is eligible to be the primary server, which varies because a
// draining member may submit DSNs but not new mail. See "Storing content before
// acceptance" in fsm/DESIGN.md for the rules.
func admitSubmission(t *tables.Tx, s mail.Submission, maySubmit func(*tables.Member) bool) (a admission, rejection *mail.Reply) {
	if rejection = cmp.Or(CheckRecipientCount(s), checkPrimary(t, s, maySubmit)); rejection != nil {
		return a, rejection
	}

	// Make sure the message can survive the loss of a disk. The number of
	// holders it needs depends on the size of the primary server's shard. Too
	// few is only a reason to reject it if the parameters require a shadow
	// server.
	settings := t.Settings()
	p, voters := &settings.Params, settings.Boundary.Voters
	holds := func(id mail.MemberID) bool { return slices.Contains(s.Holders, id) }
	a.risks.UnderReplicated = !settings.HasEnoughHolders(settings.Member(s.Primary).Shard, holds)
	if a.risks.UnderReplicated && p.RequiresShadow() {
		return a, reply.TooFewHolders.Reply(tables.Count(voters, holds), len(voters))
	}

	if !p.ShadowRedundancyEnabled {
		return a, nil
	}
	a.shadow = ChooseShadow(t, s.Primary, s.Content.ID, func(m tables.Member) bool { return holds(m.ID) })
	if a.shadow != 0 || !p.RejectMessageOnShadowFailure {
		return a, nil
	}

	if a.shadow = chooseFallbackShadow(t, s); a.shadow == 0 {
		return a, reply.NoShadow.Reply()
	}
	return a, nil
}

// CheckRecipientCount returns a rejection if s has no recipients or too many.
// Otherwise it returns nil.
func CheckRecipientCount(s mail.Submission) *mail.Reply {
	const limit = command.RecipientsPerRow + mail.MaxAddedRecipients
	switch n := len(s.Envelope.Recipients); {
	case n == 0:
		return reply.MessageWithoutRecipients.Reply()
	case n > limit:
		return reply.RecipientsAboveLimit.Reply(n, limit)
	}
	return nil
}

// checkPrimary returns a rejection if the primary server can't accept mail
// right now or doesn't have the content, or if s.Content.NotAfter is out of
// range.
func checkPrimary(t *tables.Tx, s mail.Submission, maySubmit func(*tables.Member) bool) *mail.Reply {
	settings := t.Settings()
	primary := settings.Member(s.Primary)
	isAccepting := primary != nil && maySubmit(primary) && settings.IsVoter(s.Primary)

	switch {
	case !settings.Boundary.Opened: // a new cluster hasn't reached min-voters yet
		return reply.NoVoters.Reply()
	case t.Now() >= s.Content.NotAfter: // the content may have been deleted
		return reply.UploadExpired.Reply()
	case s.Content.NotAfter > t.Now().Add(maxNotAfter):
		// We only remember a submission's result for a limited time. If the
		// upload outlived that record, a retried Accept could create a second
		// message.
		return reply.ClocksDiffer.Reply()
	case !isAccepting:
		return reply.PrimaryNotAccepting.Reply()
	case !slices.Contains(s.Holders, s.Primary):
		return reply.PrimaryWithoutContent.Reply()
	}
	return nil
}

// chooseFallbackShadow is the last resort when a shadow server is required but
// ChooseShadow found no holder in service. It returns a holder that an
// administrator is draining, or has drained, for maintenance or removal. It
// returns zero if none qualifies.
func chooseFallbackShadow(t *tables.Tx, s mail.Submission) mail.MemberID {
	settings := t.Settings()
	for _, m := range settings.Members {
		if settings.CanShadow(&m, s.Primary) && slices.Contains(s.Holders, m.ID) {
			return m.ID
		}
	}
	return 0
}

// createMessage creates and saves the message for an admitted submission, and
// returns its queue ID.
func createMessage(t *tables.Tx, c command.Accept, a admission) mail.ID {
	s := c.Submission

	// The new message isn't stored until t.Save.
	e := t.Create(s.Content)
	e.Envelope, e.Trace = s.Envelope, s.Trace
	if !t.Settings().Boundary.UsesFormat(2) {
		e.Envelope.Author, e.Envelope.Webhook, e.Envelope.IsUpdate = "", "", false
		e.Trace.Application, e.Trace.AuthorDomain, e.Trace.Passes = "", "", 0
	}
	preventBounceLoop(&e.Envelope, t.Params().AlertSender)
	e.Fields, e.Overlay = s.Fields, s.Overlay
	e.Primary, e.Shadow = s.Primary, a.shadow
	e.Holders, e.Risks = s.Holders, a.risks
	e.Shard = t.Settings().Member(s.Primary).Shard
	e.Origin, e.BouncedRecipients = c.Origin, a.bouncedRecipients

	e.RecordEventBy(s.Primary, t.Now(), tables.EventReceive, describeClient(e.Trace, s.Envelope))
	RecordShadowEvents(t, e.Message)
	ReopenDrain(t, a.shadow) // if the shadow server was drained, it now has mail to move again
	addFilterResults(t, e.Message, s)

	switch {
	case e.IsEvent():
		webhook := directory.WebhookNamed(e.Envelope.Webhook)
		e.Recipients = []tables.Recipient{{Address: e.Envelope.Recipients[0], NextHop: webhook, NextAttempt: t.Now()}}
	case len(c.Resolved) > 0:
		addSalvagedRecipients(t, e.Message, c.Resolved)
	default:
		resolveEnvelope(t, e.Message)
	}

	// Track storage per SMTP client, so we can defer the largest clients first
	// when disk space runs low.
	t.Charge(e.Trace.Client, e.ChargedBytes())
	t.Save(e)
	return e.ID
}

// resolveEnvelope looks up the envelope recipients of a new message in the
// directory, and adds the results to it.
func resolveEnvelope(t *tables.Tx, m *tables.Message) {
	lookup := t.DirectoryFor(m)
	relay := m.Envelope.Relay
	if !m.Origin.IsZero() { // our own DSNs may be relayed to any address, through notification-next-hop if it's set
		lookup, relay = t.DSNDirectory(), true
	}
	// One log entry expands at most RecipientsPerRow group members. The
	// remaining groups are expanded by later entries; see expand.go.
	resolved, pendingGroups := directory.Resolve(lookup, m.Envelope.Recipients, relay, command.RecipientsPerRow)
	parts := splitByTransactions(t.Tables, resolved)
	addRecipients(t, m, parts[0])
	// The sender may have asked for a DSN when a group is expanded (NOTIFY=SUCCESS).
	addExpansionDSNs(m, resolved, pendingGroups)
	if len(pendingGroups) > 0 {
		BeginExpansion(t, m, pendingGroups)
	}

	for _, part := range parts[1:] {
		createPiece(t, m, part)
	}
}

// describeClient describes where a message came from, for use in its history.
func describeClient(t mail.Trace, e mail.Envelope) string {
	text := t.Address
	if t.User != "" {
		text += ", authenticated as " + t.User
	}
	if !slices.Contains([]string{"", strings.ToLower(t.User), strings.TrimPrefix(t.Address, "IPv6:")}, t.Application) {
		text += ", application " + t.Application
	}
	if e.RewrittenFrom != "" {
		text += ", sender rewritten from " + e.RewrittenFrom
	}
	if t.Forwarded.Address != "" {
		text += ", forwarded from " + t.Forwarded.Address
	}
	if t.Forwarded.ID != "" {
		text += ", previous ID " + t.Forwarded.ID
	}
	return text
}

// maxFilterEvents limits the number of filter results in a message's history.
const maxFilterEvents = 8

// addFilterResults records the mail filters' changes in m's history, and
// suspends m if a filter quarantined it.
func addFilterResults(t *tables.Tx, m *tables.Message, s mail.Submission) {
	for _, text := range s.Filtered[:min(len(s.Filtered), maxFilterEvents)] {
		m.RecordEventBy(m.Primary, t.Now(), tables.EventFilter, text)
	}
	if s.Quarantine == "" {
		return
	}
	m.Suspension = &tables.MessageSuspension{Cause: tables.ByFilter, At: t.Now(), Text: tables.Sanitize(s.Quarantine)}
	m.RecordEventBy(m.Primary, t.Now(), tables.EventQuarantine, s.Quarantine)
}

// maxRecipientEvents is the most recipients that we'll record individual
// history events for at one time. Without it, a large group would flood the
// history.
const maxRecipientEvents = 20

// addRecipients appends the resolved recipients to m, due for immediate
// delivery. m is a new message or a piece of a large group, and a piece may
// belong to a resubmission.
func addRecipients(t *tables.Tx, m *tables.Message, resolved []directory.Resolved) {
	// A recipient inherits the DSN parameters of its envelope address.
	paramPositions := dsnPositions(m)
	policy := governingPolicy(t.Tables, m)
	for _, r := range resolved {
		r = enforceRecipients(m, policy, r)
		rc := tables.Recipient{
			Address:     r.Address,
			Detail:      r.Detail,
			Database:    r.Database,
			NextHop:     r.NextHop,
			NextAttempt: t.Now(),
			Via:         r.Via,
			Resubmitted: m.Request != 0,
		}

		if r.Original != r.Address {
			rc.Original = r.Original
			kind := tables.EventResolve
			if len(r.Via) > 0 {
				kind = tables.EventExpand
			}
			if len(resolved) <= maxRecipientEvents {
				m.RecordEvent(tables.Event{Kind: kind, At: t.Now(), Recipient: r.Address, Text: r.Original})
			}
		}

		if r.Kind == directory.Failed {
			// With no destination, the recipient goes to mail.FailQueue, where
			// it will fail with this reply.
			rc.Reply = r.Reply
		}
		rc.HasDomainRoute, rc.IsSubaddress = r.HasDomainRoute, r.IsSubaddress
		rc.DSNPosition = paramPositions[r.Original]
		m.Recipients = append(m.Recipients, rc)
	}
}
