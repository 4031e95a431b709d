package safetynet

import (
	"bytes"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request redelivers mail, for example because the database copy
// that received it was lost. A message's shadow server only resubmits it if the
// primary server can't.
//
// A request goes through these steps:
//
//  1. RequestAdd or an activation stores it (request_add.go). Nothing is sent
//     yet.
//  2. The leader (package resubmit) proposes a series of Advance commands. Each
//     handles a small batch to avoid delaying new mail, and saves its progress
//     so that another leader can continue.
//  3. Advance scans the Safety Net by delivery time (resubmit_scan.go), skipping
//     what the leader has ruled out (resubmit_skip.go). For each matching
//     message, it chooses the recipients and the sending member
//     (resubmit_decide.go). It then queues a new message with the same content,
//     which is delivered like any other.
//  4. A delivery that only an unavailable member can send waits for that member
//     while the scan continues (resubmit_waiting.go).
//  5. The request ends when the scan is finished, nothing is waiting, and every
//     new message has been delivered or has failed. UpdateState
//     (request_state.go) checks for this at the end of each log entry.

// Advance applies a command.Advance, which processes the next batch of a
// resubmit request, examining up to c.Rows deliveries. The result's Count is
// the number of messages created, and More is set if another batch is ready.
// The command is rejected if the request doesn't exist.
func Advance(t *tables.Tx, c command.Advance) command.Result {
	r := t.EditRequest(c.Request)
	if r == nil {
		return command.Reject(550, "5.1.0", "resubmit request %d not found", c.Request)
	}
	if !CanAdvance(t.Tables, r.Request, t.Now()) {
		return command.Result{}
	}

	rows := tables.LimitRows(c.Rows)

	// An activation's request starts by retrying the database's queued mail,
	// which hasn't reached any copy yet.
	if r.RetryCursor != nil {
		retryQueuedMail(t, r, rows)
		return command.Result{More: CanAdvance(t.Tables, r.Request, t.Now())}
	}

	d, rejection := newDecider(t.Tables, r.Request, t.Now())
	if rejection != nil { // r names a mailbox or an earlier request that no longer exists
		endRequest(t, r, tables.RequestFailed, rejection.String(), "" /* by */)
		return command.Result{}
	}
	d.unresponsive = c.Unresponsive // avoid these members even if they aren't marked as down yet

	// Deliveries that were set aside for a member take priority over the rest
	// of the scan once their wait is over.
	if w, ok := nextFinishedWait(t.Tables, r.Request, t.Now()); ok {
		resumeWaiting(t, r, d, w, rows)
	} else {
		if s := c.Skip; s != nil && t.Settings().Boundary.UsesFormat(2) && bytes.Equal(s.From, r.Cursor) {
			r.Cursor, r.Scanned = s.To, s.IsEnd
		}
		continueScan(t, r, d, rows)
	}
	return command.Result{Count: t.MessagesCreated, More: CanAdvance(t.Tables, r.Request, t.Now())}
}

// Limits on a single Advance, regardless of its Rows, so that applying its log
// entry doesn't take too long. See hasCapacity.
const (
	maxMessages = 200 // messages created; Tx.MessagesCreated restarts at zero for each log entry
	// maxResolvedRecipients applies if decider.resolveAgain is set, since one
	// envelope address may be a group with many recipients.
	maxResolvedRecipients = 2000
)

// hasCapacity reports whether the current Advance may process another message.
func hasCapacity(t *tables.Tx, d *decider) bool {
	return t.MessagesCreated < maxMessages && d.resolvedCount < maxResolvedRecipients && !t.BudgetExhausted()
}

// CanAdvance reports whether Advance has any work to do for r as of now.
func CanAdvance(t tables.Tables, r *tables.Request, now mail.Time) bool {
	switch {
	case !r.IsOpen() || r.State == tables.RequestSuspended:
		return false
	case r.Parent != 0: // a shadow request's work is done by its parent
		return false
	case r.RetryCursor != nil || !r.Scanned:
		return true
	}

	_, ok := nextFinishedWait(t, r, now)
	return ok
}

// retryQueuedMail makes up to limit of the messages queued for r's database due
// immediately. If the previous copy was unreachable they may have built up a
// long backoff, which shouldn't delay delivery to the new one.
func retryQueuedMail(t *tables.Tx, r *tables.RequestEdit, limit int) {
	keys, hasMore := deferredMail(t, r.Database, r.RetryCursor, limit)
	for _, k := range keys {
		if t.BudgetExhausted() {
			return
		}

		r.RetryCursor = k
		e := t.OpenMessage(tables.LastID(k))
		if e == nil {
			continue
		}
		for rc := range e.PendingRecipients() {
			if tables.SameName(rc.Database, r.Database) {
				rc.NextAttempt = t.Now()
			}
		}
		t.Save(e)
	}

	if !hasMore {
		r.RetryCursor = nil
	}
}

// deferredMail returns the TabDue keys of up to limit messages for database
// whose next attempt is in the future, starting after cursor. A message that's
// deferred again between calls may be returned again, but the iteration still
// terminates because the cursor only moves forward.
func deferredMail(t *tables.Tx, database string, cursor tables.Key, limit int) (keys []tables.Key, hasMore bool) {
	// TabDue indexes queued mail by member, then lane, then time of the next
	// attempt. These loops follow the same order, so one cursor covers them
	// all, and a lane that the cursor has passed yields an empty range.
	for _, m := range t.Settings().Members {
		var lanes []tables.Lane
		for _, queue := range mail.DatabaseQueues(database) {
			lanes = append(lanes, t.LanesOf(m.ID, queue)...)
		}
		for _, lane := range lanes {
			base := tables.Tab(tables.TabDue).Member(m.ID).Lane(lane)
			from := slices.Clone(base).Time(t.Now() + 1)
			if bytes.Compare(cursor, from) >= 0 {
				from = tables.KeyAfter(cursor)
			}

			for k := range t.Scan(from, base.End()) {
				if len(keys) == limit {
					return keys, true
				}
				keys = append(keys, slices.Clone(k))
			}
		}
	}
	return keys, false
}

// resumeWaiting reevaluates up to rows of the deliveries counted by w, whose
// wait for a member is over. Each may be sent, wait again, or become a gap.
func resumeWaiting(t *tables.Tx, r *tables.RequestEdit, d *decider, w tables.RequestWait, rows int) {
	// d.awaitFetch starts out true, which sends deliveries whose content is
	// missing back to waiting. But a running member only has until
	// fetchDeadline to fetch the content from another member. After that, they
	// can become a gap.
	s := t.Settings()
	member := s.Member(w.Member)
	isRunning := member != nil && member.Up
	if w.ContentMissing && isRunning {
		d.awaitFetch = t.Now() < fetchDeadline(s, w, member)
	}

	keys, _ := t.NextKeys(tables.WaitingKey(r.ID, w), nil /* after */, min(rows, maxMessages))
	var found []foundMessage
	for _, k := range keys {
		found = appendDelivery(found, k)
	}

	for _, f := range found {
		if !hasCapacity(t, d) {
			return
		}

		// End the wait first, because resubmit may set the deliveries aside again.
		n := len(f.recipientIndexes)
		for _, k := range keys[:n] {
			t.Delete(k)
		}
		keys = keys[n:]
		r.ReduceWaiting(w, n)
		resubmit(t, r, d, f)
	}
}

// continueScan scans up to rows more deliveries and resubmits those that match.
func continueScan(t *tables.Tx, r *tables.RequestEdit, d *decider, rows int) {
	for ; rows > 0 && !r.Scanned && hasCapacity(t, d); rows -= maxMessages {
		found := nextDeliveries(t.Tables, r.Request, min(rows, maxMessages))
		for i, f := range found {
			resubmit(t, r, d, f)
			if i+1 < len(found) && !hasCapacity(t, d) {
				r.Cursor, r.Scanned = f.cursor, false // leave the rest for the next entry
				return
			}
		}
	}
}

// resubmit processes the deliveries that the scan found for one message. Each
// is skipped, set aside to wait for a member, counted in a gap, or queued for
// redelivery.
func resubmit(t *tables.Tx, r *tables.RequestEdit, d *decider, f foundMessage) {
	m, ok := t.Message(f.id)
	if !ok {
		return
	}

	c := d.decide(m, f.recipientIndexes)
	t.RecipientsRead += len(m.Recipients) + c.prior.recipientsRead
	if mailboxes := d.dependsOnPriorSends(&c); len(mailboxes) > 0 {
		queue.MarkNeeded(t, r.Request, c.origin, mailboxes)
	}

	switch {
	case len(c.matchedIndexes) == 0:
		return
	case c.source.mustWait():
		addWaiting(t, r, c)
		return
	}

	if c.source.onBehalfOf != 0 { // that member should have sent it but can't, so a shadow request counts it
		r = shadowRequestFor(t, r, c)
	}

	// countChoice also records a gap if the content is lost. In that case, or
	// if every delivery was skipped, there's nothing to send.
	countChoice(r.Request, c)
	if c.sends() {
		createResubmission(t, r, c)
	}
}

// shadowRequestFor returns the shadow request of r in which c should be
// counted, creating it if necessary. There is one for each member that can't
// send its own mail.
func shadowRequestFor(t *tables.Tx, r *tables.RequestEdit, c choice) *tables.RequestEdit {
	for _, s := range t.EditChildren(r) {
		if s.OnBehalfOf != c.source.onBehalfOf {
			continue
		}

		// s may have been created along with r, for a removed member, and then
		// only covers that member's time in the cluster. The member could have
		// held older mail too, so widen the interval to include these
		// deliveries.
		for _, i := range c.matchedIndexes {
			done := c.message.Recipients[i].Done
			s.Start, s.End = min(s.Start, done), max(s.End, done+1)
		}
		return s
	}

	wholeInterval := lostPart{member: c.source.onBehalfOf, start: r.Start, end: r.End}
	return addShadowRequest(t, r, wholeInterval)
}

// createResubmission queues a new message for c.recipients and c.groups. It
// shares the original's stored content, and copies only the fields needed to
// deliver it and to resubmit it again later.
func createResubmission(t *tables.Tx, r *tables.RequestEdit, c choice) {
	old := c.message
	e := t.CreateFrom(old)
	e.Envelope = mail.Envelope{
		ReversePath:   old.Envelope.ReversePath,
		RewrittenFrom: old.Envelope.RewrittenFrom,
		Recipients:    c.envelope,
		EightBit:      old.Envelope.EightBit,
		MayFold:       old.Envelope.MayFold,
		UTF8:          old.Envelope.UTF8,
	}
	if r.Relay.Relayed { // these select the sender route
		e.Envelope.Relay, e.Envelope.Author = old.Envelope.Relay, old.Envelope.Author
	}
	e.Trace, e.Fields, e.Overlay = old.Trace, old.Fields, old.Overlay
	e.Request, e.Origin = r.ID, c.origin
	e.Recategorized, e.WasRedirected = c.resolvedAgain, old.WasRedirected
	e.Recipients = c.recipients
	// ContentLost stays set after a member finds the content again. It then
	// means that only the Holders can be assumed to have it, rather than the
	// whole shard. That's equally true of the new message.
	e.Shard, e.ContentLost = old.Shard, old.ContentLost

	// If the primary server had finished draining, it now has mail again, so
	// its drain has to resume.
	e.Primary = c.source.member
	queue.ReopenDrain(t, e.Primary)
	e.Shadow = queue.ChooseShadow(t, e.Primary, old.Content.ID, func(m tables.Member) bool { return m.HasContent(old) })
	s := t.Settings()
	for i := range s.Members {
		if m := &s.Members[i]; !m.IsRetired() && m.HasContent(old) {
			e.Holders = append(e.Holders, m.ID)
		}
	}
	e.Risks.UnderReplicated = !s.HasEnoughHolders(e.Shard, func(id mail.MemberID) bool { return slices.Contains(e.Holders, id) })

	e.RecordEventBy(e.Primary, t.Now(), tables.EventResubmit, "" /* text */)
	queue.RecordShadowEvents(t, e.Message)

	if len(c.groups) > 0 {
		queue.BeginExpansion(t, e.Message, c.groups)
		// The expansion skips the addresses that are marked as reached, so mark
		// those that an earlier resubmission covers.
		for k := range c.prior.recipients {
			t.MarkReached(e.ID, k)
		}
	}
	t.Save(e)
}
