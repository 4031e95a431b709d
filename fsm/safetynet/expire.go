package safetynet

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file removes delivered mail from the Safety Net. Expiry is a command
// proposed by the leader, so every member removes the same messages at the same
// point in the log.
//
// A message normally expires one hold time (safety-net-hold-time) after its
// last recipient's outcome was recorded. There are five exceptions:
//
//  1. Expiry is paused after a loss of quorum or a restore from backup, because
//     mailbox servers may have lost mail that nobody has requested yet. It's
//     also paused after a clock step (Boundary.ClockStep), a forward jump in
//     the cluster's time that could expire everything at once. See
//     hold_time.go.
//  2. A message that an open resubmit request needs is pinned until the request
//     has nothing left to send. See pinned.go.
//  3. A message is kept longer if its shadow server hasn't acknowledged the
//     delivery. See expireMessage.
//  4. A single delivery is retained past its hold time if a failover couldn't
//     redeliver it (unrestored.go). It's also retained if its database is or
//     was recently down or suspended, and so might be restored from a backup
//     (an outage; see outage.go). It moves to the TabRetained index so that it
//     doesn't hold up the expiry of other mail.
//  5. A failed message gets another hold time for as long as its sender may not
//     know (see tables.Tables.IsKeptForSender), and a resubmission of relayed
//     mail for as long as its original is kept. So does a message whose pieces
//     are still needed (see tables.Tables.IsKeptForPieces).

// Expire applies a KindExpire command. It processes up to c.Rows messages that
// have reached their hold time, oldest first, and removes those that are no
// longer needed. Each delivery has its own hold time, which starts even if
// other recipients are still pending. Expire also deletes old submission
// results, ended requests and cluster events, and expires queued webhook events.
//
// The result's Count is the number of messages processed, and More is set if
// there may be more to do.
func Expire(t *tables.Tx, c command.Limit) command.Result {
	limit := tables.LimitRows(c.Rows)
	moreSubmissions := t.DeleteSubmitted(t.Ago(tables.SubmissionRetention), limit) == limit
	morePins := unpinMessages(t, limit)
	if t.Settings().Boundary.ClockStep.PausesExpiry(t.Now()) {
		return command.Result{More: moreSubmissions || morePins}
	}

	due := expiredMessages(t, limit)
	openRequests := slices.Collect(t.OpenRequests())
	retaining := retainingActivations(t.Tables, t.Now())
	n := 0
	for i, id := range due {
		isRepeated := i > 0 && id == due[i-1]
		if isRepeated || t.BudgetExhausted() { // each log entry may only do a limited amount of work
			continue
		}
		if e := t.OpenMessage(id); e != nil {
			expireMessage(t, e, openRequests, retaining)
			n++
		}
	}

	moreRequests := removeOldRequests(t, limit)
	moreEvents := t.DeleteExpiredEvents(t.Ago(tables.BoundaryEventRetention), limit) == limit

	moreUpdates := queue.ExpireUpdates(t, limit)

	moreMessages := moreUpdates || morePins || len(due) == limit || t.BudgetExhausted()
	moreRecords := moreSubmissions || moreRequests || moreEvents
	return command.Result{Count: n, More: moreMessages || moreRecords}
}

// expiredMessages returns up to limit IDs of messages that are past their hold
// time, or have a delivery that is. The TabExpiry index lists messages by the
// start of each such hold time, so an ID may appear several times in a row. It
// returns nil while expiry is paused after a loss of quorum or a restore.
func expiredMessages(t *tables.Tx, limit int) (due []mail.ID) {
	if _, isPausedByRestore := t.PausedByRestore(t.Now()); isPausedByRestore || updateQuorumLossPause(t) {
		return nil
	}
	for _, k := range t.KeysBefore(tables.TabExpiry, t.Ago(t.Params().SafetyNetHoldTime), limit) {
		due = append(due, tables.LastID(k))
	}
	return append(due, releasedMessages(t.Tables, t.Now(), limit-len(due))...)
}

// releasedMessages returns up to limit IDs of messages with a delivery that was
// retained past its hold time but no longer needs to be.
//
// TabRetained groups deliveries by database and reason, and sorts each group by
// delivery time. A group that's retained for an outage (Request is zero) is
// released gradually, up to the cutoff that the outage allows. One that an
// activation's request failed to restore is released all at once, when
// retainingActivations stops listing that request. That happens once the
// request has no unrestored mail on record, an administrator dismisses the
// warning, or the request has ended and [RetainedUntil] has passed.
func releasedMessages(t tables.Tables, now mail.Time, limit int) (ids []mail.ID) {
	for _, group := range t.Retainers() {
		end := group.Prefix().End()
		if group.Request == 0 {
			cutoff := max(now.Add(-t.Params().SafetyNetHoldTime), 0)
			end = group.Prefix().Time(outageAdjustedCutoff(t, group.Database, cutoff, now))
		} else if slices.ContainsFunc(retainingActivations(t, now), func(a *activation) bool { return a.request.ID == group.Request }) {
			continue
		}

		for k := range t.Scan(group.Prefix(), end) {
			if len(ids) == limit {
				return ids
			}
			ids = append(ids, tables.LastID(k))
		}
	}
	return ids
}

// Expirable reports whether Expire has any work to do as of now. The leader
// uses it to avoid proposing needless commands.
func Expirable(t tables.Tables, now mail.Time) bool {
	hasOlder := func(table byte, age time.Duration) bool {
		cutoff := max(now.Add(-age), 0) // a negative time would sort after all keys
		return t.FirstKey(tables.Tab(table), tables.Tab(table).Time(cutoff)) != nil
	}

	// Submission results and stale pins, whose request has nothing left to
	// send, are cleaned up even while expiry is paused. The extra minute lets
	// old results accumulate, so that they're deleted in batches.
	if hasOlder(tables.TabSubmitted, tables.SubmissionRetention+time.Minute) || len(requestsWithStalePins(t)) > 0 {
		return true
	}
	if t.Settings().Boundary.ClockStep.PausesExpiry(now) {
		return false
	}

	p := t.Params()
	_, isPausedByQuorumLoss := PausedByQuorumLoss(t, now)
	_, isPausedByRestore := t.PausedByRestore(now)
	mayMailExpire := !isPausedByQuorumLoss && !isPausedByRestore

	return mayMailExpire && hasOlder(tables.TabExpiry, p.SafetyNetHoldTime) ||
		mayMailExpire && len(releasedMessages(t, now, 1)) > 0 ||
		hasOlder(tables.TabRequestEnded, p.RequestRetention) ||
		hasOlder(tables.TabUpdates, p.MessageExpirationTimeout) ||
		t.HasExpiredEvents(now.Add(-tables.BoundaryEventRetention))
}

// expireMessage removes a message's expired deliveries from the Safety Net,
// then deletes the message if its own hold time has passed too. If one of
// openRequests needs the message, it's pinned instead. An expired delivery is
// retained if its database has had an outage, or if one of the activations in
// retaining failed to restore it.
//
// Saving the message updates its index keys. In every case that keeps it, the
// expired keys leave TabExpiry, so the next Expire won't find them again.
func expireMessage(t *tables.Tx, msg *tables.Edit, openRequests []tables.Request, retaining []*activation) {
	msg.PinnedForRequest = pinningRequest(t.Tables, msg.Message, openRequests)
	if msg.PinnedForRequest != 0 {
		t.Save(msg)
		return
	}

	p := t.Params()
	cutoff := t.Ago(p.SafetyNetHoldTime)
	for i := range msg.Recipients {
		// Decide afresh whether each delivery is retained, since an earlier
		// reason may no longer apply. An expired one that isn't retained leaves
		// the Safety Net, unless only the shadow server has the message
		// (StatusShadowOnly). Its deliveries then stay until the whole message
		// is deleted.
		r := &msg.Recipients[i]
		r.Retained, r.RetainedFor = false, 0
		if !r.InSafetyNet() || r.Done >= cutoff {
			continue
		}

		for _, a := range retaining {
			if a.isMissing(msg.Message, i) {
				r.RetainedFor = a.request.ID
			}
		}
		r.Retained = r.RetainedFor != 0 || r.Done >= outageAdjustedCutoff(t.Tables, r.Database, cutoff, t.Now())
		r.LeftSafetyNet = !r.Retained && msg.Status != tables.StatusShadowOnly
	}

	switch {
	// A retained delivery keeps the whole message.
	case msg.IsRetained():
	case msg.Active() || msg.HoldStart() >= cutoff:
		// Keep the message: it has pending recipients, or its own hold time
		// hasn't passed.
	case t.IsKeptForSender(msg.Message), recordsResend(t.Tables, msg.Message), t.IsKeptForPieces(msg.Message):
		msg.KeptAt = t.Now()
	case msg.Shadow != 0 && msg.Status == tables.StatusFinished:
		// The message has expired on its primary server, but the shadow server
		// never acknowledged the delivery, or the status would be
		// StatusAcknowledged. A shadow server that's unaware of the delivery
		// considers the message queued until message-expiration-timeout passes,
		// and only then starts its own hold time. So keep the message until
		// that ends, and put all of its deliveries back in the Safety Net.
		msg.RecordEventBy(msg.Primary, t.Now(), tables.EventExpire, "")
		msg.Status = tables.StatusShadowOnly
		msg.ShadowHoldStart = msg.Finished.Add(p.MessageExpirationTimeout)
		for i := range msg.Recipients {
			msg.Recipients[i].LeftSafetyNet = false
		}
	default:
		t.Drop(msg)
		return
	}
	t.Save(msg)
}
