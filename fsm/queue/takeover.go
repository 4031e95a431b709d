package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When a member fails, other members take over its mail:
//
//  1. The leader stops renewing the member's lease. Once the last lease has
//     expired, the member can't deliver anything, and the leader proposes
//     MemberDown.
//  2. The leader repeats Takeover until it has replaced the member as the
//     primary server (PhasePrimaries) and then as the shadow server
//     (PhaseShadows) of each active message. A message keeps its primary server
//     if no running member has its content. Each command handles one batch and
//     stores its progress in the member's row, so a new leader can continue.
//  3. MemberUp is rejected until then (PhaseDone), so a returning member learns
//     which messages it has lost before it delivers anything.
//
// Finished messages stay with the member unless it's removed (retired) or fully
// drained; see drain.go. A retired member's takeover has a third phase,
// PhaseHolders, which repeats the drain's scan until no message depends on the
// member. Removing a member that's already down restarts its takeover, so that
// it reaches that phase.

// MemberDown marks a member as down and starts the takeover of its messages.
// It's rejected unless it was decided in the entry's own Raft term, because
// another term's leader may have granted the member a new lease.
func MemberDown(t *tables.Tx, c command.MemberChange) command.Result {
	m, ok := t.Member(c.Member)
	if !ok {
		return command.MemberNotFound(c.Member)
	}
	if c.Term != t.At.Term {
		return command.Reject(450, "4.3.2", "stale decision from term %d; the current term is %d", c.Term, t.At.Term)
	}

	if !m.Up {
		return command.Result{}
	}

	m.Up, m.Since = false, t.Now()
	m.Phase, m.TakeoverCursor = tables.PhasePrimaries, nil
	t.PutMember(m)
	return command.ChangedOne
}

// MemberUp marks a member as up, and updates its addresses, host and site if
// the command includes them. It's rejected if the member has been removed or
// its messages are still being taken over.
func MemberUp(t *tables.Tx, c command.MemberChange) command.Result {
	m, ok := t.Member(c.Member)
	switch {
	case !ok:
		return command.MemberNotFound(c.Member)
	case m.IsRetired():
		return command.Reject(550, "5.5.0", "%s is a former member", m.Name)
	case m.Phase != tables.PhaseDone:
		return command.Reject(450, "4.3.2", "the member's messages are still being taken over")
	}

	if !m.Up {
		m.Up, m.Since = true, t.Now()
	}
	if c.Addr != "" {
		m.Addr, m.SMTP, m.Host, m.Site = c.Addr, c.SMTP, c.Host, c.Site
	}
	t.PutMember(m)
	return command.ChangedOne
}

// Takeover reassigns the next batch of up to c.Rows messages from a member
// that's down, draining or removed. It does nothing if there's no work left.
func Takeover(t *tables.Tx, c command.MemberChange) (result command.Result) {
	m, ok := t.Member(c.Member)
	// Draining stays set after a drain is complete, so check DrainedAt, the
	// completion time, too.
	isDraining := m.Draining && m.DrainedAt == 0 && !m.IsRetired()
	switch {
	case !ok:
		return command.Result{}
	case !m.Up && m.Phase.MovesActive(): // a failed member's active messages are the most urgent
		result = reassignMessages(t, &m, c.Rows)
	case m.Phase == tables.PhaseHolders || isDraining:
		result = drainMessages(t, &m, c.Rows)
	default:
		return command.Result{}
	}
	t.PutMember(m)
	DeleteIfRetired(t, m)
	return result
}

// reassignMessages processes the next batch of a failed member's active
// messages, in PhasePrimaries or PhaseShadows. The result's More field only
// covers these two urgent phases, because the leader runs PhaseHolders at the
// slower pace of a drain. The caller must save m.
func reassignMessages(t *tables.Tx, m *tables.Member, rows int) command.Result {
	table := byte(tables.TabOwner)
	if m.Phase == tables.PhaseShadows {
		table = tables.TabShadow
	}
	movesPrimaries := m.Phase == tables.PhasePrimaries
	if movesPrimaries && m.TakeoverCursor == nil {
		m.TakenOver = 0 // restart the count that the audit log reports for this takeover
	}

	keys, isPhaseOver := t.NextKeys(tables.Tab(table).Member(m.ID), m.TakeoverCursor, rows)
	for i, k := range keys {
		if t.BudgetExhausted() { // this log entry has reached its work limit
			keys, isPhaseOver = keys[:i], false
			break
		}

		m.TakeoverCursor = k
		edit := t.OpenMessage(tables.LastID(k))
		if edit == nil {
			continue
		}
		if movesPrimaries {
			replacePrimary(t, edit.Message, m.ID)
		} else {
			// This never picks m again, because m is down.
			replaceShadow(t, edit.Message)
		}
		if movesPrimaries && edit.Primary != m.ID {
			m.TakenOver++
		}
		t.Save(edit)
	}

	if isPhaseOver {
		m.TakeoverCursor = nil
		switch {
		case movesPrimaries:
			m.Phase = tables.PhaseShadows
		case m.IsRetired():
			m.Phase = tables.PhaseHolders
		default:
			m.Phase = tables.PhaseDone
		}
	}
	return command.Result{Count: len(keys), More: m.Phase.MovesActive()}
}

// replacePrimary moves an active message to a new primary server, and makes all
// its pending recipients due. from is the current primary server. If no running
// member has the content, the message is marked NoOwner and has to wait.
func replacePrimary(t *tables.Tx, m *tables.Message, from mail.MemberID) {
	next := choosePrimary(t, m, from, nil /* allowed */)
	if next == 0 {
		m.Risks.NoOwner = true // the leader's periodic Protect command will try again
		return
	}
	setPrimary(t, m, next, "" /* queue */)
}

// setPrimary makes next the primary server for an active message. Pending
// recipients in the given queue become due, or all of them if queue is empty.
func setPrimary(t *tables.Tx, m *tables.Message, next mail.MemberID, queue mail.QueueKey) {
	m.Risks.NoOwner = false
	m.RecordEventBy(next, t.Now(), tables.EventTakeover, "from "+m.Primary.String())
	m.Primary = next
	if m.Shadow == next || m.Shadow == 0 { // the message needs a new shadow server, and goes without if no member qualifies
		m.Shadow = 0
		replaceShadow(t, m)
	}
	retryPending(t, m, queue)
}

// choosePrimary returns a member to replace from as an active message's primary
// server, or zero if there isn't one. If allowed isn't empty, only those
// members are considered. HandOver uses that to let a running primary server
// name its successors. Witnesses are never chosen, because they can't deliver
// mail.
func choosePrimary(t *tables.Tx, m *tables.Message, from mail.MemberID, allowed []mail.MemberID) mail.MemberID {
	// The new primary server normally needs the content. If the content has
	// been lost, though, no member would qualify, and a draining or removed
	// primary server could never leave. In that case, we let any member take
	// the message and wait for the content to turn up.
	primary, _ := t.Member(from)
	isPrimaryLeaving := primary.Draining || primary.IsRetired()
	needsNoContent := isPrimaryLeaving && t.IsContentMissing(m)
	qualifies := func(mb tables.Member) bool {
		isAllowed := len(allowed) == 0 || slices.Contains(allowed, mb.ID)
		hasContent := needsNoContent || mb.HasContent(m)
		return isAllowed && !mb.Witness && hasContent
	}

	// Prefer the shadow server.
	shadow, ok := t.Member(m.Shadow)
	shadowQualifies := ok && qualifies(shadow)
	if shadowQualifies && shadow.InService() {
		return shadow.ID
	}

	// Otherwise use any member in service.
	var candidates []mail.MemberID
	for mb := range t.Members() {
		isCandidate := mb.InService() && mb.ID != from
		if isCandidate && qualifies(mb) {
			candidates = append(candidates, mb.ID)
		}
	}
	if len(candidates) > 0 {
		// Spread the load deterministically. This byte of the queue ID is the
		// low byte of the log index that created the message.
		return candidates[int(m.ID[len(m.ID)-3])%len(candidates)]
	}

	// As a last resort, use a draining shadow server, but only if the primary
	// server is down. One that's still up can deliver the message itself.
	isShadowRunning := shadow.Up && !shadow.IsRetired()
	if shadowQualifies && isShadowRunning && !primary.Up {
		return shadow.ID
	}
	return 0
}

// DeleteIfRetired deletes a removed member's row once neither a message nor the
// Raft configuration refers to it. It does nothing for a member that hasn't
// been removed.
func DeleteIfRetired(t *tables.Tx, m tables.Member) {
	b, _ := t.Boundary()
	if slices.Contains(b.Voters, m.ID) || slices.Contains(b.Learners, m.ID) {
		return
	}

	// Once a retired member is down, it only reaches PhaseDone through
	// PhaseHolders, which ends when no message depends on it.
	isTakenOver := !m.Up && m.Phase == tables.PhaseDone
	if m.IsRetired() && isTakenOver {
		t.DeleteMember(m.ID)
	}
}
