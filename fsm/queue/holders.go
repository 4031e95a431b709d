package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A finished message has up to two holders, which can send it again: the primary server has it
// in its Primary Safety Net, and the shadow server in its Shadow Safety Net.

// replaceHolder finds new holders for a finished message of the member. The new holder must
// have the content. If no member has it now but one may get it later, the message stays with
// the member for the time being. If there is no such member either, the other holder keeps the
// message alone.
func replaceHolder(t *tables.Tx, msg *tables.Message, m *tables.Member) {
	// A running shadow server first confirms with Discard that the message is finished.
	if msg.Shadow == m.ID && (!m.Up || msg.Status != tables.StatusFinished) {
		switch s := findHolder(t, msg, msg.Primary, true); {
		case s != 0:
			msg.Shadow = s
			msg.Note(tables.Event{Kind: tables.EventHolder, At: t.Now(), Member: s, Text: "Shadow Safety Net, from " + m.ID.String()})
		case msg.Status != tables.StatusShadowOnly && !canWaitForHolder(t, msg, m.ID):
			msg.Shadow, msg.Status = 0, tables.StatusFinished
		}
	}
	if msg.Primary != m.ID {
		return
	}
	p := findHolder(t, msg, msg.Shadow, msg.Status != tables.StatusShadowOnly)
	if p == 0 && msg.Status != tables.StatusShadowOnly && msg.Shadow != 0 && msg.Shadow != m.ID && !canWaitForHolder(t, msg, m.ID) {
		p, msg.Shadow, msg.Status = msg.Shadow, 0, tables.StatusFinished
	}
	if p != 0 {
		if m.Retired != 0 && msg.LostWith == 0 {
			msg.LostWith = m.ID // its Primary Safety Net is lost; the new holder only keeps the message
		}
		msg.Primary = p
		msg.Note(tables.Event{Kind: tables.EventHolder, At: t.Now(), Member: p, Text: "Primary Safety Net, from " + m.ID.String()})
	}
}

// findHolder returns a member that can be a holder beside the other one, or zero. If content
// is true, it must have the content, unless the content is lost: then any member can wait for
// it.
func findHolder(t *tables.Tx, msg *tables.Message, other mail.MemberID, content bool) mail.MemberID {
	content = content && !t.IsContentMissing(msg)
	return chooseMember(t, other, msg.Content.ID, func(m tables.Member) bool { return !content || m.Has(msg) })
}

// canWaitForHolder reports whether a third member exists that may become a holder later. It
// may be down now, or lack the content.
func canWaitForHolder(t *tables.Tx, msg *tables.Message, gone mail.MemberID) bool {
	for m := range t.Members() {
		if m.ID != gone && m.ID != msg.Primary && m.ID != msg.Shadow && m.Retired == 0 && !m.Draining {
			return true
		}
	}
	return false
}
