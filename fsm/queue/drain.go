package queue

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A member is drained before it is removed, or before longer maintenance. It gets no new messages, and its mail moves to
// other members. A message names two members: its primary server, which delivers it, and its shadow server, which stands
// by. A message is active until all its recipients have an outcome. Then it is finished, and is kept for a while in the
// Safety Net, so that it can be sent again. Two commands move the mail:
//
//   - The member itself proposes HandOver for the active messages of which it is the primary server. Only the member
//     knows which of them it is delivering at the moment.
//   - The leader proposes Takeover for the rest. This happens in passes over all messages, a piece at a time.
//     Messages that cannot be moved yet are tried again in the next pass.
//
// The drain ends after a pass that finds no message that names the member. After the removal of a failed member, the
// same passes find other members for its finished messages.
//
// A drain for maintenance moves only the active messages, because moving the finished ones takes hours in a large boundary.
// But a failover may need the finished ones while the member is off. So this drain also waits until a partner has all
// content. A partner is another member of the same shard, the group of members that store the same mail. Without a
// partner, the drain moves all mail.
//
// If no member in service can store a new message, a drained member becomes its shadow server (accept.go). Then the
// drain continues until another member has replaced it.

// Drain applies the command Drain. Stopping a drain also cancels a removal that waits for its
// end.
func Drain(t *tables.Tx, c command.Drain) command.Answer {
	m, ok := t.Member(c.Member)
	shouldDrain := !c.Stop
	switch {
	case !ok:
		return command.NoMember(c.Member)
	case m.Retired != 0:
		return command.Refuse(550, "5.5.0", "%s was removed", m.Name)
	case m.Draining == shouldDrain: // the member is in the requested state already
		return command.Answer{}
	}

	if c.Stop {
		StopDrain(&m)
		m.By, m.Reason = "", ""
	} else {
		m.By, m.Reason = c.By, c.Reason
		BeginDrain(t, &m)
	}
	t.PutMember(m)
	return command.Changed
}

// BeginDrain starts to drain a member, unless it is being drained already. If the member is Leaving, which means that it
// is to be removed, the drain moves all mail. Otherwise it is a drain for maintenance. The caller saves the member.
func BeginDrain(t *tables.Tx, m *tables.Member) {
	// A drain for maintenance begins again if the member is now to be removed, because its finished messages must move too.
	becomesRemoval := m.Leaving && isForMaintenance(m)
	if !m.Draining || becomesRemoval {
		m.Draining = true
		resetDrain(m)
		if !m.Leaving {
			m.MaintenanceIndex = t.At.Index
		}
	}

	members := t.Settings().Members
	isOfSameShard := func(other tables.Member) bool { return other.ID != m.ID && other.InShard(m.Shard) }
	stays := func(other tables.Member) bool { return isOfSameShard(other) && staysInBoundary(&other) }
	if m.Witness || slices.ContainsFunc(members, stays) {
		return
	}

	// Now the whole shard is being drained, so no partner keeps the finished messages. An operator could switch off all
	// members that have them. To prevent that, the drains for maintenance begin again, and move all mail.
	for _, other := range members {
		if isOfSameShard(other) && isForMaintenance(&other) {
			resetDrain(&other)
			t.PutMember(other)
		}
	}
}

// isForMaintenance reports whether the drain of a member leaves its finished messages where they are.
func isForMaintenance(m *tables.Member) bool { return m.MaintenanceIndex != 0 }

// staysInBoundary reports whether a member is neither removed nor being drained. It may be down.
func staysInBoundary(m *tables.Member) bool { return m.Retired == 0 && !m.Draining }

// StopDrain ends the drain of a member, and cancels its removal. The caller saves the member.
func StopDrain(m *tables.Member) {
	m.Draining, m.Leaving = false, false
	resetDrain(m)
}

// resetDrain forgets the progress of a drain, and makes each HandOver invalid that is still in flight.
func resetDrain(m *tables.Member) {
	m.Drained, m.MaintenanceIndex = 0, 0
	m.Remaining, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	m.HandOverNumber++
}

// ReopenDrain continues the drain of a member that has become the primary or shadow server of a new message, so that
// operators do not take it for drained and stop it. A running pass finds the message, because its id is the highest.
func ReopenDrain(t *tables.Tx, id mail.MemberID) {
	if cached := t.Settings().Member(id); cached != nil && cached.Drained != 0 {
		m := *cached
		m.Drained, m.Remaining = 0, 1
		t.PutMember(m)
	}
}

// HandOver applies the command HandOver. A message stays with its member if none of the allowed members (c.To, or all if
// it is empty) is running and has its content. Then its member delivers it.
//
// A member that does not learn the result of a HandOver must not deliver these messages, because another member may have
// them now. So each HandOver must name the present HandOverNumber, and increases it. The member can then make the doubtful
// HandOver invalid with a later one, and deliver the messages again.
func HandOver(t *tables.Tx, c command.HandOver) command.Answer {
	m, ok := t.Member(c.Member)
	needsDrain := len(c.IDs) > 0 && len(c.To) == 0 // only a drain gives messages to any member
	switch {
	case !ok || !m.Up:
		return command.Refuse(450, "4.3.2", "%s is not up", c.Member)
	case needsDrain && !m.Draining:
		return command.Refuse(450, "4.3.2", "%s is not being drained", c.Member)
	case c.Number != m.HandOverNumber:
		return command.Refuse(450, "4.3.2", "stale command: based on handover %d, but the latest is %d",
			c.Number, m.HandOverNumber)
	}

	m.HandOverNumber++
	t.PutMember(m)

	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		next := findPrimary(t, e.Message, m.ID, c.To)
		isOwn := e.Active() && e.Primary == m.ID
		canMove := isOwn && next != 0
		if canMove {
			setPrimary(t, e.Message, next, c.Queue)
		}
		return canMove
	})
}

// drainMessages looks at the next messages of a pass, in the order of their ids, and gives
// those of the member to others. Answer.Count is the number of messages that no longer name
// the member.
func drainMessages(t *tables.Tx, m *tables.Member, rows int) command.Answer {
	// A drain for maintenance that has no partner begins again, and moves all mail.
	if _, hasPartner := findPartners(t, m); isForMaintenance(m) && !hasPartner {
		m.MaintenanceIndex, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	}

	// Read the next messages of the pass. They are changed only afterwards.
	var after mail.ID
	copy(after[:], m.DrainCursor)
	messages := t.Messages(after)
	if isForMaintenance(m) {
		messages = activeMessages(t, m.ID, after, rows)
	}

	looked := 0
	isPassOver := true
	var named []mail.ID // messages that name the member
	for msg := range messages {
		if msg.ID == after {
			continue
		}
		if msg.Primary == m.ID || msg.Shadow == m.ID {
			named = append(named, msg.ID)
		} else if isSecondHolder(t.Settings(), msg, m) {
			m.RemainingInPass++
		}

		m.DrainCursor = msg.ID[:]
		t.RecipientsRead += len(msg.Recipients)
		looked++
		if looked == tables.LimitRows(rows) || t.IsSpent() { // one entry may not do more work
			isPassOver = false
			break
		}
	}

	// Move the messages that name the member.
	moved := 0
	for _, id := range named {
		e := t.Open(id)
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
	return command.Answer{Count: moved, More: !isPassOver}
}

// activeMessages iterates by ID over the next active messages whose primary or shadow server is a member.
func activeMessages(t *tables.Tx, member mail.MemberID, after mail.ID, rows int) iter.Seq[*tables.Message] {
	var ids []mail.ID
	for _, table := range []byte{tables.TabOwner, tables.TabShadow} {
		keys, _ := t.NextKeys(tables.Tab(table).Mem(member), tables.Tab(table).Mem(member).Id(after), rows)
		for _, k := range keys {
			ids = append(ids, tables.LastID(k))
		}
	}
	slices.SortFunc(ids, mail.ID.Compare)
	return tables.LoadEach(slices.Values(ids), t.Message)
}

// findPartners reports whether another member of m's shard is in service, and up to which log index the best of them
// has all content.
func findPartners(t *tables.Tx, m *tables.Member) (complete uint64, ok bool) {
	for _, other := range t.Settings().Members {
		isPartner := !m.Witness && other.InShard(m.Shard) // a witness has no shard
		if isPartner && other.InService() {
			complete, ok = max(complete, other.Complete), true
		}
	}
	return complete, ok
}

// isSecondHolder reports whether a drained member must stay although a message does not name it. That happens if all
// members of a shard are being drained, and a member from outside the shard keeps the message without a shadow server.
// If the members of the shard left, the message would be on a single disk.
func isSecondHolder(s *tables.Settings, msg *tables.Message, m *tables.Member) bool {
	if msg.Shadow != 0 || m.Retired != 0 {
		return false
	}
	if !m.InShard(msg.Shard) || !m.Has(msg) {
		return false
	}

	keepsItInShard := func(other tables.Member) bool {
		isOfShard := other.InShard(msg.Shard) && other.Retired == 0
		keepsIt := !other.Draining || other.ID == msg.Primary
		return isOfShard && keepsIt
	}
	return !slices.ContainsFunc(s.Members, keepsItInShard)
}

// endPass ends a pass. RemainingInPass has counted the messages that still need the member. If there are none, the drain or the
// removal is finished. Otherwise another pass begins.
func endPass(t *tables.Tx, m *tables.Member) {
	m.Remaining, m.RemainingInPass, m.DrainCursor = m.RemainingInPass, 0, nil

	// A drain for maintenance also waits until a partner has all content from before the drain began. For other drains
	// MaintenanceIndex is zero, so no partner is behind.
	partnerComplete, _ := findPartners(t, m)
	isPartnerBehind := partnerComplete < m.MaintenanceIndex
	if m.Remaining > 0 || isPartnerBehind {
		return
	}

	if m.Phase == tables.PhaseHolders { // the last phase for a member that was removed
		m.Phase = tables.PhaseDone
	}
	if m.Draining {
		m.Drained = t.Now()
	}
}

// replaceMember gives a message of the member to other members, as far as that is possible
// now. A running member hands over its own active messages.
func replaceMember(t *tables.Tx, msg *tables.Message, m *tables.Member) {
	if !msg.Active() {
		replaceHolder(t, msg, m)
		return
	}
	if msg.Primary == m.ID && !m.Up { // a member that is down cannot propose HandOver
		replacePrimary(t, msg, m.ID)
	}
	if msg.Shadow != m.ID {
		return
	}

	// A running shadow server stays until it has a successor, unless the content is lost anyway, or no successor can
	// ever come. In a shard of two, a deferred message would otherwise keep the drain open for days.
	waitIsUseless := t.IsContentMissing(msg) || mustKeepAlone(t, msg, msg.Primary, m)
	shouldWait := m.Up && !waitIsUseless
	if shouldWait && findShadow(t, msg) == 0 {
		return
	}
	replaceShadow(t, msg)
}
