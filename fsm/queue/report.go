package queue

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// After each delivery attempt, a member sends a report (a mail.AttemptResult)
// with an outcome for every recipient it tried. This file records those
// outcomes, and finishes the message once no recipients are pending.
//
// Reports can be late or duplicated, or come from a member that no longer owns
// the message. Two rules keep them from losing mail:
//
//  1. A delivery only counts if it went to the mailbox database's current
//     active copy. The database's activation number increases with each
//     failover, and an outcome carries the number that was current when the
//     attempt started.
//  2. A failure is only recorded together with its bounce (DSN), if one is
//     required.
//
// Resubmissions and DSNs never generate DSNs of their own.

// Report records the outcomes of a member's delivery attempts. The result's
// Items has one element per report. An element is nil unless that report's
// failures couldn't be recorded or its DSN was rejected, in which case it gives
// the reason.
func Report(t *tables.Tx, c command.Report) command.Result {
	result := command.Result{Items: make([]*mail.Reply, len(c.Reports))}
	// A message with many destinations has many reports. Save its row only once
	// for each consecutive run of them.
	var e *tables.Edit
	for i, r := range c.Reports {
		if e == nil {
			e = t.OpenMessage(r.ID)
		}
		if e == nil { // the message has been removed
			continue
		}
		result.Items[i] = applyReport(t, e, r, c.Member)

		isLastOfMessage := i+1 == len(c.Reports) || c.Reports[i+1].ID != r.ID
		if isLastOfMessage {
			t.Save(e)
			e = nil
		}
	}
	return result
}

// unrecordedFailureDelay is how long to wait before retrying a recipient that
// has failed or been bounced by an administrator, but whose failure couldn't be
// recorded.
const unrecordedFailureDelay = 10 * time.Second

// applyReport applies one report to e, which the caller must save. by is the
// member that sent the report.
//
// A successful delivery counts no matter who reports it or how late, because
// the mailbox has the message (unless another copy has been activated; see
// applyDelivery). Failures and deferrals only count if they come from the
// primary server while it's up, since another member is responsible after a
// takeover.
func applyReport(t *tables.Tx, e *tables.Edit, r mail.AttemptResult, by mail.MemberID) *mail.Reply {
	m := t.Settings().Member(by)
	isUp := m != nil && m.Up
	isOwner := isUp && e.Primary == by

	// Accept a fault from any member, because a crashed member's messages may
	// already have been taken over. Only the owner can reset the count by
	// reporting no fault.
	if isOwner || r.Fault != nil {
		recordFault(t, e.Message, r.Fault, by)
	}
	if isOwner {
		// Reroute the recipients whose destination has changed in the
		// directory. hasMoved then recognizes outcomes from the old
		// destination, so that failures there don't count.
		rerouteResubmitFailed(t, e.Message, r.Outcomes)
	}

	// Failures are recorded together with their DSN or not at all, so check
	// them before applying any outcomes.
	var dsn admission
	var rejection *mail.Reply
	hasFailures := isOwner && slices.ContainsFunc(r.Outcomes, func(o mail.Outcome) bool {
		return isFailure(e.Message, o)
	})
	if hasFailures {
		dsn, rejection = admitFailures(t, e.Message, r)
	}

	updateRejectionRuns(t, e.Message, r.Outcomes)
	updateHopRecord(t, e.Message, r.Outcomes, by)

	// restored collects the recipients that a resubmission has just reached,
	// which makes up for any earlier resubmissions that failed to reach them.
	var restored []int
	owedBounce := 0 // recipients
	for _, o := range r.Outcomes {
		if !hasRecipient(e.Message, o.Recipient) {
			continue
		}
		switch {
		case o.Result.IsSuccess():
			oldState := e.Recipients[o.Recipient].State
			applyDelivery(t, e.Message, o, by)
			if e.Request != 0 && e.Recipients[o.Recipient].State != oldState {
				restored = append(restored, o.Recipient)
			}
		case !isOwner:
		case o.Result == mail.Deferred:
			applyDeferral(t, e.Message, o, by)
		case !isFailure(e.Message, o): // for example, the recipient already has a final result
		case rejection == nil:
			if isOwedBounce(t, e.Message, r, o) {
				owedBounce++
			}
			excuseBounce(t, e.Message, o)
			applyFailure(t, e.Message, o, by)
		default: // the failure can't be recorded, so leave the recipient pending for another attempt
			e.Recipients[o.Recipient].NextAttempt = t.Now().Add(unrecordedFailureDelay)
		}
	}
	clearEarlierFailures(t, e.Message, restored)

	failuresRecorded := hasFailures && rejection == nil
	hasDSN := r.Bounce != nil && !e.SuppressesDSN()
	if failuresRecorded && hasDSN {
		dsn.bouncedRecipients = owedBounce
		createDSN(t, e.Message, *r.Bounce, dsn)
	} else if owedBounce > 0 { // only in format 1, for example with NOTIFY=NEVER
		recordUnreturned(t, e.ID, owedBounce)
	}

	if isOwner && len(r.Notified) > 0 {
		if dsnRejection := applyPendingDSN(t, e.Message, r); rejection == nil {
			rejection = dsnRejection
		}
	}

	finishIfDone(t, e.Message)
	return rejection
}

// isFailure reports whether o is a final failure for a recipient that's still pending.
func isFailure(m *tables.Message, o mail.Outcome) bool {
	if !o.Result.IsFailure() || !hasRecipient(m, o.Recipient) {
		return false
	}
	return m.Recipients[o.Recipient].State == tables.Pending
}

// hasRecipient reports whether i is a valid index into m.Recipients. Indexes
// that come from a command must be checked before use.
func hasRecipient(m *tables.Message, i int) bool { return i >= 0 && i < len(m.Recipients) }

// admitFailures checks whether the failures in r can be recorded, without
// modifying the state. If their DSN can't be accepted, neither can the
// failures, so the sender never misses a bounce. It's up to the primary server
// to include a DSN when one is required, but we ignore it if m is itself a DSN
// or a resubmission.
func admitFailures(t *tables.Tx, m *tables.Message, r mail.AttemptResult) (a admission, rejection *mail.Reply) {
	// Reject failures from a destination that's no longer in use, because the
	// new one may accept the message.
	for _, o := range r.Outcomes {
		if !isFailure(m, o) {
			continue
		}
		switch x := &m.Recipients[o.Recipient]; {
		case x.BouncedByOperator: // this failure applies regardless of the destination
		case o.Result == mail.Expired && (m.IsSuspended(tables.ByOperator) || t.Settings().Holds(m.LaneIn(x.Destination()))):
			return a, mail.Replyf(451, "4.3.0", "delivery was suspended during the last attempt, and suspended mail does not expire")
		case hasMoved(x, o):
			return a, mail.Replyf(451, "4.3.0", "the recipient's destination has changed in the directory")
		case isStaleActivation(t, x.Database, o):
			return a, mail.Replyf(451, "4.3.0", "the reply is from a database copy that is no longer active")
		}
	}

	if r.Bounce == nil || m.SuppressesDSN() {
		return a, nil
	}

	// The DSN lists every failure in the report, so they must all still apply.
	for _, o := range r.Outcomes {
		if o.Result.IsFailure() && !isFailure(m, o) {
			return a, mail.Replyf(451, "4.3.0", "the DSN lists a recipient that already has a final status")
		}
	}
	return admitDSN(t, *r.Bounce)
}

// admitDSN is like admitSubmission, but for a DSN that we generated. It also
// requires a null sender and rejects duplicates.
func admitDSN(t *tables.Tx, s mail.Submission) (a admission, rejection *mail.Reply) {
	if s.Envelope.ReversePath != "" {
		return a, mail.Replyf(451, "4.3.0", "the DSN has a non-null sender, so it could trigger another DSN")
	}
	if _, ok := lookupResult(t, s.Content.ID); ok {
		return a, mail.Replyf(451, "4.3.0", "the DSN has already been submitted")
	}

	// A draining member doesn't accept new mail, but may generate DSNs until
	// its drain completes. Otherwise, if no other member could take over the
	// failed message, it would never be bounced and the drain would never
	// finish.
	maySubmitDSN := func(m *tables.Member) bool {
		isRunning := m.Up && !m.IsRetired()
		return isRunning && m.DrainedAt == 0 && !m.Witness
	}
	return admitSubmission(t, s, maySubmitDSN)
}

// createDSN creates the message for a DSN about m, and records its ID in m's
// history. a is the result of admitDSN.
func createDSN(t *tables.Tx, m *tables.Message, s mail.Submission, a admission) {
	id := createMessage(t, command.Accept{Submission: s, Origin: m.ID}, a)
	m.RecordEventBy(s.Primary, t.Now(), tables.EventDSN, id.String())
	if a.bouncedRecipients > 0 {
		awaitBounce(t, m, id)
	}
}

// isStaleActivation reports whether the attempt that produced o started before
// the database's latest activation.
func isStaleActivation(t *tables.Tx, database string, o mail.Outcome) bool {
	d, ok := t.SharedDatabase(database)
	// An unrouted recipient keeps the name of its last database. Its attempts
	// don't go to any copy, so they can't be stale.
	hasTriedCopy := database != "" && o.Queue != mail.UnroutedQueue
	return ok && hasTriedCopy && o.Activation < d.Activation
}

// applyDelivery records a successful delivery, even if the recipient has
// already failed or been deleted.
//
// The exception is when another database copy has been activated since the
// attempt started. That copy may not have the message, so we only add a history
// event and retry the recipient if it's still pending.
func applyDelivery(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	if r.State == tables.Delivered || r.State == tables.Relayed {
		return
	}

	ev := attemptEvent(t, tables.EventDeliver, by, r, o)
	attempted := *r // r, with the destination that the attempt actually used
	attempted.SetDestination(o.Queue)
	if isStaleActivation(t, attempted.Database, o) {
		ev.Kind = tables.EventStale
		m.RecordEvent(ev)
		if r.State == tables.Pending {
			r.NextAttempt = t.Now()
			// The old copy may have replicated the message, so the retry could
			// be a duplicate (InDoubt). It also mustn't trigger a second
			// vacation reply (DeliveredBefore).
			r.InDoubt, r.DeliveredBefore = true, true
		}
		return
	}

	// We had recorded this delivery as a failed resubmission (ResubmitFailed) or
	// bounced it (IsBounced, MayResend). A resubmit request may be waiting for a member
	// to come back and send it again, which is no longer necessary. The request
	// finds the delivery by r.Done, so cancel before finishRecipient changes
	// that.
	if r.State == tables.ResubmitFailed || r.IsBounced() || r.MayResend {
		cancelResubmitWaits(t, m, o.Recipient)
	}

	// The directory may have changed during the attempt. The Safety Net needs
	// to know which database actually received the message.
	r.Database, r.NextHop = attempted.Database, attempted.NextHop
	switch {
	case r.Database == "":
		r.State, ev.Kind = tables.Relayed, tables.EventSend
	case o.Duplicate:
		r.State, ev.Kind = tables.Delivered, tables.EventDuplicate
	default:
		r.State = tables.Delivered
	}

	r.MayResend, r.IsUnknown = mayResend(t, m, r), false

	// Even a duplicate gets a new hold time. An earlier attempt that was never
	// reported may have stored it, too recently for it to have replicated.
	if m.Request != 0 {
		r.Duplicate, r.Missing = o.Duplicate, o.ConfirmedMissing
		// Undo any earlier failure's marks, which say that the user may be
		// missing the message and keep it in the Safety Net past its hold time.
		markRestored(r)
	}

	wantsDSN := m.RequestedDSN(r).Notify.Wants(mail.NotifySuccess) && !o.NotifiesSender // the next hop may send it instead
	if !m.SuppressesDSN() && (wantsDSN || wantsSuccessEvent(t, m, r)) {
		r.PendingDSNs |= mail.NotifySuccess
	}

	m.RecordEvent(ev)
	finishRecipient(t, r, o)
	// If r was redirected during the attempt, the recipient that was added for
	// its new address may no longer need the message.
	dropRedundantReplacement(t, m, r)
	if !m.Active() { // a late delivery restarts a finished message's time in the Safety Net
		m.Finished = t.Now()
	}
}

// mayResend returns the value for r.MayResend, once r has its outcome.
// A salvaged event has no Origin, so IsDSN doesn't cover it.
func mayResend(t *tables.Tx, m *tables.Message, r *tables.Recipient) bool {
	return t.Settings().Boundary.UsesFormat(2) && r.NextHop != "" && !m.IsDSN() && !m.IsEvent() && !r.BouncedByOperator
}

// maxRetryDelay caps the time until the next attempt. A recipient's expiry is
// only detected during an attempt, so it can't be put off indefinitely.
const maxRetryDelay = params.Day

// applyDeferral records a temporary failure and schedules the next attempt.
func applyDeferral(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	if r.State != tables.Pending {
		return
	}

	// An administrator has bounced the message, so the recipient is only
	// pending until its failure is reported. Either the DSN couldn't be
	// generated, or this outcome is from an attempt that started before the
	// bounce. Try again soon.
	if r.BouncedByOperator {
		r.NextAttempt = min(max(o.Next, t.Now()), t.Now().Add(unrecordedFailureDelay))
		return
	}

	kind := tables.EventDefer
	switch {
	case o.Uncertain: // the message may have been delivered anyway, which is what InDoubt records
		kind, r.InDoubt = tables.EventUncertain, true
	case m.Request != 0:
		kind = tables.EventResubmitDefer
	}
	m.RecordEvent(attemptEvent(t, kind, by, r, o))

	if hasMoved(r, o) || isStaleActivation(t, r.Database, o) { // try the new destination immediately
		r.NextAttempt = t.Now()
		return
	}

	r.Attempts++
	r.NextAttempt = min(max(o.Next, t.Now()), t.Now().Add(maxRetryDelay))
	// o.Doubt is set if the server rejected the recipient as unknown, but we're
	// retrying in case its user database was down.
	r.Reply, r.Remote, r.RejectionDoubt = &o.Reply, o.Remote, o.Doubt
	r.Held = r.Held || o.Held
}

// applyFailure records a final failure. The report must have passed
// admitFailures. A failed resubmission to a mailbox becomes ResubmitFailed instead,
// which keeps it in the Safety Net for a later request. If an activation may have
// left the user without the message, the recipient is also marked Unrestored.
func applyFailure(t *tables.Tx, m *tables.Message, o mail.Outcome, by mail.MemberID) {
	r := &m.Recipients[o.Recipient]
	kind := tables.EventFail
	r.State = tables.Failed
	if o.Result == mail.Expired {
		r.State = tables.Expired
	}
	if m.Request != 0 && r.NextHop == "" {
		r.State, kind = tables.ResubmitFailed, tables.EventResubmitFail
		recordUnrestored(t, m, r)
	}
	r.MayResend = mayResend(t, m, r)
	r.IsUnknown = r.MayResend && o.RejectsAddress
	m.RecordEvent(attemptEvent(t, kind, by, r, o))
	finishRecipient(t, r, o)
}

// finishRecipient records r's final outcome and cancels any pending delay warning.
func finishRecipient(t *tables.Tx, r *tables.Recipient, o mail.Outcome) {
	r.Attempts++
	r.PendingDSNs &^= mail.NotifyDelay
	r.Done, r.NextAttempt = t.Now(), 0
	r.Reply, r.Remote = &o.Reply, o.Remote
	r.RejectionDoubt, r.Held = mail.Doubt{}, false
	r.Copy, r.Activation = o.Copy, o.Activation
}

// attemptEvent returns the history event for a member's attempt to deliver to r.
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

// finishIfDone marks an active message as finished, which moves it to the
// primary server's Safety Net. It does nothing if the message has pending
// recipients or is still being expanded, so it's safe to call after any change.
// The shadow server later acknowledges the finished message with Discard.
func finishIfDone(t *tables.Tx, m *tables.Message) {
	if !m.Active() || m.Status == tables.StatusExpanding {
		return
	}
	for range m.PendingRecipients() {
		return
	}

	m.Status, m.Finished = tables.StatusFinished, t.Now()
	// Risks, such as having too few holders, only apply to active messages.
	m.Risks = tables.Risks{}
	clearSuspension(m)
	checkBounceArrived(t, m)
}

// Discard records a shadow server's acknowledgment that the listed messages are
// finished. Despite the name, which comes from Exchange, nothing is deleted.
// The shadow server no longer has to be ready to deliver the messages, but
// keeps them in its own Safety Net. The result's Count is the number
// acknowledged, and More is set if the entry reached its work limit before the
// end of the list.
func Discard(t *tables.Tx, c command.Discard) (result command.Result) {
	for _, id := range c.IDs {
		if t.BudgetExhausted() {
			result.More = true
			break
		}

		e := t.OpenMessage(id)
		awaitsDiscard := e != nil && e.Status == tables.StatusFinished && e.Shadow == c.Member
		if !awaitsDiscard {
			continue
		}
		e.Status = tables.StatusAcknowledged
		e.RecordEventBy(c.Member, t.Now(), tables.EventDiscard, "")
		t.Save(e)
		result.Count++
	}
	return result
}
