package safetynet

import (
	"bytes"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request sends mail again that was delivered before, for example because the database copy that received it was lost.
// Two members keep each delivered message for that: its primary server, which delivered it, in its Primary Safety Net, and
// its shadow server in its Shadow Safety Net. The shadow server sends the message only if the primary server cannot.
//
// The operator sees such mail in a shadow request: a child of the request that does no work, and only counts the messages
// that are sent in place of one unavailable member. Mail that no member has any more is a gap of the request.
//
// This is what happens to a request, from beginning to end:
//
//  1. RequestAdd or Activate stores it (request_add.go). Nothing is sent yet.
//  2. The leader (package resubmit) proposes one Advance after the other. Each does
//     a small piece of the work, so that new mail is not delayed, and stores how
//     far it got, so that another leader can continue from there.
//  3. Advance scans the Safety Net by delivery time (resubmit_scan.go). For each
//     message that matches, it decides who gets it again and which member sends it
//     (resubmit_decide.go). Then it creates a new message with the same content,
//     which is delivered like any other.
//  4. If a delivery can only be served by a member that is not available, it waits
//     for that member while the scan continues (resubmit_waiting.go).
//  5. The request ends when the scan is finished, nothing waits, and every new
//     message was delivered or has failed (request_state.go).

// Advance applies Advance. Answer.Count is the number of messages created, and
// Answer.More reports whether another Advance has something to do already.
func Advance(t *tables.Tx, c command.Advance) command.Answer {
	r := t.EditRequest(c.Request)
	if r == nil {
		return command.Refuse(550, "5.1.0", "resubmit request %d not found", c.Request)
	}
	if !CanAdvance(t.Tables, r.Request, t.Now()) {
		return command.Answer{}
	}

	rows := tables.LimitRows(c.Rows)

	// If the request was made because another database copy became active (an activation), it begins with the mail
	// that is still queued for the database, which no copy has got yet. RetryCursor is set until that is done.
	if r.RetryCursor != nil {
		retryQueuedMail(t, r, rows)
		return command.Answer{More: CanAdvance(t.Tables, r.Request, t.Now())}
	}

	d, refusal := newDecider(t.Tables, r.Request, t.Now())
	if refusal != nil { // the mailbox of ResubmitTo, or the request Unrestored, has since been removed
		endRequest(t, r, tables.RequestFailed, refusal.String(), "")
		return command.Answer{}
	}
	d.silent = c.Silent // members that do not answer the leader are avoided, even if they do not count as down yet

	// Deliveries that waited for a member go before the rest of the scan.
	if w, ok := nextServable(t.Tables, r.Request, t.Now()); ok {
		resumeWaiting(t, r, d, w, rows)
	} else {
		continueScan(t, r, d, rows)
	}
	return command.Answer{Count: t.MessagesCreated, More: CanAdvance(t.Tables, r.Request, t.Now())}
}

// Limits of a single Advance, however many rows it asks for. They are checked
// between the steps of the scan, so the last step may exceed them.
const (
	messagesMax = 200  // messages created
	resolvedMax = 2000 // recipients looked up in the directory again

	resolvedMessagesMax = 8 // waiting deliveries that are looked up again; each may lead to many recipients
)

// CanAdvance reports whether Advance would do something for the request at the given time.
func CanAdvance(t tables.Tables, r *tables.Request, now mail.Time) bool {
	switch {
	case !r.Open() || r.State == tables.RequestSuspended:
		return false
	case r.Parent != 0: // a shadow request has no work of its own, because its parent does the work of both
		return false
	case r.RetryCursor != nil || !r.Scanned: // queued mail must be retried, or the scan must continue
		return true
	}

	// Only deliveries that wait for a member are left.
	_, ok := nextServable(t, r, now)
	return ok
}

// retryQueuedMail makes queued mail for the request's database due now, at most
// limit messages of it. The previous copy may have been unreachable, so their next
// attempts may be far away; the new copy should not have to wait for them.
func retryQueuedMail(t *tables.Tx, r *tables.RequestEdit, limit int) {
	var ids []mail.ID
	ids, r.RetryCursor = delayedMail(t, r.Database, r.RetryCursor, limit)
	for _, id := range ids {
		e := t.Open(id)
		if e == nil {
			continue
		}
		for rc := range e.PendingRecipients() {
			if tables.SameName(rc.Database, r.Database) {
				rc.Next = t.Now()
			}
		}
		t.Save(e)
	}
}

// delayedMail returns messages to the database whose next attempt is in the future,
// beginning after cursor. It returns the new cursor, or nil if there are no more
// messages. A message that is deferred again meanwhile may be returned twice, but
// not without end, because the cursor only moves forward.
func delayedMail(t *tables.Tx, database string, cursor tables.Key, limit int) (ids []mail.ID, next tables.Key) {
	// The index TabDue is sorted by member, then by queue, then by the time of the next attempt.
	for _, m := range t.Settings().Members {
		for _, queue := range mail.DatabaseQueues(database) {
			base := tables.Tab(tables.TabDue).Mem(m.ID).Queue(queue)
			from := slices.Clone(base).Time(t.Now() + 1)
			if bytes.Compare(cursor, from) >= 0 {
				from = tables.KeyAfter(cursor)
			}

			for k := range t.Scan(from, base.End()) {
				if len(ids) == limit {
					return ids, next
				}
				ids, next = append(ids, tables.LastID(k)), slices.Clone(k)
			}
		}
	}
	return ids, nil
}

// resumeWaiting takes up to rows deliveries out of the wait w, which is over, and decides about them anew. They may be sent, wait
// again, or become a gap.
func resumeWaiting(t *tables.Tx, r *tables.RequestEdit, d *decider, w tables.RequestWait, rows int) {
	if d.resolveAgain {
		// The original envelopes are looked up in the directory again, and each may lead to many recipients.
		rows = min(rows, resolvedMessagesMax)
	}

	keys, _ := t.NextKeys(tables.WaitingKey(r.ID, w), nil, min(rows, messagesMax))
	var found []foundMessage
	for _, k := range keys {
		t.Delete(k)
		found = appendDelivery(found, tables.DeliveryOf(k))
	}
	r.ReduceWaiting(w, len(keys))

	// A running member has until the deadline to fetch content that it lacks. While awaitFetch is true, deliveries whose content
	// is still missing wait again. After that they can become a gap.
	s := t.Settings()
	m := s.Member(w.Member)
	isRunning := m != nil && m.Up
	if w.ContentMissing && isRunning {
		d.awaitFetch = t.Now() < fetchDeadline(s, w, m)
	}

	for _, f := range found {
		resubmit(t, r, d, f)
	}
}

// continueScan resubmits the next deliveries that the scan finds, up to rows of
// them.
func continueScan(t *tables.Tx, r *tables.RequestEdit, d *decider, rows int) {
	hasRoom := func() bool { return t.MessagesCreated < messagesMax && d.resolved < resolvedMax }
	for rows > 0 && !r.Scanned && hasRoom() {
		n := min(rows, messagesMax)
		if d.resolveAgain {
			n = 1 // a single message may lead to as many recipients as one entry can take
		}
		for _, f := range nextDeliveries(t.Tables, r.Request, n) {
			resubmit(t, r, d, f)
		}
		rows -= n
	}
}

// resubmit handles the deliveries of one message that the scan has found. They are
// skipped, wait for a member, are counted as a gap, or are sent again.
func resubmit(t *tables.Tx, r *tables.RequestEdit, d *decider, f foundMessage) {
	m, ok := t.Message(f.id)
	if !ok {
		return
	}

	c := d.decide(m, f.recipients)
	switch {
	case len(c.matched) == 0: // the request asks for no delivery of this message
		return
	case c.source.waits():
		addWaiting(t, r, c)
		return
	}

	if c.source.onBehalf != 0 { // another member sends the message in place of that one
		r = shadowRequestFor(t, r, c)
	}

	count(r.Request, c)
	if c.sends() {
		createResubmission(t, r, c)
	}
}

// shadowRequestFor returns the shadow request of r that counts a choice, and creates it if needed. There is one for each
// member that cannot send its mail.
func shadowRequestFor(t *tables.Tx, r *tables.RequestEdit, c choice) *tables.RequestEdit {
	for _, s := range t.EditChildren(r) {
		if s.OnBehalfOf != c.source.onBehalf {
			continue
		}

		// The shadow request may cover only the time in which the unavailable member belonged to the boundary. But the
		// member may have kept older mail too, so the interval grows to include these deliveries.
		for _, i := range c.matched {
			done := c.message.Recipients[i].Done
			s.Start, s.End = min(s.Start, done), max(s.End, done+1)
		}
		return s
	}

	wholeInterval := lostPart{member: c.source.onBehalf, start: r.Start, end: r.End}
	return addShadowRequest(t, r, wholeInterval)
}

// createResubmission creates the message that sends the selected deliveries again.
// It shares the stored content of the original, and copies only the fields that are
// needed to deliver it, and to resubmit it later.
func createResubmission(t *tables.Tx, r *tables.RequestEdit, c choice) {
	old := c.message
	e := t.CreateFrom(old)
	e.Envelope = mail.Envelope{
		ReversePath: old.Envelope.ReversePath,
		Recipients:  c.envelope,
		EightBit:    old.Envelope.EightBit,
		UTF8:        old.Envelope.UTF8,
	}
	e.Trace, e.Fields, e.Overlay = old.Trace, old.Fields, old.Overlay
	e.Request, e.Origin = r.ID, c.origin
	e.Recategorized = c.resolvedAgain // the recipients come from looking up the original envelope again
	e.Recipients = c.recipients
	e.Shard, e.ContentLost = old.Shard, old.ContentLost

	// The new message needs a primary server, a shadow server and holders, the members that have its content.
	e.Primary = c.source.member
	queue.ReopenDrain(t, e.Primary)
	e.Shadow = queue.ChooseShadow(t, e.Primary, old.Content.ID, func(m tables.Member) bool { return m.Has(old) })
	s := t.Settings()
	for i := range s.Members {
		if m := &s.Members[i]; m.Retired == 0 && m.Has(old) {
			e.Holders = append(e.Holders, m.ID)
		}
	}
	e.Risks.FewHolders = !s.HasEnoughHolders(e.Shard, func(id mail.MemberID) bool { return slices.Contains(e.Holders, id) })

	// The event needs no text: the row has the request and the original message.
	e.NoteBy(e.Primary, t.Now(), tables.EventResubmit, "")
	queue.NoteShadow(t, e.Message)

	// Large groups are expanded by later entries.
	if len(c.groups) > 0 {
		queue.BeginExpansion(t, e.Message, c.groups)
		// The expansion must skip recipients that have the message already.
		for k := range c.sent.recipients {
			t.MarkReached(e.ID, k)
		}
	}
	t.Save(e)
}
