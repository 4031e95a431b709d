package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file decides whether a client gets 250 for its message. Before the command, the receiving member (the primary server) has
// stored the content, and has sent it to other members (the holders). Unless the parameters allow less, the message is accepted
// only if it can survive the failure of the primary server: enough voters have the content (HoldersNeeded), and a holder becomes
// the shadow server. The checks are repeated here, because members may have changed since the upload.
//
// A submission is the description of such an uploaded message. A member is drained to move all its mail to other
// members, before maintenance or its removal. A DSN is a notification to a sender, and is accepted in the same way.

// Accept applies the command Accept. If the submission was answered before, that answer
// is returned again, so a repeated command creates no second message.
func Accept(t *tables.Tx, c command.Accept) command.Answer {
	s := c.Submission
	if a, ok := findAnswer(t, s.Content.ID); ok {
		return a
	}

	// Salvages is set if an operator submits a message that was found on an old disk. The state lists such messages
	// as stranded until they are accepted, so that each is accepted once, even if several disks have it.
	from := c.Salvages
	if from != nil && !t.IsStranded(from.Term, from.ID) {
		forOperator := command.Refuse(550, "5.5.0", "message %s has already been sent, or is recorded as finished on another disk", from.ID)
		return refuseSubmission(t, s.Content.ID, forOperator.Refused)
	}

	admitted, refusal := admitSubmission(t, s, (*tables.Member).CanDeliver)
	if refusal != nil {
		return refuseSubmission(t, s.Content.ID, refusal)
	}

	if from != nil {
		t.DeleteStranded(from.Term, from.ID)
	}
	var noOrigin mail.ID // only our own DSNs have an origin
	return command.Answer{ID: createMessage(t, s, admitted, noOrigin)}
}

// admission has the decisions about a submission that was admitted.
type admission struct {
	shadow mail.MemberID // zero if the message has no shadow server yet
	risks  tables.Risks  // set if the parameters allow a message that too few members have
}

// admitSubmission decides whether a submission can become a message, in the state at this
// log index. It changes nothing. The conditions are explained
// under "Storing content before acceptance" in fsm/DESIGN.md. maySubmit says which members can be the primary server.
func admitSubmission(t *tables.Tx, s mail.Submission, maySubmit func(*tables.Member) bool) (a admission, refusal *mail.Reply) {
	if refusal = cmp.Or(CheckShape(s), checkPrimary(t, s, maySubmit)); refusal != nil {
		return a, refusal
	}

	// Enough voters must have the content, so that the message survives the loss of a disk.
	settings := t.Settings()
	p, voters := &settings.Params, settings.Boundary.Voters
	holds := func(id mail.MemberID) bool { return slices.Contains(s.Holders, id) }
	a.risks.FewHolders = !settings.HasEnoughHolders(settings.Member(s.Primary).Shard, holds)
	if a.risks.FewHolders && p.RequiresShadow() {
		return a, reply.TooFewHolders.Reply(tables.Count(voters, holds), len(voters))
	}

	// One of the holders becomes the shadow server, which delivers the message if the primary server fails.
	if !p.ShadowRedundancyEnabled {
		return a, nil
	}
	a.shadow = ChooseShadow(t, s.Primary, s.Content.ID, func(m tables.Member) bool { return holds(m.ID) })
	if a.shadow != 0 || !p.RejectMessageOnShadowFailure {
		return a, nil
	}

	// The parameters demand a shadow server, and no holder in service qualifies. A drained holder is the last resort.
	if a.shadow = findDrainedShadow(t, s); a.shadow == 0 {
		return a, reply.NoShadow.Reply()
	}
	return a, nil
}

// CheckShape refuses a submission that has no recipients, or more than fit into one
// message.
func CheckShape(s mail.Submission) *mail.Reply {
	switch n := len(s.Envelope.Recipients); {
	case n == 0:
		return reply.MessageWithoutRecipients.Reply()
	case n > command.RecipientsPerRow:
		return reply.RecipientsAboveLimit.Reply(n, command.RecipientsPerRow)
	}
	return nil
}

// checkPrimary refuses a submission if its primary server may not accept mail now or lacks the content, or if the upload
// is too old. Each upload has a not-after time. From then on, members may delete its content unless a message refers to it.
func checkPrimary(t *tables.Tx, s mail.Submission, maySubmit func(*tables.Member) bool) *mail.Reply {
	settings := t.Settings()
	primary := settings.Member(s.Primary)
	isAccepting := primary != nil && maySubmit(primary) && settings.Voter(s.Primary)

	switch {
	case !settings.Boundary.Opened: // a new cluster has not reached min-voters yet
		return reply.NoVoters.Reply()
	case t.Now() >= s.Content.NotAfter: // members may have deleted the content
		return reply.UploadExpired.Reply()
	case s.Content.NotAfter > t.Now().Add(notAfterMax):
		// The stored answer could be deleted before that time, and a repeated command would then create a second message.
		return reply.ClocksDiffer.Reply()
	case !isAccepting:
		return reply.PrimaryNotAccepting.Reply()
	case !slices.Contains(s.Holders, s.Primary):
		return reply.PrimaryWithoutContent.Reply()
	}
	return nil
}

// findDrainedShadow returns a holder that is drained or being drained and can be the shadow server, or zero.
// Such a member gets new mail only if no member in service has stored the content, usually because they are down.
func findDrainedShadow(t *tables.Tx, s mail.Submission) mail.MemberID {
	settings := t.Settings()
	for _, m := range settings.Members {
		if settings.CanShadow(&m, s.Primary) && slices.Contains(s.Holders, m.ID) {
			return m.ID
		}
	}
	return 0
}

// createMessage creates the message of an admitted submission, and returns its queue id.
// For a DSN, origin is the message that it reports on, otherwise zero.
func createMessage(t *tables.Tx, s mail.Submission, a admission, origin mail.ID) mail.ID {
	e := t.Create(s.Content)
	e.Envelope, e.Trace = s.Envelope, s.Trace
	e.Fields, e.Overlay = s.Fields, s.Overlay
	e.Primary, e.Shadow = s.Primary, a.shadow
	e.Holders, e.Risks = s.Holders, a.risks
	e.Shard = t.Settings().Member(s.Primary).Shard
	e.Origin = origin

	e.NoteBy(s.Primary, t.Now(), tables.EventReceive, describeClient(s.Trace))
	NoteShadow(t, e.Message)
	ReopenDrain(t, a.shadow) // a drained member that becomes the shadow server is no longer drained
	addFilterResults(t, e.Message, s)

	// Look up where the mail for each envelope recipient goes.
	var lookup directory.Lookup = t.Tables
	relay := s.Envelope.Relay
	if !origin.IsZero() { // our own DSNs may go to any address
		lookup, relay = t.NoticeDirectory(), true
	}
	// rest has the groups that are too large for this entry. Later entries expand them; see expand.go.
	resolved, rest := directory.Resolve(lookup, s.Envelope.Recipients, relay, command.RecipientsPerRow)
	addRecipients(t, e.Message, resolved)
	addExpansionNotices(e.Message, rest) // the sender may have asked for a DSN when a group is expanded
	if len(rest) > 0 {
		BeginExpansion(t, e.Message, rest)
	}

	// The size counts against the SMTP client, because the largest clients are deferred first when disk space is short.
	t.Charge(e.Trace.Client, e.ChargedBytes())
	t.Save(e)
	return e.ID
}

// describeClient returns where a message came from, for its history.
func describeClient(t mail.Trace) string {
	text := t.Address
	if t.User != "" {
		text += ", authenticated as " + t.User
	}
	if t.Forwarded.Address != "" {
		text += ", forwarded from " + t.Forwarded.Address
	}
	if t.Forwarded.ID != "" {
		text += ", previous ID " + t.Forwarded.ID
	}
	return text
}

// filterEventsMax is the number of filter results that the history of a message keeps.
const filterEventsMax = 8

// addFilterResults notes the changes that mail filters made, and suspends the
// message if a filter asked for quarantine.
func addFilterResults(t *tables.Tx, m *tables.Message, s mail.Submission) {
	for _, text := range s.Filtered[:min(len(s.Filtered), filterEventsMax)] {
		m.NoteBy(m.Primary, t.Now(), tables.EventFilter, text)
	}
	if s.Quarantine == "" {
		return
	}
	m.Suspension = &tables.MessageSuspension{Cause: tables.ByFilter, At: t.Now(), Text: tables.Short(s.Quarantine)}
	m.NoteBy(m.Primary, t.Now(), tables.EventQuarantine, s.Quarantine)
}

// recipientEventsMax is the largest number of recipients that get an event each in the history of a
// message. The members of a large group would fill the history.
const recipientEventsMax = 20

// addRecipients adds the recipients that the directory has found for the envelope. They
// are due at once.
func addRecipients(t *tables.Tx, m *tables.Message, resolved []directory.Resolved) {
	asked := indexAsked(m) // by envelope recipient: position of the sender's request for DSNs
	for _, r := range resolved {
		rc := tables.Recipient{
			Address:     r.Address,
			Detail:      r.Detail,
			Database:    r.Database,
			NextHop:     r.NextHop,
			Next:        t.Now(),
			Via:         r.Via,
			Resubmitted: m.Request != 0,
		}

		// If an alias or a group has led to the recipient, the history shows that.
		if r.Original != r.Address {
			rc.Original = r.Original
			kind := tables.EventResolve
			if len(r.Via) > 0 {
				kind = tables.EventExpand
			}
			if len(resolved) <= recipientEventsMax {
				m.Note(tables.Event{Kind: kind, At: t.Now(), Recipient: r.Address, Text: r.Original})
			}
		}

		if r.Kind == directory.Failed {
			// The recipient has no destination, so it waits in mail.FailQueue, where it fails with this reply.
			rc.Reply = r.Reply
		}
		rc.HasDomainRoute = r.Listed
		rc.DSNPosition = asked[r.Original]
		m.Recipients = append(m.Recipients, rc)
	}
}
