package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When a member fails, other members take over its mail:
//
//  1. The leader no longer renews the member's lease, its permission to deliver for a few seconds.
//     When the last lease is over, the member cannot deliver anything, and MemberDown is proposed.
//  2. Takeover is repeated until other members deliver its active messages (as primary server) and
//     stand by for them (as shadow server). A message stays if no running member has its content.
//     Each Takeover does a piece of the work. The progress is in the member's row, so another
//     leader can continue.
//  3. Only then MemberUp is accepted. So a member that returns knows all messages that it no
//     longer owns before it delivers anything.
//
// Active messages are those that are not finished yet. Finished ones stay with the member, unless an operator drains
// it completely, or removes (retires) it. Then Takeover moves them, too: see drain.go. For a
// retired member that is the last phase of its takeover, PhaseHolders.

// MemberDown applies the command MemberDown. It counts only in the term of the leader that
// decided it, because the leader of another term may have granted the member a new lease.
func MemberDown(t *tables.Tx, c command.MemberChange) command.Answer {
	m, ok := t.Member(c.Member)
	if !ok {
		return command.NoMember(c.Member)
	}
	if c.Term != t.At.Term {
		return command.Refuse(450, "4.3.2", "stale decision from term %d; the current term is %d", c.Term, t.At.Term)
	}

	if !m.Up {
		return command.Answer{}
	}

	m.Up, m.Since = false, t.Now()
	m.Phase, m.TakeoverCursor = tables.PhasePrimaries, nil
	t.PutMember(m)
	return command.Changed
}

// MemberUp applies the command MemberUp. It is refused until the takeover is finished.
func MemberUp(t *tables.Tx, c command.MemberChange) command.Answer {
	m, ok := t.Member(c.Member)
	switch {
	case !ok:
		return command.NoMember(c.Member)
	case m.Retired != 0:
		return command.Refuse(550, "5.5.0", "%s is a former member", m.Name)
	case m.Phase != tables.PhaseDone:
		return command.Refuse(450, "4.3.2", "the member's messages are still being taken over")
	}

	if !m.Up {
		m.Up, m.Since = true, t.Now()
	}
	if c.Addr != "" { // the command includes the present configuration of the member
		m.Addr, m.SMTP, m.Host, m.Site = c.Addr, c.SMTP, c.Host, c.Site
	}
	t.PutMember(m)
	return command.Changed
}

// Takeover applies the command Takeover: it does the next piece of work for a member that is
// down, drained or removed.
func Takeover(t *tables.Tx, c command.MemberChange) (a command.Answer) {
	m, ok := t.Member(c.Member)
	isDraining := m.Draining && m.Drained == 0 && m.Retired == 0
	switch {
	case !ok:
		return command.Answer{}
	case !m.Up && m.Phase.MovesActive(): // the active messages of a failed member come first, because they must not wait
		a = reassignMessages(t, &m, c.Rows)
	case m.Phase == tables.PhaseHolders || isDraining:
		a = drainMessages(t, &m, c.Rows)
	default:
		return command.Answer{}
	}
	t.PutMember(m)
	DeleteRetired(t, m)
	return a
}

// reassignMessages does the next piece of a failed member's takeover. In PhasePrimaries, the messages that
// the member delivers get another primary server. In PhaseShadows, the messages for which it stands by get
// another shadow server.
func reassignMessages(t *tables.Tx, m *tables.Member, rows int) command.Answer {
	// TabOwner lists the active messages by their primary server, and TabShadow by their shadow server.
	table := byte(tables.TabOwner)
	if m.Phase == tables.PhaseShadows {
		table = tables.TabShadow
	}
	movesPrimaries := m.Phase == tables.PhasePrimaries
	if movesPrimaries && m.TakeoverCursor == nil {
		m.TakenOver = 0 // a new takeover begins; the number is for the event that reports it
	}

	keys, last := t.NextKeys(tables.Tab(table).Mem(m.ID), m.TakeoverCursor, rows)
	for i, k := range keys {
		if t.IsSpent() { // one entry may not do more work
			keys, last = keys[:i], false
			break
		}

		m.TakeoverCursor = k
		e := t.Open(tables.LastID(k))
		if e == nil {
			continue
		}
		if movesPrimaries {
			replacePrimary(t, e.Message, m.ID)
		} else {
			replaceShadow(t, e.Message)
		}
		if movesPrimaries && e.Primary != m.ID {
			m.TakenOver++
		}
		t.Save(e)
	}

	if last { // the next phase begins
		m.TakeoverCursor = nil
		switch {
		case movesPrimaries:
			m.Phase = tables.PhaseShadows
		case m.Retired != 0:
			m.Phase = tables.PhaseHolders
		default:
			m.Phase = tables.PhaseDone
		}
	}
	return command.Answer{Count: len(keys), More: m.Phase.MovesActive()}
}

// replacePrimary moves an active message from its primary server to another member, and makes
// its pending recipients due. If no running member has the content, the message waits.
func replacePrimary(t *tables.Tx, m *tables.Message, from mail.MemberID) {
	next := findPrimary(t, m, from, nil)
	if next == 0 {
		m.Risks.NoOwner = true // the periodic command Protect tries again
		return
	}
	setPrimary(t, m, next, "")
}

// setPrimary gives an active message to the member next. Its pending recipients in a queue become
// due, or all of them if queue is empty.
func setPrimary(t *tables.Tx, m *tables.Message, next mail.MemberID, queue mail.QueueKey) {
	m.Risks.NoOwner = false
	m.NoteBy(next, t.Now(), tables.EventTakeover, "from "+m.Primary.String())
	m.Primary = next
	if m.Shadow == next || m.Shadow == 0 { // no other member stands by now
		m.Shadow = 0
		replaceShadow(t, m)
	}
	retryPending(t, m, queue)
}

// findPrimary returns the member that takes over an active message from the member from, or zero if there is none. If
// allowed is not empty, only these members qualify. A witness never does, because it cannot deliver mail.
func findPrimary(t *tables.Tx, m *tables.Message, from mail.MemberID, allowed []mail.MemberID) mail.MemberID {
	// The new primary server must have the content. But if the content is lost, a member that is drained or removed could
	// never leave. So then the message goes to any member, and waits there for its content.
	owner, _ := t.Member(from)
	isOwnerLeaving := owner.Draining || owner.Retired != 0
	needsNoContent := isOwnerLeaving && t.IsContentMissing(m)
	qualifies := func(mb tables.Member) bool {
		isAllowed := len(allowed) == 0 || slices.Contains(allowed, mb.ID)
		hasContent := needsNoContent || mb.Has(m)
		return isAllowed && !mb.Witness && hasContent
	}

	// The shadow server is the first choice.
	shadow, ok := t.Member(m.Shadow)
	shadowQualifies := ok && qualifies(shadow)
	if shadowQualifies && shadow.InService() {
		return shadow.ID
	}

	// Any other member in service is the second choice.
	var up []mail.MemberID
	for mb := range t.Members() {
		isCandidate := mb.InService() && mb.ID != from
		if isCandidate && qualifies(mb) {
			up = append(up, mb.ID)
		}
	}
	if len(up) > 0 {
		return up[int(m.ID[len(m.ID)-3])%len(up)] // a byte of the queue id spreads the messages, alike on all members
	}

	// A shadow server that is being drained is the last choice, if the message would otherwise not be delivered at all.
	isShadowRunning := shadow.Up && shadow.Retired == 0
	if shadowQualifies && isShadowRunning && !owner.Up {
		return shadow.ID
	}
	return 0
}

// DeleteRetired deletes the row of a removed member when nothing refers to it any more: no message,
// and not the configuration of Raft. It does nothing for other members.
func DeleteRetired(t *tables.Tx, m tables.Member) {
	b, _ := t.Boundary()
	if slices.Contains(b.Voters, m.ID) || slices.Contains(b.Learners, m.ID) {
		return
	}

	isTakenOver := !m.Up && m.Phase == tables.PhaseDone
	if m.Retired != 0 && isTakenOver {
		t.DeleteMember(m.ID)
	}
}
