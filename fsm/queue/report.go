package queue

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// After each attempt, a member reports the outcome for each recipient. This file records these outcomes, until no
// recipient is pending and the message is finished. Reports may arrive late, twice, or from a member that has lost the
// message to another one. Two rules keep them from losing mail:
//
//  1. A delivery counts only if it went to the copy of the mailbox database that is active now. Each failover to another
//     copy increases the activation number of the database, and each outcome has the number under which it began.
//  2. A failure counts only together with the notification (DSN) to the sender, if one is necessary.
//
// The owner of a message is its present primary server, the member that must deliver it. A resubmission is a message that
// sends delivered mail again, and has the number of its resubmit request in Message.Request. Resubmissions and DSNs are
// Silent: they cause no DSN themselves.

// Report applies the outcomes of a member's deliveries. Answer.Items has one reply for each
// message. It is nil if the report was applied. Otherwise it is the reason why failures could not be
// recorded, or why a notice to the sender could not be accepted.
func Report(t *tables.Tx, c command.Report) command.Answer {
	a := command.Answer{Items: make([]*mail.Reply, len(c.Reports))}
	// A message with many destinations has many reports. Those that follow each other share one write of its row.
	var e *tables.Edit
	for i, r := range c.Reports {
		if e == nil {
			e = t.Open(r.ID)
		}
		if e == nil { // the message was removed
			continue
		}
		a.Items[i] = applyReport(t, e, r, c.Member)

		isLastOfMessage := i+1 == len(c.Reports) || c.Reports[i+1].ID != r.ID
		if isLastOfMessage {
			t.Save(e)
			e = nil
		}
	}
	return a
}

// refusedPause is the time until the next attempt if a failure could not be recorded.
const refusedPause = 10 * time.Second

// applyReport applies the report about one message, which the caller saves. Successful deliveries count from every
// member, however late, because the mailbox has the message. Failures and deferrals count
// only from the primary server while it is up, because after a takeover another member
// delivers the message.
func applyReport(t *tables.Tx, e *tables.Edit, r mail.AttemptResult, by mail.MemberID) *mail.Reply {
	m := t.Settings().Member(by)
	isUp := m != nil && m.Up
	owner := isUp && e.Primary == by

	if owner || r.Fault != nil { // a member that has crashed may have lost its messages to another one
		recordFault(t, e.Message, r.Fault, by)
	}
	if owner {
		followDirectory(t, e.Message, r.Outcomes) // reroutes first, so that a failure at an old destination does not count
	}

	// Decide about the failures before any outcome is applied, because they are recorded together with their DSN or not at all.
	var dsn admission
	var refusal *mail.Reply
	hasFailures := owner && slices.ContainsFunc(r.Outcomes, func(o mail.Outcome) bool {
		return isFailure(e.Message, o)
	})
	if hasFailures {
		dsn, refusal = admitFailures(t, e.Message, r)
	}

	var restored []int
	for _, o := range r.Outcomes {
		if !hasRecipient(e.Message, o.Recipient) {
			continue
		}
		switch {
		case o.Result.IsSuccess():
			was := e.Recipients[o.Recipient].State
			applyDelivery(t, e.Message, o, by)
			if e.Request != 0 && e.Recipients[o.Recipient].State != was {
				restored = append(restored, o.Recipient)
			}
		case !owner: // any other outcome counts only from the owner
		case o.Result == mail.Deferred:
			applyDeferral(t, e.Message, o, by)
		case !isFailure(e.Message, o): // for example, the recipient has an outcome already
		case refusal == nil:
			applyFailure(t, e.Message, o, by)
		default: // the failure cannot be recorded, so the recipient is tried again
			e.Recipients[o.Recipient].Next = t.Now().Add(refusedPause)
		}
	}
	noteRestored(t, e.Message, restored)

	failuresRecorded := hasFailures && refusal == nil
	hasDSN := r.DSN != nil && !e.Silent()
	if failuresRecorded && hasDSN {
		createDSN(t, e.Message, *r.DSN, dsn)
	}

	if owner && len(r.Notified) > 0 { // the report includes a DSN about a success, a delay or a group
		if noticeRefusal := applyNotices(t, e.Message, r); refusal == nil {
			refusal = noticeRefusal
		}
	}

	finishMessage(t, e.Message)
	return refusal
}

// isFailure reports whether the outcome ends the delivery to a pending recipient without
// success.
func isFailure(m *tables.Message, o mail.Outcome) bool {
	if !o.Result.IsFailure() || !hasRecipient(m, o.Recipient) {
		return false
	}
	return m.Recipients[o.Recipient].State == tables.Pending
}

// hasRecipient reports whether i, which comes from a command, is the position of a recipient of the message.
func hasRecipient(m *tables.Message, i int) bool { return i >= 0 && i < len(m.Recipients) }

// admitFailures decides whether the failures in a report can be recorded. They are recorded
// together with their DSN, or not at all, so that the sender is always notified. The primary
// server decides whether a DSN is necessary. There is none about a DSN or a resubmission.
func admitFailures(t *tables.Tx, m *tables.Message, r mail.AttemptResult) (a admission, refusal *mail.Reply) {
	// A failure from a destination that is not in use any more does not count, because the new one may accept the message.
	for _, o := range r.Outcomes {
		if !isFailure(m, o) {
			continue
		}
		switch x := &m.Recipients[o.Recipient]; {
		case x.BouncedByOperator: // this failure does not depend on any destination
		case hasMoved(x, o):
			return a, mail.Replyf(451, "4.3.0", "the recipient's destination has changed in the directory")
		case isOutdated(t, x.Database, o):
			return a, mail.Replyf(451, "4.3.0", "the reply is from a database copy that is no longer active")
		}
	}

	if r.DSN == nil || m.Silent() {
		return a, nil
	}

	// The DSN was written for all failures of the report, so each of them must still be true.
	for _, o := range r.Outcomes {
		if o.Result.IsFailure() && !isFailure(m, o) {
			return a, mail.Replyf(451, "4.3.0", "the DSN lists a recipient that already has a final status")
		}
	}
	return admitDSN(t, *r.DSN)
}

// admitDSN decides whether a DSN can become a message, under nearly the same conditions as any submission.
func admitDSN(t *tables.Tx, s mail.Submission) (a admission, refusal *mail.Reply) {
	if s.Envelope.ReversePath != "" {
		return a, mail.Replyf(451, "4.3.0", "the DSN has a non-null sender, so it could trigger another DSN")
	}
	if _, ok := findAnswer(t, s.Content.ID); ok {
		return a, mail.Replyf(451, "4.3.0", "the DSN has already been submitted")
	}

	// A member that is being drained accepts no mail, but may write DSNs until its drain ends. There may be no other
	// member that can take over the failed message, which would then never be returned, and keep the drain from ending.
	mayWriteDSN := func(m *tables.Member) bool {
		isRunning := m.Up && m.Retired == 0
		return isRunning && m.Drained == 0 && !m.Witness
	}
	return admitSubmission(t, s, mayWriteDSN)
}

// createDSN creates the message of an admitted DSN about m.
func createDSN(t *tables.Tx, m *tables.Message, s mail.Submission, a admission) {
	id := createMessage(t, s, a, m.ID)
	m.NoteBy(s.Primary, t.Now(), tables.EventDSN, id.String())
}

// isOutdated reports whether an outcome is from a database copy that is no longer the active one.
func isOutdated(t *tables.Tx, database string, o mail.Outcome) bool {
	d, ok := t.SharedDatabase(database)
	// An unrouted recipient still names its last database, but its attempt has not gone to any copy.
	hasTriedCopy := database != "" && o.Queue != mail.UnroutedQueue
	return ok && hasTriedCopy && o.Activation < d.Activation
}

// applyDelivery records a successful delivery, even if the recipient had failed or was
// deleted before. But if another copy of the database was activated since the attempt began,
// that copy may lack the message. Then only the history gets an event, and a pending recipient
// is tried again.
func applyDelivery(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	if r.State == tables.Delivered || r.State == tables.Relayed {
		return
	}

	ev := attemptEvent(t, tables.EventDeliver, by, r, o)
	reached := *r // the recipient with the destination that the attempt has used
	reached.SetDestination(o.Queue)
	if isOutdated(t, reached.Database, o) {
		ev.Kind = tables.EventStale
		m.Note(ev)
		if r.State == tables.Pending {
			r.Next = t.Now()
			// The mailbox may have the message all the same, because the old copy may have been replicated.
			r.InDoubt, r.DeliveredBefore = true, true
		}
		return
	}

	if r.State == tables.Undelivered || r.IsReturned() { // the delivery had failed, and a request may be waiting to repeat it
		stopWaiting(t, m, o.Recipient)
	}

	// The directory may have changed during the attempt. The Safety Net needs the database that has the message.
	r.Database, r.NextHop = reached.Database, reached.NextHop
	switch {
	case r.Database == "": // mail for another system is only relayed, and is never resubmitted
		r.State, ev.Kind = tables.Relayed, tables.EventSend
	case o.Duplicate:
		r.State, ev.Kind = tables.Delivered, tables.EventDuplicate
	default:
		r.State = tables.Delivered
	}

	if m.Request != 0 { // the message is a resubmission
		r.Duplicate, r.Missing = o.Duplicate, o.Missing
		markRestored(r)

		// Each delivery stays in the Safety Net for the hold time. If that held for a mailbox that only found a duplicate,
		// repeated requests would keep the message for ever, and bring it back after its user has deleted it. So such a
		// delivery leaves at once if the original is older than the hold time. InDoubt means that an earlier attempt
		// may have stored the duplicate, so then it counts as a real delivery.
		wasOnlyFound := o.Duplicate && !r.InDoubt
		r.LeftSafetyNet = wasOnlyFound && m.Origin.Time() < t.Ago(t.Params().SafetyNetHoldTime)
	}

	mustNotify := !m.Silent() && !o.NotifiesSender // the next server may have taken over this duty
	if mustNotify && m.Asked(r).Notify.Wants(mail.NotifySuccess) {
		r.PendingNotices |= mail.NotifySuccess
	}

	m.Note(ev)
	finishRecipient(t, r, o)
	dropReplacement(t, m, r)
	if !m.Active() { // it was finished before, without this delivery
		m.Finished = t.Now()
	}
}

// deferMax is the longest time until the next attempt. Only an attempt can find that a
// recipient has expired, so there must be one.
const deferMax = params.Day

// applyDeferral records a temporary failure, and when the next attempt is due.
func applyDeferral(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	if r.State != tables.Pending {
		return
	}

	// An operator has bounced the message. Either its DSN could not be written, or this is
	// the outcome of an earlier attempt.
	if r.BouncedByOperator {
		r.Next = min(max(o.Next, t.Now()), t.Now().Add(refusedPause))
		return
	}

	kind := tables.EventDefer
	switch {
	case o.Uncertain: // the recipient may have got the message all the same
		kind, r.InDoubt = tables.EventUncertain, true
	case m.Request != 0:
		kind = tables.EventResubmitDefer
	}
	m.Note(attemptEvent(t, kind, by, r, o))

	if hasMoved(r, o) || isOutdated(t, r.Database, o) { // the new destination may accept the message at once
		r.Next = t.Now()
		return
	}

	r.Attempts++
	r.Next = min(max(o.Next, t.Now()), t.Now().Add(deferMax))
	// Doubt is not related to InDoubt. It says why a refusal of the recipient was only taken as a deferral.
	r.Reply, r.Remote, r.Doubt = &o.Reply, o.Remote, o.Doubt
}

// applyFailure records a failure that admitFailures has admitted.
func applyFailure(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	kind := tables.EventFail
	r.State = tables.Failed
	if o.Result == mail.Expired {
		r.State = tables.Expired
	}
	if m.Request != 0 {
		r.State, kind = tables.Undelivered, tables.EventResubmitFail
		noteUnrestored(t, m, r)
	}
	m.Note(attemptEvent(t, kind, by, r, o))
	finishRecipient(t, r, o)
}

// finishRecipient records the last outcome of a recipient. A notice about its delay is no
// longer necessary.
func finishRecipient(t *tables.Tx, r *tables.Recipient, o mail.Outcome) {
	r.Attempts++
	r.PendingNotices &^= mail.NotifyDelay
	r.Done, r.Next = t.Now(), 0
	r.Reply, r.Remote = &o.Reply, o.Remote
	r.Doubt = mail.Doubt{}
	r.Copy, r.Activation = o.Copy, o.Activation
}

// attemptEvent returns the event for an attempt of a member to deliver to a recipient.
func attemptEvent(t *tables.Tx, kind tables.EventKind, by mail.MemberID, r *tables.Recipient, o mail.Outcome) tables.Event {
	return tables.Event{
		Kind:      kind,
		At:        t.Now(),
		Member:    by,
		Recipient: r.Address,
		Text:      o.Reply.String(),
		Server:    o.Remote,
		TLS:       o.TLS,
	}
}

// finishMessage ends the delivery of a message if none of its recipients is pending. The message stays in the Primary Safety Net,
// from which it can be sent again. When the row is saved, a new index key asks the shadow server to confirm the end with Discard.
func finishMessage(t *tables.Tx, m *tables.Message) {
	if !m.Active() || m.Status == tables.StatusExpanding {
		return
	}
	for range m.PendingRecipients() {
		return // at least one recipient is pending
	}

	m.Status, m.Finished = tables.StatusFinished, t.Now()
	m.Risks = tables.Risks{}
	endSuspension(m)
}

// Discard applies the command Discard, with which a shadow server confirms that messages are finished. It no longer stands
// by to deliver them, and keeps them in its Shadow Safety Net. Answer.More means that some are left for another entry.
func Discard(t *tables.Tx, c command.Discard) (a command.Answer) {
	for _, id := range c.IDs {
		if t.IsSpent() { // one entry may not do more work
			a.More = true
			break
		}

		e := t.Open(id)
		awaitsDiscard := e != nil && e.Status == tables.StatusFinished && e.Shadow == c.Member
		if !awaitsDiscard {
			continue
		}
		e.Status = tables.StatusAcknowledged
		e.NoteBy(c.Member, t.Now(), tables.EventDiscard, "")
		t.Save(e)
		a.Count++
	}
	return a
}
