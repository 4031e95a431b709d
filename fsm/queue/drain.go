package queue

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A member is drained before it is removed, or before longer maintenance. It gets no new
// messages, and its mail moves to other members:
//
//   - The member itself proposes HandOver for its active (not yet finished) messages, for which it is the primary
//     server. Only the member knows which of them it is delivering at the moment.
//   - The leader proposes Takeover for the rest: messages for which the member is the shadow server, and delivered
//     messages that the member keeps (its Safety Net). This happens in passes over all messages, a piece at a time.
//     Messages that cannot be moved yet are tried again in the next pass.
//
// The drain ends after a pass that finds no message with the member. After the removal of a
// failed member, the same passes find other members for its Safety Net.
//
// A drain for maintenance leaves the delivered mail alone, because moving it takes hours in a large boundary. Its passes
// see only the member's active messages. It also waits until a partner, another member of the shard, has all content, so
// that the partner can send this mail again after a failover. Without a partner, the drain moves all mail.
//
// If no member in service can be the second holder of a new message, a drained member becomes its
// shadow server (accept.go). Then the drain continues until another member has replaced it.

// Drain applies the command Drain. Stopping a drain also cancels a removal that waits for its
// end.
func Drain(t *tables.Tx, c command.Drain) command.Answer {
	m, ok := t.Member(c.Member)
	switch {
	case !ok:
		return command.NoMember(c.Member)
	case m.Retired != 0:
		return command.Refuse(550, "5.5.0", "%s was removed", m.Name)
	case m.Draining != c.Stop: // the member is in the requested state already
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

// BeginDrain starts to drain a member, unless it is being drained already. The caller saves the member. MaintenanceIndex
// marks a drain for maintenance. If the member is Leaving, which means that it is to be removed, such a drain begins again.
func BeginDrain(t *tables.Tx, m *tables.Member) {
	if !m.Draining || m.Leaving && m.MaintenanceIndex != 0 {
		m.Draining = true
		resetDrain(m)
		if !m.Leaving {
			m.MaintenanceIndex = t.At.Index
		}
	}

	// If the whole shard is being drained, it is being removed. Then no member is drained while the shard has mail.
	members := t.Settings().Members
	stays := func(o tables.Member) bool { return o.ID != m.ID && o.InShard(m.Shard) && o.Retired == 0 && !o.Draining }
	if m.Witness || slices.ContainsFunc(members, stays) {
		return
	}
	for _, other := range members {
		if other.ID != m.ID && other.InShard(m.Shard) && other.MaintenanceIndex != 0 {
			resetDrain(&other)
			t.PutMember(other)
		}
	}
}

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

// HandOver applies the command HandOver. A message stays with its member if none of the
// allowed members is running and has its content. Then its member delivers it.
//
// Each HandOver must name the present HandOverNumber, and increases it. So a member that did not learn the result of
// a HandOver can make that one invalid with a later one, and can then deliver the messages again.
func HandOver(t *tables.Tx, c command.HandOver) command.Answer {
	m, ok := t.Member(c.Member)
	switch {
	case !ok || !m.Up:
		return command.Refuse(450, "4.3.2", "%s is not up", c.Member)
	case !m.Draining && len(c.To) == 0 && len(c.IDs) > 0:
		return command.Refuse(450, "4.3.2", "%s is not being drained", c.Member)
	case c.Number != m.HandOverNumber:
		return command.Refuse(450, "4.3.2", "outdated: this follows hand-over %d, and the last one was %d",
			c.Number, m.HandOverNumber)
	}

	m.HandOverNumber++
	t.PutMember(m)

	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		next := findPrimary(t, e.Message, m.ID, c.To)
		canMove := e.Active() && e.Primary == m.ID && next != 0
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
	if _, hasPartner := findPartners(t, m); m.MaintenanceIndex != 0 && !hasPartner {
		m.MaintenanceIndex, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	}

	// Read the next messages of the pass. They are changed only afterwards.
	var after mail.ID
	copy(after[:], m.DrainCursor)
	looked, moved := 0, 0
	isPassOver := true
	var named []mail.ID // messages that name the member
	messages := t.Messages(after)
	if m.MaintenanceIndex != 0 {
		messages = activeMessages(t, m.ID, after, rows)
	}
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
		if looked++; looked == tables.LimitRows(rows) || t.IsSpent() {
			isPassOver = false
			break
		}
	}

	// Move the messages that name the member.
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
		if !m.Witness && other.InShard(m.Shard) && other.InService() {
			complete, ok = max(complete, other.Complete), true
		}
	}
	return complete, ok
}

// isSecondHolder reports whether a drained member must stay although a message does not name it: a stand-in keeps the
// message alone, and all members of its shard are being drained. If they left, the message would be on a single disk.
func isSecondHolder(s *tables.Settings, msg *tables.Message, m *tables.Member) bool {
	if msg.Shadow != 0 || m.Retired != 0 || !m.InShard(msg.Shard) || !m.Has(msg) {
		return false
	}
	return !slices.ContainsFunc(s.Members, func(other tables.Member) bool {
		return other.InShard(msg.Shard) && other.Retired == 0 && (!other.Draining || other.ID == msg.Primary)
	})
}

// endPass ends a pass. If no message names the member any more, the drain
// or the removal is finished. Otherwise another pass begins.
func endPass(t *tables.Tx, m *tables.Member) {
	m.Remaining, m.RemainingInPass, m.DrainCursor = m.RemainingInPass, 0, nil
	if complete, _ := findPartners(t, m); m.Remaining > 0 || complete < m.MaintenanceIndex {
		return
	}
	if m.Phase == tables.PhaseHolders {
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
	if !m.Up || waitIsUseless || findShadow(t, msg) != 0 {
		replaceShadow(t, msg)
	}
}
