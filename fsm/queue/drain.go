package queue

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Draining prepares a member for removal or lengthy maintenance. The member
// stops receiving new messages, and those for which it's the primary or shadow
// server are reassigned. Two commands do the work:
//
//   - The member proposes HandOver for the active (unfinished) messages that
//     it's responsible for delivering, since only it knows which deliveries are
//     in progress.
//   - The leader proposes Takeover for everything else. Each Takeover calls
//     drainMessages, which handles one batch in a pass over the messages.
//     Anything that can't be moved yet is retried in the next pass.
//
// The drain is complete when a pass leaves no message depending on the member.
// A member that was removed without a drain goes through the same passes.
// takeover.go first moves its active messages, and then sets Member.Phase to
// PhaseHolders, which endPass changes to PhaseDone once the rest have moved.
//
// A full drain moves every message. A maintenance drain only moves active ones,
// because moving the Safety Net can take hours in a large cluster. A failover
// may still need those finished messages while the member is offline, so the
// drain also waits until a partner has all the content. A partner is another
// member of the same shard that's in service. If there's no partner, the
// maintenance drain becomes a full one.

// Drain starts draining a member, or stops if c.Undrain is set. Stopping also
// cancels any removal that was waiting for the drain to complete.
func Drain(t *tables.Tx, c command.Drain) command.Result {
	m, ok := t.Member(c.Member)
	shouldDrain := !c.Undrain
	switch {
	case !ok:
		return command.MemberNotFound(c.Member)
	case m.IsRetired():
		return command.Reject(550, "5.5.0", "%s was removed", m.Name)
	case c.EndsLinger && !m.Lingering, !c.EndsLinger && m.Draining == shouldDrain:
		return command.Result{}
	}

	switch {
	case c.EndsLinger:
		endLinger(t, &m)
	case c.Undrain:
		StopDrain(&m)
		m.By, m.Reason = "", ""
	default:
		m.By, m.Reason = c.By, c.Reason
		BeginDrain(t, &m, c.Linger)
	}
	t.PutMember(m)
	return command.ChangedOne
}

// BeginDrain starts draining m, unless it's already draining. If m.Leaving is
// set, the member is being removed and all its mail is moved. Otherwise this is
// a maintenance drain, which only moves active messages. With linger, a member
// that's accepting mail continues to do so for now. The caller must save m.
func BeginDrain(t *tables.Tx, m *tables.Member, linger bool) {
	if linger && m.CanDeliver() {
		m.Lingering = true
	}

	// Restart a maintenance drain if the member is now being removed, because
	// its finished messages have to move too.
	becomesRemoval := m.Leaving && isMaintenanceDrain(m)
	if !m.Draining || becomesRemoval {
		m.Draining = true
		resetDrain(m)
		if !m.Leaving {
			m.MaintenanceIndex = t.At.Index
		}
	}

	// We're done unless m was the last member of its shard that wasn't
	// draining. A witness doesn't belong to a shard.
	members := t.Settings().Members
	inSameShard := func(other tables.Member) bool { return other.ID != m.ID && other.InShard(m.Shard) }
	stays := func(other tables.Member) bool { return inSameShard(other) && isStaying(&other) }
	if m.Witness || slices.ContainsFunc(members, stays) {
		return
	}

	// The entire shard is now draining, so an administrator could shut down
	// every member that has its finished messages. Restart the other members'
	// maintenance drains as full drains to prevent that. drainMessages will do
	// the same for m, which has no partner.
	for _, other := range members {
		if inSameShard(other) && isMaintenanceDrain(&other) {
			resetDrain(&other)
			t.PutMember(other)
		}
	}
}

// endLinger stops m from accepting mail. The caller must save m.
func endLinger(t *tables.Tx, m *tables.Member) {
	m.Lingering = false
	if isMaintenanceDrain(m) { // a partner also needs the mail that m accepted while lingering
		m.MaintenanceIndex = t.At.Index
	}
}

// isMaintenanceDrain reports whether m's drain leaves finished messages in place.
func isMaintenanceDrain(m *tables.Member) bool { return m.MaintenanceIndex != 0 }

// isStaying reports whether m is neither removed nor draining. Unlike
// InService, it's also true for a member that's down.
func isStaying(m *tables.Member) bool { return !m.IsRetired() && !m.Draining }

// StopDrain cancels m's drain and any pending removal. The caller must save m.
func StopDrain(m *tables.Member) {
	m.Draining, m.Leaving, m.Lingering = false, false, false
	resetDrain(m)
}

// resetDrain clears the progress of m's drain, makes it a full drain, and
// invalidates any HandOver still in flight.
func resetDrain(m *tables.Member) {
	m.DrainedAt, m.MaintenanceIndex = 0, 0
	m.Remaining, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	m.HandOverNumber++
}

// ReopenDrain resumes a completed drain after the member has been assigned a
// new message, as Accept can do as a last resort. Otherwise an administrator
// might think it's safe to shut the member down. That message counts as the one
// remaining. A drain that's still running needs no change: the new message has
// the highest ID, so the current pass will reach it.
func ReopenDrain(t *tables.Tx, id mail.MemberID) {
	if cached := t.Settings().Member(id); cached != nil && cached.DrainedAt != 0 {
		m := *cached
		m.DrainedAt, m.Remaining = 0, 1
		t.PutMember(m)
	}
}

// HandOver moves active messages from their running primary server to one of
// the members in c.To, or to any member if c.To is empty. A member proposes it
// when it's draining, is in a restart loop, or can't reach the destination
// c.Queue. The new primary server must be in service and normally needs the
// content (see choosePrimary). If no member qualifies, the current one keeps
// the message and delivers it.
//
// If the member never learns the result, it must not deliver the messages,
// because they may now belong to someone else. HandOverNumber lets it recover.
// Every HandOver must carry the member's current number, and increments it.
// Once the member sees a later HandOver applied, even an empty one, it knows
// that the lost command can no longer take effect, and can resume delivering
// whatever it still owns.
func HandOver(t *tables.Tx, c command.HandOver) command.Result {
	m, ok := t.Member(c.Member)
	needsDrain := len(c.IDs) > 0 && len(c.To) == 0 // only a draining member may leave To empty
	switch {
	case !ok || !m.Up:
		return command.Reject(450, "4.3.2", "%s is not up", c.Member)
	case needsDrain && !m.Draining:
		return command.Reject(450, "4.3.2", "%s is not being drained", c.Member)
	case c.Number != m.HandOverNumber:
		return command.Reject(450, "4.3.2", "stale command: based on handover %d, but the latest is %d",
			c.Number, m.HandOverNumber)
	}

	m.HandOverNumber++
	t.PutMember(m)

	return editMessages(t, c.IDs, func(e *tables.Edit) bool {
		next := choosePrimary(t, e.Message, m.ID, c.To)
		isOwn := e.Active() && e.Primary == m.ID
		canMove := isOwn && next != 0
		if canMove {
			setPrimary(t, e.Message, next, c.Queue)
		}
		return canMove
	})
}

// drainMessages processes the next batch of a drain pass, examining messages in
// ID order and reassigning those that belong to m. To keep each log entry fast,
// it stops after rows messages, or earlier if they have many recipients. The
// result's Count is the number moved off m, and More is set until the pass is
// over. The caller must save m.
func drainMessages(t *tables.Tx, m *tables.Member, rows int) command.Result {
	// Without a partner, restart a maintenance drain as a full drain. Unlike
	// resetDrain, this doesn't invalidate a HandOver in flight.
	if _, hasPartner := partnerProgress(t, m); isMaintenanceDrain(m) && !hasPartner {
		m.MaintenanceIndex, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	}

	// Read the whole batch before modifying any messages.
	var after mail.ID
	copy(after[:], m.DrainCursor)
	messages := t.Messages(after)
	if isMaintenanceDrain(m) {
		messages = activeMessages(t, m.ID, after, rows)
	}

	scanned := 0
	isPassOver := true
	var assigned []mail.ID // m is their primary or shadow server
	for msg := range messages {
		// t.Messages starts with the message at the cursor, which the previous
		// batch has already examined.
		if msg.ID == after {
			continue
		}
		if msg.Primary == m.ID || msg.Shadow == m.ID {
			assigned = append(assigned, msg.ID)
		} else if isSecondHolder(t.Settings(), msg, m) {
			m.RemainingInPass++
		}

		m.DrainCursor = msg.ID[:]
		t.RecipientsRead += len(msg.Recipients)
		scanned++
		if scanned == tables.LimitRows(rows) || t.BudgetExhausted() {
			isPassOver = false
			break
		}
	}

	moved := 0
	for _, id := range assigned {
		e := t.OpenMessage(id)
		replaceMember(t, e.Message, m)
		if e.Primary == m.ID || e.Shadow == m.ID {
			m.RemainingInPass++
		} else {
			moved++
		}
		t.Save(e)
	}

	if isPassOver {
		endPass(t, m)
	}
	return command.Result{Count: moved, More: !isPassOver}
}

// activeMessages returns an iterator over member's active messages with IDs
// greater than after, in ID order. It merges two indexes of active messages, by
// primary server (TabOwner) and by shadow server, reading up to
// tables.LimitRows(rows) from each. The caller must stop after that many
// messages, because the merged list may have gaps beyond that.
func activeMessages(t *tables.Tx, member mail.MemberID, after mail.ID, rows int) iter.Seq[*tables.Message] {
	var ids []mail.ID
	for _, table := range []byte{tables.TabOwner, tables.TabShadow} {
		// Read the keys that start with member, resuming after the one for the
		// given message.
		keys, _ := t.NextKeys(tables.Tab(table).Member(member), tables.Tab(table).Member(member).ID(after), rows)
		for _, k := range keys {
			ids = append(ids, tables.LastID(k))
		}
	}
	slices.SortFunc(ids, mail.ID.Compare)
	return tables.LoadEach(slices.Values(ids), t.Message)
}

// partnerProgress returns the highest Member.Complete among m's partners. ok is
// false if m has no partner. m itself never counts, since a draining or removed
// member isn't in service.
func partnerProgress(t *tables.Tx, m *tables.Member) (complete uint64, ok bool) {
	for _, other := range t.Settings().Members {
		isPartner := !m.Witness && other.InShard(m.Shard)
		if isPartner && other.InService() {
			complete, ok = max(complete, other.Complete), true
		}
	}
	return complete, ok
}

// isSecondHolder reports whether m's drain must wait for msg even though m is
// neither its primary nor its shadow server, so there's nothing to reassign.
// This happens when the entire shard is draining, and the message has moved to
// a primary server outside the shard and has no shadow server. The shard's
// members are then its only backup, so if they left, it would be on a single
// disk.
func isSecondHolder(s *tables.Settings, msg *tables.Message, m *tables.Member) bool {
	if msg.Shadow != 0 || m.IsRetired() {
		return false
	}
	if !m.InShard(msg.Shard) || !m.HasContent(msg) {
		return false
	}

	keepsItInShard := func(other tables.Member) bool {
		inShard := other.InShard(msg.Shard) && !other.IsRetired()
		keepsIt := !other.Draining || other.ID == msg.Primary
		return inShard && keepsIt
	}
	return !slices.ContainsFunc(s.Members, keepsItInShard)
}

// endPass completes m's drain or removal if the pass found no messages that
// still depend on m. Otherwise it leaves m ready for another pass.
func endPass(t *tables.Tx, m *tables.Member) {
	m.Remaining, m.RemainingInPass, m.DrainCursor = m.RemainingInPass, 0, nil

	if m.Lingering {
		if m.CanAccept() {
			return
		}
		endLinger(t, m) // it's down or removed, so it can't do this itself
	}

	// A maintenance drain also waits for a partner to have all the content from
	// before the drain started. MaintenanceIndex is zero for a full drain, so
	// the check has no effect there.
	partnerComplete, _ := partnerProgress(t, m)
	isPartnerBehind := partnerComplete < m.MaintenanceIndex
	if m.Remaining > 0 || isPartnerBehind {
		return
	}

	if m.Phase == tables.PhaseHolders {
		m.Phase = tables.PhaseDone
	}
	if m.Draining {
		m.DrainedAt = t.Now()
	}
}

// replaceMember replaces m as msg's primary or shadow server, if that's
// currently possible, and otherwise leaves msg for a later pass. For a finished
// message, replaceHolder handles both roles. A running primary server of an
// active message isn't replaced, because it has to propose HandOver itself.
func replaceMember(t *tables.Tx, msg *tables.Message, m *tables.Member) {
	if !msg.Active() {
		replaceHolder(t, msg, m)
		return
	}
	if msg.Primary == m.ID && !m.Up { // a member that's down can't propose HandOver
		replacePrimary(t, msg, m.ID)
	}
	if msg.Shadow != m.ID {
		return
	}

	// Keep m as the shadow server until another member can replace it. Don't
	// wait if m is down, if the content is lost, or if the primary server
	// should keep the message alone because the shard has no other member to
	// take m's place. In a two-member shard, waiting would let a deferred
	// message hold up the drain for days.
	waitIsPointless := t.IsContentMissing(msg) || shouldBeSoleHolder(t, msg, msg.Primary, m)
	shouldWait := m.Up && !waitIsPointless
	if shouldWait && nextShadow(t, msg) == 0 {
		return
	}
	replaceShadow(t, msg)
}
