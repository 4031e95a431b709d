package safetynet

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The Safety Net keeps delivered mail for a while, so that a resubmit request can send it again if a mailbox server loses
// it. This file removes mail from the Safety Net. The leader proposes that as a command, so that all members remove the
// same messages at the same point of the log.
//
// A message is removed when the hold time (the parameter safety-net-hold-time) has passed since its last
// recipient got an outcome. There are four exceptions:
//
//  1. Nothing is removed for a while after an outage or a restore, because mailbox servers may have
//     lost mail that has not been asked for yet (isPaused and PausedByRestore; see hold_time.go).
//  2. An open resubmit request may still need the message. Then the message is pinned: it stays until the request has
//     nothing more to send (pinned.go).
//  3. A message stays longer if its shadow server has not confirmed the delivery (expireMessage).
//  4. A delivery is retained if a failover couldn't restore it (unrestored.go), or if its database has had an
//     outage (outage.go). It moves to the index TabRetained, so it doesn't hold up the expiry of other mail.

// Expire applies Expire: it removes mail from the Safety Net after its hold time,
// the oldest first, and at most c.Rows messages. The hold time begins with the
// delivery to each recipient, even if others are still pending. Mail that an open
// resubmit request needs is kept for it. Expire also removes old answers to
// submissions, requests that ended long ago, and old events of the boundary.
func Expire(t *tables.Tx, c command.Limit) command.Answer {
	limit := tables.LimitRows(c.Rows)
	moreAnswers := t.DeleteSubmitted(t.Ago(tables.SubmissionLife), limit) == limit
	morePins := unpinMessages(t, limit)
	if t.Settings().Boundary.Step.Pauses(t.Now()) {
		return command.Answer{More: moreAnswers || morePins}
	}

	due := expiredMessages(t, limit)
	requests := slices.Collect(t.OpenRequests())
	retaining := retainingActivations(t.Tables, t.Now())
	n := 0
	for i, id := range due {
		isRepeated := i > 0 && id == due[i-1]
		if isRepeated || t.IsSpent() { // an entry is spent when it has done as much work as one entry may
			continue
		}
		if e := t.Open(id); e != nil {
			expireMessage(t, e, requests, retaining)
			n++
		}
	}

	moreRequests := removeOldRequests(t, limit)
	moreEvents := t.DeleteExpiredEvents(t.Ago(tables.BoundaryEventLife), limit) == limit

	moreMessages := morePins || len(due) == limit || t.IsSpent()
	moreRecords := moreAnswers || moreRequests || moreEvents
	return command.Answer{Count: n, More: moreMessages || moreRecords}
}

// expiredMessages returns at most limit messages of which a delivery, or the message itself, has outlived
// its hold time. The same message may be there several times in a row. Nothing expires for a while after
// an outage or a restore.
func expiredMessages(t *tables.Tx, limit int) (due []mail.ID) {
	if _, kept := t.PausedByRestore(t.Now()); kept || isPaused(t) {
		return nil
	}
	for _, k := range t.Before(tables.TabExpiry, t.Ago(t.Params().SafetyNetHoldTime), limit) {
		due = append(due, tables.LastID(k))
	}
	return append(due, releasedMessages(t.Tables, t.Now(), limit-len(due))...)
}

// releasedMessages returns up to limit messages with a delivery whose retention has ended.
func releasedMessages(t tables.Tables, now mail.Time, limit int) (ids []mail.ID) {
	for _, r := range t.Retainers() {
		end := r.Prefix().End()
		if r.Request == 0 {
			cutoff := max(now.Add(-t.Params().SafetyNetHoldTime), 0)
			end = r.Prefix().Time(extendForOutage(t, r.Database, cutoff, now))
		} else if slices.ContainsFunc(retainingActivations(t, now), func(a *activation) bool { return a.request.ID == r.Request }) {
			continue
		}

		for k := range t.Scan(r.Prefix(), end) {
			if len(ids) == limit {
				return ids
			}
			ids = append(ids, tables.LastID(k))
		}
	}
	return ids
}

// Expirable reports whether Expire would have something to do at the given time.
func Expirable(t tables.Tables, now mail.Time) bool {
	hasOlder := func(table byte, age time.Duration) bool {
		cut := max(now.Add(-age), 0) // a negative time would sort after all keys
		return t.FirstKey(tables.Tab(table), tables.Tab(table).Time(cut)) != nil
	}

	if hasOlder(tables.TabSubmitted, tables.SubmissionLife+time.Minute) || len(obsoletePins(t)) > 0 {
		return true
	}
	if t.Settings().Boundary.Step.Pauses(now) {
		return false
	}

	p := t.Params()
	_, isPausedByOutage := FindPause(t, now)
	_, isPausedByRestore := t.PausedByRestore(now)
	mayMailExpire := !isPausedByOutage && !isPausedByRestore

	return mayMailExpire && hasOlder(tables.TabExpiry, p.SafetyNetHoldTime) || // delivered mail
		mayMailExpire && len(releasedMessages(t, now, 1)) > 0 ||
		hasOlder(tables.TabRequestEnded, p.RequestRetention) || // requests that have ended
		t.HasExpiredEvents(now.Add(-tables.BoundaryEventLife))
}

// expireMessage removes the expired deliveries of a message from the Safety Net, and then the message itself if
// its own hold time is over. If one of the open requests needs the message, it is pinned instead.
func expireMessage(t *tables.Tx, e *tables.Edit, requests []tables.Request, retaining []*activation) {
	e.KeptForRequest = findPinning(t.Tables, e.Message, requests)
	if e.KeptForRequest != 0 {
		t.Save(e)
		return
	}

	p := t.Params()
	cut := t.Ago(p.SafetyNetHoldTime)
	for i := range e.Recipients {
		// Each delivery that is still in the Safety Net (Held) has its own hold time, which begins at Done. But if only
		// the shadow server still keeps the message, the deliveries stay until the message is removed.
		r := &e.Recipients[i]
		r.Retained, r.RetainedFor = false, 0
		if !r.Held() || r.Done >= cut {
			continue
		}

		for _, a := range retaining {
			if a.isMissing(e.Message, i) {
				r.RetainedFor = a.request.ID
			}
		}
		r.Retained = r.RetainedFor != 0 || r.Done >= extendForOutage(t.Tables, r.Database, cut, t.Now())
		r.LeftSafetyNet = !r.Retained && e.Status != tables.StatusShadowOnly
	}

	switch {
	case e.IsRetained():
	case e.Active() || max(e.Finished, e.ShadowHoldStart) >= cut:
		// The message stays, because it has pending recipients, or its own hold time is not over. That time begins at
		// Finished, and once more at ShadowHoldStart, which is zero until the next case sets it.
	case e.Shadow != 0 && e.Status == tables.StatusFinished:
		// The message expires on the member that delivered it. The shadow server has not confirmed the delivery,
		// so it counts the message as queued until message-expiration-timeout is over. Only then does the
		// hold time of the shadow server begin, and it covers all deliveries again.
		e.NoteBy(e.Primary, t.Now(), tables.EventExpire, "")
		e.Status = tables.StatusShadowOnly
		e.ShadowHoldStart = e.Finished.Add(p.MessageExpirationTimeout)
		for i := range e.Recipients {
			e.Recipients[i].LeftSafetyNet = false
		}
	default:
		t.Drop(e)
		return
	}
	t.Save(e)
}
